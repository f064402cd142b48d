//! Identifies daemon processes across runs, so that a run can kill the daemons that a killed run left
//! behind. A process id can be reused, so a record also has the start time and the program.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};

/// How long a killed process can take to disappear.
const EXIT_TIMEOUT: Timespec = Timespec { tv_sec: 5, tv_nsec: 0 };

/// What identifies a process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ProcessRecord {
    pid: i32,
    /// Start time in clock ticks since boot: field 22 of `/proc/PID/stat`.
    start_time: u64,
    /// The target of `/proc/PID/exe`. Once a daemon has turned off its core dumps, only root may read that.
    program: Option<PathBuf>,
}

impl ProcessRecord {
    /// Reads the record of a running process from `/proc`.
    pub(super) fn of(pid: u32) -> io::Result<Self> {
        let pid = i32::try_from(pid).map_err(io::Error::other)?;
        let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
        let start_time = start_time(&stat).ok_or_else(|| io::Error::other("/proc/PID/stat has no start time"))?;
        Ok(Self { pid, start_time, program: fs::read_link(format!("/proc/{pid}/exe")).ok() })
    }

    pub(super) fn save(&self, path: &Path) -> io::Result<()> {
        fs::write(path, serde_json::to_vec(self)?)
    }

    pub(super) fn load(path: &Path) -> io::Result<Self> {
        Ok(serde_json::from_slice(&fs::read(path)?)?)
    }

    /// Kills the process if it still matches the record, and waits until it is gone. Returns whether it did.
    pub(super) fn kill(&self) -> io::Result<bool> {
        let Some(pid) = Some(self.pid).filter(|pid| *pid > 0).and_then(Pid::from_raw) else { return Ok(false) };
        // Open the descriptor before the check: it keeps referring to the same process.
        let Ok(process) = pidfd_open(pid, PidfdFlags::empty()) else { return Ok(false) };
        let same = u32::try_from(self.pid).is_ok_and(|pid| Self::of(pid).is_ok_and(|now| now.matches(self)));
        if !same {
            return Ok(false);
        }
        pidfd_send_signal(&process, Signal::KILL)?;
        poll(&mut [PollFd::new(&process, PollFlags::IN)], Some(&EXIT_TIMEOUT))?;
        Ok(true)
    }

    /// `/proc` shows a program that was rebuilt meanwhile as `PATH (deleted)`.
    fn matches(&self, recorded: &Self) -> bool {
        let is_other_program = self.program.as_ref().zip(recorded.program.as_ref()).is_some_and(|(now, then)| {
            now != then && now.as_os_str() != format!("{} (deleted)", then.display()).as_str()
        });
        self.pid == recorded.pid && self.start_time == recorded.start_time && !is_other_program
    }
}

/// Parses field 22. Counts from the end of the program's name, which can contain spaces and parentheses.
fn start_time(stat: &str) -> Option<u64> {
    stat.rsplit_once(')')?.1.split_ascii_whitespace().nth(19)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Child, Command, Stdio};

    fn sleeper() -> Child {
        Command::new("sleep").arg("600").stdin(Stdio::null()).spawn().unwrap()
    }

    #[test]
    fn the_start_time_is_the_22nd_field() {
        let rest = (3..=52).map(|n| n.to_string()).collect::<Vec<_>>().join(" ");
        for name in ["(daemon)", "(a b)", "(a) 7 (b)", "())"] {
            assert_eq!(start_time(&format!("17 {name} {rest}")), Some(22), "{name}");
        }
        assert_eq!(start_time("17 (daemon) S 1"), None);
    }

    #[test]
    fn the_recorded_process_is_killed() {
        let mut child = sleeper();
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("process");
        ProcessRecord::of(child.id()).unwrap().save(&path).unwrap();
        assert!(ProcessRecord::load(&path).unwrap().kill().unwrap());
        assert_eq!(std::os::unix::process::ExitStatusExt::signal(&child.wait().unwrap()), Some(9));
        assert!(!ProcessRecord::load(&path).unwrap().kill().unwrap(), "it is gone");
    }

    #[test]
    fn a_process_that_hides_its_program_is_recognized() {
        let recorded = ProcessRecord { pid: 7, start_time: 8, program: Some("/usr/bin/overlay-daemon".into()) };
        assert!(ProcessRecord { program: None, ..recorded.clone() }.matches(&recorded));
        assert!(!ProcessRecord { program: None, start_time: 9, pid: 7 }.matches(&recorded));
    }

    /// Another process can have the id of a dead daemon.
    #[test]
    fn another_process_with_the_same_id_is_spared() {
        let mut child = sleeper();
        let real = ProcessRecord::of(child.id()).unwrap();
        for other in [
            ProcessRecord { start_time: real.start_time + 1, ..real.clone() },
            ProcessRecord { program: Some("/usr/bin/overlay-daemon".into()), ..real.clone() },
            ProcessRecord { pid: 0, ..real.clone() },
            ProcessRecord { pid: -1, ..real.clone() },
        ] {
            assert!(!other.kill().unwrap(), "{other:?}");
        }
        assert!(child.try_wait().unwrap().is_none(), "still running");
        child.kill().unwrap();
        child.wait().unwrap();
    }
}
