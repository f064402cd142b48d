//! A child process that never outlives its test. It is stopped when its value is dropped, also while
//! a panic unwinds, and by the kernel if the test itself is killed. Its output goes to a file.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use nix::time::ClockId;
use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process, prlimit};

use crate::wait::{self, Poll};
use crate::{programs, sanitizer};

/// Time from SIGTERM to SIGKILL when a process is stopped.
const STOP_GRACE: Duration = Duration::from_secs(10);
/// Size of the end of a log that an error message contains.
const LOG_TAIL_BYTES: usize = 4096;

/// A child process.
#[derive(Debug)]
pub struct Process {
    name: String,
    child: Child,
    log: PathBuf,
    /// The log of a run under the sanitizer. It is kept open, since a test's folder may be removed before its processes.
    sanitizer_log: Option<File>,
    status: Option<ExitStatus>,
}

impl Process {
    /// Starts `program` and appends its output to `log`. `prepare` adds arguments and environment.
    ///
    /// The kernel kills the process when the calling thread ends (`setpriv --pdeathsig`): start it from
    /// a thread that lives as long as the process should.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn start(name: &str, program: &Path, log: &Path, prepare: impl FnOnce(&mut Command)) -> Result<Self> {
        let output = File::options().create(true).append(true).open(log)?;
        let sanitizer_log = sanitizer::is_active().then(|| File::open(log)).transpose()?;
        let mut command = programs::command("setpriv");
        command.args([OsStr::new("--pdeathsig"), OsStr::new("KILL"), OsStr::new("--"), program.as_os_str()]);
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        prepare(&mut command);
        let child = command.spawn().with_context(|| format!("starting {} through setpriv", program.display()))?;
        Ok(Self { name: name.to_owned(), child, log: log.to_owned(), sanitizer_log, status: None })
    }

    /// The process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Resident memory, in KiB.
    ///
    /// # Errors
    /// The process has ended.
    pub fn resident_kib(&self) -> Result<u64> {
        self.memory_kib("VmRSS:")
    }

    /// Maximum resident memory so far, in KiB.
    ///
    /// # Errors
    /// The process has ended.
    pub fn peak_kib(&self) -> Result<u64> {
        self.memory_kib("VmHWM:")
    }

    fn memory_kib(&self, field: &str) -> Result<u64> {
        proc_field(&format!("/proc/{}/status", self.id()), field)
    }

    /// Resident memory in KiB, once it no longer changes from one check to the next.
    ///
    /// # Errors
    /// The process has ended, or its memory keeps changing.
    pub fn settled_kib(&self) -> Result<u64> {
        const NOISE_KIB: u64 = 64;
        let mut last = 0;
        wait::until("memory to settle", || {
            let resident = self.resident_kib()?;
            let has_settled = resident.abs_diff(std::mem::replace(&mut last, resident)) < NOISE_KIB;
            Ok(if has_settled { Poll::Ready(resident) } else { Poll::Pending(format!("{resident} KiB")) })
        })
    }

    /// CPU time of all threads.
    ///
    /// # Errors
    /// The process has ended.
    pub fn cpu_time(&self) -> Result<Duration> {
        cpu_time(self.id())
    }

    /// Fails with the end of the log if the process has ended.
    ///
    /// # Errors
    /// The process has ended.
    pub fn check(&mut self) -> Result<()> {
        if let Some(status) = self.try_wait()? {
            anyhow::bail!("{} ended ({status}):\n{}", self.name, self.log_tail());
        }
        Ok(())
    }

    /// Sends a signal. Does nothing if the process has ended.
    pub fn signal(&self, signal: Signal) {
        if self.status.is_none()
            && let Some(pid) = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw)
        {
            let _ = kill_process(pid, signal);
        }
    }

    /// Number of open file descriptors.
    ///
    /// # Errors
    /// The process has ended, or only root may read its descriptors.
    pub fn open_files(&self) -> Result<u64> {
        let open = fs::read_dir(format!("/proc/{}/fd", self.id()))
            .context("only root may inspect a process without core dumps: run these tests as root")?;
        Ok(open.count() as u64)
    }

    /// Changes the soft limit of open files of the running process.
    ///
    /// # Errors
    /// The process has ended, or `limit` is above its hard limit.
    pub fn limit_open_files(&self, limit: u64) -> Result<()> {
        let pid = i32::try_from(self.id()).ok().and_then(Pid::from_raw).context("not a process id")?;
        let limits = fs::read_to_string(format!("/proc/{}/limits", self.id()))?;
        let line = limits.lines().find(|line| line.starts_with("Max open files")).context("no limit of open files")?;
        let maximum = line.split_whitespace().nth(4).and_then(|hard| hard.parse().ok());
        prlimit(Some(pid), Resource::Nofile, Rlimit { current: Some(limit), maximum })?;
        Ok(())
    }

    /// Waits until the process ends by itself.
    ///
    /// # Errors
    /// It keeps running.
    pub fn wait(&mut self) -> Result<ExitStatus> {
        self.wait_within(wait::DEADLINE)
    }

    fn wait_within(&mut self, limit: Duration) -> Result<ExitStatus> {
        let what = format!("{} to end", self.name);
        wait::within(limit, &what, || {
            Ok(match self.try_wait()? {
                Some(status) => Poll::Ready(status),
                None => Poll::Pending("still running".to_owned()),
            })
        })
    }

    /// Sends SIGTERM, and SIGKILL if the process still runs after a grace period.
    ///
    /// # Errors
    /// A system call failed.
    pub fn stop(&mut self) -> Result<ExitStatus> {
        if let Some(status) = self.try_wait()? {
            return Ok(status);
        }
        self.signal(Signal::TERM);
        if let Ok(status) = self.wait_within(STOP_GRACE) {
            return Ok(status);
        }
        eprintln!("{} does not end on SIGTERM and is killed", self.name);
        self.kill()
    }

    /// Sends SIGKILL.
    ///
    /// # Errors
    /// A system call failed.
    pub fn kill(&mut self) -> Result<ExitStatus> {
        self.child.kill()?;
        let status = self.child.wait()?;
        self.status = Some(status);
        Ok(status)
    }

    /// The whole output.
    pub fn log(&self) -> String {
        fs::read(&self.log).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default()
    }

    /// The end of the output, for an error message.
    pub fn log_tail(&self) -> String {
        let log = self.log();
        let mut from = log.len().saturating_sub(LOG_TAIL_BYTES);
        while !log.is_char_boundary(from) {
            from += 1;
        }
        log[from..].to_owned()
    }

    /// Fails the test if the log has a report. A report also ends its program, but a test doesn't notice that while it
    /// stops the program, or if `local` restarts it.
    fn assert_no_sanitizer_report(&mut self) {
        let Some(log) = &mut self.sanitizer_log else { return };
        let mut output = Vec::new();
        assert!(log.read_to_end(&mut output).is_ok(), "the log of {} cannot be read", self.name);
        let output = String::from_utf8_lossy(&output);
        let report = sanitizer::report_in(&output);
        assert!(report.is_none(), "{}: {}", self.name, report.unwrap_or_default());
    }

    fn try_wait(&mut self) -> Result<Option<ExitStatus>> {
        if self.status.is_none() {
            self.status = self.child.try_wait()?;
        }
        Ok(self.status)
    }
}

/// The number after `name` in a file of proc(5).
///
/// # Errors
/// There is no such file or line.
pub fn proc_field(path: &str, name: &str) -> Result<u64> {
    let text = fs::read_to_string(path).with_context(|| format!("reading {path}"))?;
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
    Ok(value.with_context(|| format!("no {name} in {path}"))?.parse()?)
}

/// CPU time of all threads of a process, including those that have ended.
///
/// # Errors
/// The process has ended.
pub fn cpu_time(process: u32) -> Result<Duration> {
    let clock = ClockId::pid_cpu_clock_id(nix::unistd::Pid::from_raw(process.try_into()?));
    let time = clock.and_then(ClockId::now).with_context(|| format!("the CPU time of process {process}"))?;
    Ok(time.into())
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Err(error) = self.stop() {
            eprintln!("stopping {}: {error}", self.name);
        }
        if !std::thread::panicking() {
            self.assert_no_sanitizer_report();
        }
    }
}
