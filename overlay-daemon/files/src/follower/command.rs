//! Runs the user's shell commands, `--check` and `--exec`.
//!
//! `--check` validates the downloaded files before they are installed. `--exec` runs after the installation, and tells
//! the program to load them.
//!
//! Exit code 0 accepts a version, and 75 asks for another attempt. Any other code, or a timeout, refuses the version.
//! Keys and paths reach a command only as environment variables, so the shell never parses them as code.

use std::ffi::OsString;
use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::failure::Failure;

/// The exit code with which a command asks for another attempt: `EX_TEMPFAIL` of sysexits(3).
const TRY_AGAIN: i32 = 75;
/// Only this many bytes from the end of a command's output are kept.
const MAX_OUTPUT_BYTES: usize = 4_096;
/// The largest capacity of a pipe, unless root has raised the limit.
const MAX_PIPE_BYTES: usize = 1 << 20;

/// One run of a command.
pub(super) struct ShellCommand<'a> {
    /// The command's name in error messages. Those never quote the script, which may contain a secret.
    pub(super) label: &'static str,
    pub(super) script: &'a str,
    pub(super) environment: Vec<(&'static str, OsString)>,
    pub(super) time_limit: Duration,
}

/// A shell that is killed with all its children if it is dropped before it has ended, as on a timeout.
struct ProcessGroup(Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // `id` is None once the shell's exit was awaited. The background processes of a finished command thus live on.
        if let Some(leader) = self.0.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            // An error is ignored: the group may have ended meanwhile.
            let _has_ended = kill_process_group(leader, Signal::KILL);
        }
    }
}

impl ShellCommand<'_> {
    /// Runs the command. If the command exits with an error, the failure quotes the end of its output.
    pub(super) async fn run(self) -> Result<(), Failure> {
        let label = self.label;
        let mut output = Vec::new();
        let status = match timeout(self.time_limit, self.run_to_end(&mut output)).await {
            Ok(Ok(status)) if status.success() => return Ok(()),
            Ok(Ok(status)) => status,
            // The limit of pids says nothing about the version.
            Ok(Err(error)) if error.kind() == io::ErrorKind::WouldBlock => {
                return Err(Failure::NotReady(format!("{label} cannot start, so check the limit of pids: {error}")));
            }
            Ok(Err(error)) => return Err(Failure::Refused(format!("{label} cannot be run by /bin/sh: {error}"))),
            Err(_) => return Err(Failure::Refused(format!("{label} did not end within {:?}", self.time_limit))),
        };
        let output = String::from_utf8_lossy(&output);
        let lines: Vec<&str> = output.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        let detail = if lines.is_empty() { status.to_string() } else { lines.join("; ") };
        Err(match status.code() {
            Some(TRY_AGAIN) => Failure::NotReady(format!("{label} asks for another attempt: {detail}")),
            _ => Failure::Refused(format!("{label} failed: {detail}")),
        })
    }

    /// Waits for the shell to exit, and reads its output meanwhile so that a full pipe can't block it.
    async fn run_to_end(&self, output: &mut Vec<u8>) -> io::Result<ExitStatus> {
        let (reader, writer) = io::pipe()?;
        let mut reader = pipe::Receiver::from_owned_fd(reader.into())?;
        let mut group = self.spawn(writer)?;
        let mut buffer = [0; MAX_OUTPUT_BYTES];
        let status = loop {
            tokio::select! {
                status = group.0.wait() => break status?,
                // At the end of the pipe or on an error, the pattern fails, and only the wait remains.
                Ok(count @ 1..) = reader.read(&mut buffer) => keep_end(output, &buffer[..count]),
            }
        };
        // Drain the pipe without waiting for its end: a background process of the command may hold it open for ever.
        // The pipe is non-blocking, so this direct read fails once the pipe is empty. The loop reads at most one full
        // pipe, in case such a process keeps writing.
        for _ in 0..MAX_PIPE_BYTES / MAX_OUTPUT_BYTES {
            let Ok(count @ 1..) = rustix::io::read(&reader, &mut buffer) else { break };
            keep_end(output, &buffer[..count]);
        }
        Ok(status)
    }

    /// Starts the shell as the leader of a new process group, so that one signal also reaches its children.
    fn spawn(&self, output: io::PipeWriter) -> io::Result<ProcessGroup> {
        let mut command = Command::new("/bin/sh");
        command.arg("-c").arg(self.script).envs(self.environment.iter().cloned()).process_group(0);
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        command.spawn().map(ProcessGroup)
    }
}

/// Appends `more` to `output`, and keeps only the last `MAX_OUTPUT_BYTES`.
fn keep_end(output: &mut Vec<u8>, more: &[u8]) {
    output.extend_from_slice(more);
    output.drain(..output.len().saturating_sub(MAX_OUTPUT_BYTES));
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn run(script: &str, time_limit: Duration) -> Result<(), Failure> {
        let environment = vec![("OVERLAY_KEY", "$(exit 9)".into())];
        ShellCommand { label: "the check", script, environment, time_limit }.run().await
    }

    #[tokio::test]
    async fn a_failure_has_the_end_of_the_output() {
        let long = Duration::from_secs(300);
        let failure = run("seq 100000; echo \"$OVERLAY_KEY\" >&2; exit 1", long).await.unwrap_err();
        assert!(
            matches!(&failure, Failure::Refused(text) if text.ends_with("100000; $(exit 9)") && text.len() < 6_000)
        );
        assert!(matches!(run("exit 75", long).await, Err(Failure::NotReady(_))));
        assert!(run("true", long).await.is_ok());
    }

    #[tokio::test]
    async fn a_command_that_hangs_is_refused() {
        let failure = run("tail -f /dev/null", Duration::from_millis(10)).await.unwrap_err();
        assert_eq!(failure.to_string(), "the check did not end within 10ms");
    }
}
