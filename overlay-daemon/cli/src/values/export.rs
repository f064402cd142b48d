//! Runs the command of `value replace`, and ends it together with this process.

use std::ffi::OsString;
use std::fs::{self, File};
use std::process::Stdio;
use std::time::Duration;

use futures::future::select_all;
use overlay_client::printable;
use overlay_process::stderr;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::process::{Child, Command};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::timeout;

use super::read_all;
use crate::error::CliError;

/// How long a command has to end after a signal, before it is killed.
const GRACE: Duration = Duration::from_secs(5);

/// A command that prints values. It may be run several times.
pub(super) struct Export<'a> {
    words: &'a [OsString],
    running: Option<Running>,
}

/// A command that has not ended yet.
struct Running {
    child: Child,
    /// Its own process group, through which a signal reaches its children too.
    group: Option<Pid>,
}

impl<'a> Export<'a> {
    /// Does `work` with the command. On TERM, INT or HUP, it ends the command, and then this process by that signal.
    pub(super) async fn supervise(
        words: &'a [OsString],
        work: impl AsyncFnOnce(&mut Self) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        let mut caught = catch_signals()?;
        let mut export = Self { words, running: None };
        let signal = tokio::select! {
            // Ctrl-C ends the command too, which must not count as its failure.
            biased;
            signal = next_signal(&mut caught) => signal,
            done = work(&mut export) => {
                export.stop(Signal::TERM).await;
                return done;
            }
        };
        export.stop(signal).await;
        stderr::flush();
        // A shell leaves a loop on Ctrl-C only if its program has died of the signal.
        let _has_failed = signal_hook::low_level::emulate_default_handler(signal.as_raw());
        Err(CliError::Failed("stopped by a signal".to_owned()))
    }

    /// Runs the command, and returns its output if it succeeds.
    pub(super) async fn run(&mut self) -> Result<Vec<u8>, CliError> {
        let (program, arguments) =
            self.words.split_first().ok_or(CliError::Usage("name a command after --".to_owned()))?;
        let name = printable(&program.to_string_lossy());
        let failed = |what: String| CliError::Failed(format!("{name} {what}. No key has changed"));

        let started = Running::start(Command::new(program).args(arguments));
        let Running { child, .. } =
            self.running.insert(started.map_err(|error| failed(format!("cannot be started: {error}")))?);
        let stdout = child.stdout.as_mut().ok_or_else(|| failed("has no output".to_owned()))?;
        let output = read_all(stdout).await.map_err(|error| failed(format!("cannot be read: {error}")))?;
        let status = child.wait().await.map_err(|error| failed(format!("cannot be waited for: {error}")))?;
        self.running = None;

        if !status.success() {
            return Err(failed(format!("has failed ({status})")));
        }
        if output.trim_ascii().is_empty() {
            return Err(failed("has printed nothing. If the list is really empty, let it print {}".to_owned()));
        }
        Ok(output)
    }

    async fn stop(&mut self, signal: Signal) {
        let Some(mut running) = self.running.take() else { return };
        running.signal(signal);
        let _is_overdue = timeout(GRACE, running.ended()).await;
        running.signal(Signal::KILL);
    }
}

impl Running {
    fn start(command: &mut Command) -> std::io::Result<Self> {
        // What comes through a pipe may have been read before the version was taken, and can't be read again.
        command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
        // On a terminal, only our group may ask for a password. Ctrl-C and a hangup reach all of that group anyway.
        let has_own_group = File::open("/dev/tty").is_err();
        if has_own_group {
            command.process_group(0);
        }
        let child = command.spawn()?;
        let group = if has_own_group { pid(&child) } else { None };
        Ok(Self { child, group })
    }

    fn signal(&self, signal: Signal) {
        let _has_ended = match (self.group, pid(&self.child)) {
            (Some(group), _) => kill_process_group(group, signal),
            (None, Some(process)) => kill_process(process, signal),
            (None, None) => Ok(()),
        };
    }

    /// Waits for the command, and for those of its children that share its output.
    async fn ended(&mut self) -> std::io::Result<()> {
        if let Some(stdout) = &mut self.child.stdout {
            tokio::io::copy(stdout, &mut tokio::io::sink()).await?;
        }
        self.child.wait().await.map(drop)
    }
}

/// None once the child's exit was awaited.
fn pid(child: &Child) -> Option<Pid> {
    Pid::from_raw(child.id()?.try_into().ok()?)
}

/// A signal that is ignored, as HUP is under `nohup`, stays ignored.
fn catch_signals() -> Result<Vec<(Signal, unix::Signal)>, CliError> {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).unwrap_or_default();
    let ignored = u64::from_str_radix(mask.trim(), 16).unwrap_or(0);
    let mut caught = Vec::new();
    for signal in [Signal::TERM, Signal::INT, Signal::HUP] {
        if ignored & (1 << (signal.as_raw() - 1)) == 0 {
            let stream = unix::signal(SignalKind::from_raw(signal.as_raw()));
            caught.push((signal, stream.map_err(|error| CliError::Failed(format!("cannot catch signals: {error}")))?));
        }
    }
    Ok(caught)
}

async fn next_signal(caught: &mut [(Signal, unix::Signal)]) -> Signal {
    if caught.is_empty() {
        return std::future::pending().await;
    }
    let waits = caught.iter_mut().map(|(signal, stream)| {
        Box::pin(async move {
            stream.recv().await;
            *signal
        })
    });
    select_all(waits).await.0
}
