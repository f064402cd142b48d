//! Notifies a program of a new version with a signal. The program is found by its name in `/proc`.
//!
//! A signal kills a process that has no handler for it. For example, nginx's master reloads on SIGHUP, but a worker, a
//! helper with the same name, or a master that is still starting may die. So a process gets the signal only if no
//! ancestor has the same name, if it has a handler, and if it is at least [`MIN_AGE`] old.
//!
//! A program that starts only after the installation reads that version by itself, and gets no signal for it.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::time::Duration;

use overlay_client::ObjectName;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpid, kill_process, test_kill_process};
use serde::Deserialize;

use super::failure::Failure;
use crate::blocking::blocking;

/// A handler proves nothing in a process that is younger than this. The runtimes of Go and Java install handlers at
/// once, but still exit on a signal until the program has subscribed to it.
const MIN_AGE: Duration = Duration::from_secs(5);
/// The unit of times in `/proc`, on amd64 and arm64.
const CLOCK_TICK: Duration = Duration::from_millis(10);
/// The kernel truncates the name of a process to this many bytes.
const MAX_KERNEL_NAME: usize = 15;
/// The numbers of two fields of `/proc/PID/stat`, as in proc(5).
const FIRST_FIELD_AFTER_NAME: usize = 3;
const START_TIME_FIELD: usize = 22;

/// A signal, and the program that gets it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ProcessSignal {
    name: SignalName,
    /// The name of the program's process. The function `names` lists the names that match.
    process: String,
    /// Skips the check for a handler. `/proc` shows no handler for a program that uses `sigwait`.
    #[serde(default)]
    assume_handler: bool,
}

impl ProcessSignal {
    /// Whether `process` has a handler for this signal, or is assumed to have one.
    fn is_handled_by(&self, process: &Process) -> bool {
        let signal_bit = 1 << (self.name.signal().as_raw() - 1);
        self.assume_handler || process.caught & signal_bit != 0
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum SignalName {
    Hup,
    Usr1,
    Usr2,
}

impl SignalName {
    fn signal(self) -> Signal {
        match self {
            Self::Hup => Signal::HUP,
            Self::Usr1 => Signal::USR1,
            Self::Usr2 => Signal::USR2,
        }
    }
}

/// A process as `/proc` shows it. Reading these fields needs no privileges.
#[derive(Debug)]
struct Process {
    pid: Pid,
    parent: i32,
    names: Vec<String>,
    /// The real user ID. It serves only for the advice in an error message.
    user: u32,
    /// The mask of signals that have a handler. The lowest bit stands for signal 1.
    caught: u64,
    /// The machine's uptime when the process started.
    started: Duration,
}

impl Process {
    /// None if the process has ended.
    fn read(pid: i32) -> Option<Self> {
        let read = |name| Some(String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/{name}")).ok()?).into_owned());
        let status = read("status")?;
        let field = |name: &str| Some(status.lines().find_map(|line| line.strip_prefix(name))?.trim());
        // A zombie (Z) or dead (X) process has ended, although `/proc` still lists it.
        if field("State:")?.starts_with(['Z', 'X']) {
            return None;
        }
        // The name may contain spaces, so count the fields from its closing bracket.
        let stat = read("stat")?;
        let (_, after_name) = stat.rsplit_once(')')?;
        let ticks: f64 = after_name.split_whitespace().nth(START_TIME_FIELD - FIRST_FIELD_AFTER_NAME)?.parse().ok()?;
        Some(Self {
            pid: Pid::from_raw(pid)?,
            parent: field("PPid:")?.parse().ok()?,
            names: names(field("Name:")?, &read("cmdline")?),
            user: field("Uid:")?.split_whitespace().next()?.parse().ok()?,
            // A sandbox may leave the field out. The process then counts as having no handlers.
            caught: field("SigCgt:").and_then(|mask| u64::from_str_radix(mask, 16).ok()).unwrap_or(0),
            started: CLOCK_TICK.mul_f64(ticks),
        })
    }
}

/// The names by which a user may know a process: the kernel's name, the file name in `argv[0]`, and the full name of a
/// script whose name the kernel has truncated.
fn names(kernel_name: &str, command_line: &str) -> Vec<String> {
    let mut file_names = command_line.split('\0').filter_map(|argument| argument.rsplit('/').next());
    let mut names = vec![kernel_name];
    names.extend(file_names.next());
    // The kernel's truncation may have split a UTF-8 character, which was then read as a replacement character.
    let start = kernel_name.trim_end_matches(char::REPLACEMENT_CHARACTER);
    if kernel_name.len() >= MAX_KERNEL_NAME {
        // For a script, `argv[0]` is the interpreter. At most one option stands between it and the script's path.
        names.extend(file_names.take(2).find(|name| name.starts_with(start)));
    }
    names.into_iter().map(str::to_owned).collect()
}

/// A snapshot of all processes except this one.
struct Processes {
    by_pid: BTreeMap<i32, Process>,
    /// The machine's uptime at the snapshot, rounded down to seconds.
    uptime: Duration,
}

impl Processes {
    fn read() -> io::Result<Self> {
        let pids = fs::read_dir("/proc")?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let all = pids.filter_map(|pid| Some((pid, Process::read(pid)?)));
        let by_pid = all.filter(|(_, process)| process.pid != getpid()).collect();
        let seconds = fs::read_to_string("/proc/uptime")?.split('.').next().and_then(|whole| whole.parse().ok());
        Ok(Self { by_pid, uptime: Duration::from_secs(seconds.ok_or(io::ErrorKind::InvalidData)?) })
    }

    /// The processes with this name that have no ancestor with this name. A worker may die of its master's signal.
    fn topmost(&self, name: &str) -> Vec<&Process> {
        let has_name = |process: &Process| process.names.iter().any(|own| own == name);
        let parent = |process: &&Process| self.by_pid.get(&process.parent);
        // `take` ends a cycle of parents, which a reused PID could cause.
        let is_descendant =
            |process: &Process| std::iter::successors(parent(&process), parent).take(self.by_pid.len()).any(has_name);
        self.by_pid.values().filter(|process| has_name(process) && !is_descendant(process)).collect()
    }
}

/// Sends the signals of one follower. A program can't refuse a version in answer to a signal. So every failure is
/// `Failure::NotReady`, which the follower retries.
#[derive(Debug, Default)]
pub(super) struct Signaller {
    /// The version that was in place while the program was not running. The program reads that version when it starts,
    /// and needs no signal for it.
    predates_program: Option<ObjectName>,
}

impl Signaller {
    /// Notifies the program of the installed version, whose hash is `content`.
    pub(super) async fn notify(&mut self, signal: &ProcessSignal, content: ObjectName) -> Result<(), Failure> {
        let processes = blocking(Processes::read).await;
        let processes = processes.map_err(|error| Failure::NotReady(format!("cannot list processes: {error}")))?;
        self.send(signal, content, &processes).map_err(Failure::NotReady)
    }

    /// Signals the program, unless it has started with the installed version, whose hash is `content`.
    fn send(&mut self, signal: &ProcessSignal, content: ObjectName, processes: &Processes) -> Result<(), String> {
        let name = &signal.process;
        let number = signal.name.signal();
        let named = processes.topmost(name);
        // If another version was installed since the program was found missing, the program may have started before
        // that installation, and needs the signal.
        if self.predates_program != Some(content) {
            self.predates_program = None;
        }
        if named.is_empty() {
            // This attempt fails. A retry that finds the program succeeds without a signal.
            self.predates_program = Some(content);
            return Err(format!(
                "no process is called {name} yet: if that lasts, set signal.process to its name in ps"
            ));
        }

        // A helper may have the program's name. Without a handler, it would end on the signal.
        let receivers: Vec<&Process> = named.iter().copied().filter(|process| signal.is_handled_by(process)).collect();
        // But the oldest process may be the program itself. If it has no handler, signalling only the younger ones must
        // not count as a delivery.
        let first_start = |processes: &[&Process]| processes.iter().map(|process| process.started).min();
        if first_start(&receivers) != first_start(&named) {
            return Err(format!(
                "{name} has no handler for the signal yet: if that lasts, correct signal.name, or set signal.assumeHandler"
            ));
        }

        // Check permissions even if no signal is needed now, so that a wrong user shows at the pod's start.
        for Process { pid, user, .. } in &receivers {
            if test_kill_process(*pid) == Err(Errno::PERM) {
                return Err(format!("{name} runs as user {user}: set signal.user to {user}, and restart the pod"));
            }
        }
        let has_started_with_version = self.predates_program.take().is_some();
        if has_started_with_version {
            return Ok(());
        }
        // Wait until all processes with the name are old enough, and not only the receivers. A young one without a
        // handler may be the program, which is still starting and may have read the previous files.
        if named.iter().any(|process| processes.uptime < process.started + MIN_AGE) {
            return Err(format!("{name} has only just started"));
        }
        for receiver in receivers {
            kill_process(receiver.pid, number).map_err(|error| format!("cannot signal {name}: {error}"))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::os::unix::process::{CommandExt, ExitStatusExt};
    use std::process::{Child, Command, Stdio};

    use super::*;

    /// After each line of input, it says where it is. Its worker has the same name, and no handler.
    const SCRIPT: &str =
        "echo started; read line; trap 'echo reloaded' USR1; (echo forked; read line; echo survived); true";

    #[test]
    fn only_a_master_with_a_handler_and_old_files_gets_the_signal() {
        let signal = ProcessSignal {
            name: SignalName::Usr1,
            process: format!("signal-test-{}", std::process::id()),
            assume_handler: false,
        };
        let mut signaller = Signaller::default();
        let mut send = |content: &str, uptime| {
            let processes = Processes { uptime, ..Processes::read().unwrap() };
            signaller.send(&signal, ObjectName::of(content.as_bytes()), &processes)
        };
        assert!(send("first", Duration::MAX).unwrap_err().contains("set signal.process"));

        let mut shell = Command::new("sh");
        shell.arg0(&signal.process).args(["-c", SCRIPT]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut shell = shell.spawn().unwrap();
        let mut input = shell.stdin.take().unwrap();
        let mut lines = BufReader::new(shell.stdout.take().unwrap()).lines().map(Result::unwrap);
        assert_eq!(lines.next().unwrap(), "started");
        assert!(send("first", Duration::MAX).unwrap_err().contains("no handler"));

        writeln!(input).unwrap();
        assert_eq!(lines.next().unwrap(), "forked");
        assert_eq!(send("first", Duration::ZERO), Ok(()), "it has started with this content");
        assert!(send("second", Duration::ZERO).unwrap_err().contains("only just started"));
        assert_eq!(send("second", Duration::MAX), Ok(()));
        drop(input);
        assert_eq!(Vec::from_iter(lines), ["survived", "reloaded"]);
        shell.wait().unwrap();
    }

    /// Starts a shell that runs `setup`, and then lives until its input is closed.
    fn start(name: &str, setup: &str) -> Child {
        let mut shell = Command::new("sh");
        shell.arg0(name).args(["-c", &format!("{setup} echo; read line; true")]);
        let mut shell = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        BufReader::new(shell.stdout.take().unwrap()).read_line(&mut String::new()).unwrap();
        shell
    }

    #[test]
    fn a_process_without_a_handler_is_passed_over_unless_one_is_assumed() {
        for assume_handler in [false, true] {
            let process = format!("helper-test-{}", std::process::id());
            let mut program = start(&process, "trap 'exit 7' USR1;");
            let mut helper = start(&process, "");
            let signal = ProcessSignal { name: SignalName::Usr1, process, assume_handler };
            let processes = Processes { uptime: Duration::MAX, ..Processes::read().unwrap() };
            assert_eq!(Signaller::default().send(&signal, ObjectName::of(b""), &processes), Ok(()));
            assert_eq!(program.wait().unwrap().code(), Some(7));
            assert_eq!(helper.wait().unwrap().signal().is_some(), assume_handler);
        }
    }

    #[test]
    fn the_oldest_process_is_not_passed_over() {
        let process = format!("oldest-test-{}", std::process::id());
        let mut program = start(&process, "");
        let mut helper = start(&process, "trap 'exit 7' USR1;");
        let signal = ProcessSignal { name: SignalName::Usr1, process, assume_handler: false };
        let mut processes = Processes { uptime: Duration::MAX, ..Processes::read().unwrap() };
        // Both may have started within one tick of the kernel's clock.
        processes.by_pid.get_mut(&i32::try_from(helper.id()).unwrap()).unwrap().started += CLOCK_TICK;
        let result = Signaller::default().send(&signal, ObjectName::of(b""), &processes);
        assert!(program.wait().unwrap().success());
        assert!(helper.wait().unwrap().success());
        assert!(result.unwrap_err().contains("no handler"));
    }

    #[test]
    fn a_script_has_its_whole_name() {
        for (kernel_name, command_line, expected) in [
            ("serve-the-confi", "/bin/sh\0/opt/serve-the-configuration\0", true),
            ("serve-the-confi", "/bin/sh\0-e\0./serve-the-configuration\0a\0", true),
            ("serve-the-confi", "/bin/sh\0/opt/serve-the-confirmation\0", false),
            ("serve", "serve\0/opt/serve-the-configuration\0", false),
        ] {
            let names = names(kernel_name, command_line);
            assert_eq!(names.iter().any(|name| name == "serve-the-configuration"), expected, "{names:?}");
        }
    }
}
