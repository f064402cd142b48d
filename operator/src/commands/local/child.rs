//! Runs one daemon program as a child process, from its start to its exit.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::{Child, Command};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout};

use super::log::{LastMessage, LineSplitter, LogTail};

/// How long to wait for the remaining output of a program that exited.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// What a child should do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Request {
    Run,
    /// Stop: SIGTERM, then SIGKILL after the grace period.
    Terminate,
    /// Stop at once: SIGKILL.
    Kill,
}

/// The program to run.
#[derive(Clone, Debug)]
pub(super) struct ChildSpec {
    /// The id of the daemon in the run.
    pub(super) daemon: usize,
    pub(super) program: PathBuf,
    pub(super) arguments: Vec<OsString>,
    /// Added to its environment.
    pub(super) variables: Vec<(&'static str, &'static str)>,
    /// Time from SIGTERM to SIGKILL.
    pub(super) grace: Duration,
}

/// A line that a daemon wrote to standard output or standard error.
#[derive(Debug)]
pub(super) struct LogLine {
    pub(super) daemon: usize,
    pub(super) text: String,
}

/// How a program ended.
#[derive(Debug)]
pub(super) struct Exit {
    pub(super) daemon: usize,
    /// Whether it exited with status 0.
    pub(super) success: bool,
    /// The exit status or signal.
    pub(super) status: String,
    /// `status`, with the last error that the program logged.
    pub(super) reason: String,
}

/// Runs the program until it exits. Kills it if the future is dropped.
///
/// Sends its output to `lines`. Drops lines while that channel is full, so that a slow terminal never
/// blocks a daemon.
pub(super) async fn run(spec: ChildSpec, mut requests: watch::Receiver<Request>, lines: mpsc::Sender<LogLine>) -> Exit {
    let daemon = spec.daemon;
    let mut command = Command::new(&spec.program);
    command.args(&spec.arguments).envs(spec.variables);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    // In its own process group: Ctrl-C signals the whole group of the terminal, but we stop the daemons.
    command.process_group(0).kill_on_drop(true);
    let mut child = match command.spawn() {
        Ok(child) => child,
        Err(error) => {
            let reason = format!("cannot start {}: {error}", spec.program.display());
            return Exit { daemon, success: false, status: reason.clone(), reason };
        }
    };
    let mut output = Output {
        daemon,
        lines,
        tail: LogTail::default(),
        stdout: LineReader::new(child.stdout.take()),
        stderr: LineReader::new(child.stderr.take()),
    };
    let result = wait(&mut child, &mut output, &mut requests, spec.grace).await;
    // With a timeout, because a process that the program started can keep the pipes open.
    let _ = timeout(DRAIN_TIMEOUT, output.drain()).await;
    let success = result.as_ref().is_ok_and(ExitStatus::success);
    let status = result.map_or_else(|error| format!("cannot wait for the process: {error}"), describe);
    let reason = match output.tail.last_message() {
        Some(LastMessage::Error(error)) => format!("{status}: {error}"),
        Some(LastMessage::Line(line)) => format!("{status}, last log line: {line}"),
        None => status.clone(),
    };
    Exit { daemon, success, status, reason }
}

/// Waits for the program to exit. Meanwhile forwards its output, and signals it when requested.
async fn wait(
    child: &mut Child,
    output: &mut Output,
    requests: &mut watch::Receiver<Request>,
    grace: Duration,
) -> io::Result<ExitStatus> {
    let mut kill_at: Option<Instant> = None;
    // The request may be older than this program.
    requests.mark_changed();
    loop {
        tokio::select! {
            status = child.wait() => return status,
            () = output.forward() => {}
            Ok(()) = requests.changed() => {
                let request = *requests.borrow_and_update();
                match request {
                    Request::Run => {}
                    Request::Terminate => {
                        signal(child, Signal::TERM);
                        kill_at = kill_at.or(Some(Instant::now() + grace));
                    }
                    Request::Kill => signal(child, Signal::KILL),
                }
            }
            () = sleep_until(kill_at.unwrap_or_else(Instant::now)), if kill_at.is_some() => {
                signal(child, Signal::KILL);
                kill_at = None;
            }
        }
    }
}

/// Signals the child. Its process id cannot belong to another process before `child.wait()` returns.
pub(super) fn signal(child: &Child, signal: Signal) {
    let pid = child.id().and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
    // This fails only if the process has exited.
    let _ = pid.map(|pid| kill_process(pid, signal));
}

fn describe(status: ExitStatus) -> String {
    match status.code() {
        Some(code) => format!("exited with status {code}"),
        // `ExitStatus` prints "signal: 9 (SIGKILL)".
        None if status.signal().is_some() => format!("killed by {}", status.to_string().replacen(": ", " ", 1)),
        None => status.to_string(),
    }
}

/// Forwards a program's output, and keeps its last lines.
struct Output {
    daemon: usize,
    lines: mpsc::Sender<LogLine>,
    tail: LogTail,
    stdout: LineReader<tokio::process::ChildStdout>,
    stderr: LineReader<tokio::process::ChildStderr>,
}

impl Output {
    /// Forwards the next lines. Never returns once both streams have ended. Cancel safe.
    async fn forward(&mut self) {
        let lines = tokio::select! {
            lines = self.stdout.next() => lines,
            lines = self.stderr.next() => lines,
        };
        for text in lines {
            self.tail.push(text.clone());
            let _ = self.lines.try_send(LogLine { daemon: self.daemon, text });
        }
    }

    /// Forwards the rest of the output.
    async fn drain(&mut self) {
        while self.stdout.is_open() || self.stderr.is_open() {
            self.forward().await;
        }
    }
}

struct LineReader<R> {
    /// `None` after the end of the stream.
    reader: Option<R>,
    splitter: LineSplitter,
}

impl<R: AsyncRead + Unpin> LineReader<R> {
    fn new(reader: Option<R>) -> Self {
        Self { reader, splitter: LineSplitter::default() }
    }

    fn is_open(&self) -> bool {
        self.reader.is_some()
    }

    async fn next(&mut self) -> Vec<String> {
        let Some(reader) = &mut self.reader else { return std::future::pending().await };
        let mut bytes = [0; 4096];
        match reader.read(&mut bytes).await {
            Ok(length) if length > 0 => self.splitter.handle_bytes(&bytes[..length]),
            _ => {
                self.reader = None;
                self.splitter.handle_end().into_iter().collect()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A shell script in place of the daemon, because these tests need programs that misbehave.
    fn shell(script: &str, grace: Duration) -> ChildSpec {
        ChildSpec {
            daemon: 7,
            program: "/bin/sh".into(),
            arguments: vec!["-c".into(), script.into()],
            variables: Vec::new(),
            grace,
        }
    }

    #[tokio::test]
    async fn an_exit_has_a_reason() {
        let table = [
            ("echo fine; echo error: no port >&2; exit 3", false, "exited with status 3: error: no port"),
            ("exit 0", true, "exited with status 0"),
            ("kill -9 $$", false, "killed by signal 9 (SIGKILL)"),
            ("printf unfinished; kill -TERM $$", false, "killed by signal 15 (SIGTERM), last log line: unfinished"),
        ];
        for (script, success, reason) in table {
            let (_requests, request) = watch::channel(Request::Run);
            let (lines, _taken) = mpsc::channel(1);
            let exit = run(shell(script, Duration::ZERO), request, lines).await;
            assert_eq!((exit.daemon, exit.success, exit.reason.as_str()), (7, success, reason), "{script}");
        }
    }

    #[tokio::test]
    async fn a_missing_program_is_an_exit_too() {
        let (_requests, request) = watch::channel(Request::Run);
        let (lines, _taken) = mpsc::channel(1);
        let spec = ChildSpec { program: "/nowhere/overlay-daemon".into(), ..shell("", Duration::ZERO) };
        let exit = run(spec, request, lines).await;
        assert!(exit.reason.starts_with("cannot start /nowhere/overlay-daemon"), "{}", exit.reason);
    }

    #[tokio::test]
    async fn sigkill_follows_sigterm_after_the_grace_period_or_at_once() {
        let exits = "trap 'exit 5' TERM; echo up; while :; do sleep 0.05; done";
        let ignores = "trap '' TERM; echo up; while :; do sleep 0.05; done";
        let table = [
            (exits, Request::Terminate, Duration::from_secs(60), "exited with status 5"),
            (ignores, Request::Terminate, Duration::from_millis(50), "killed by signal 9 (SIGKILL)"),
            (ignores, Request::Kill, Duration::from_secs(60), "killed by signal 9 (SIGKILL)"),
        ];
        for (script, request, grace, want) in table {
            let (requests, received) = watch::channel(Request::Run);
            let (lines, mut taken) = mpsc::channel(4);
            let (exit, ()) = tokio::join!(run(shell(script, grace), received, lines), async {
                assert_eq!(taken.recv().await.unwrap().text, "up");
                requests.send(request).unwrap();
            });
            assert_eq!(exit.reason, format!("{want}, last log line: up"), "{request:?}");
        }
    }

    #[tokio::test]
    async fn a_request_from_before_the_start_counts() {
        let (_requests, received) = watch::channel(Request::Terminate);
        let (lines, _taken) = mpsc::channel(1);
        let exit = run(shell("exec sleep 600", Duration::from_secs(60)), received, lines).await;
        assert_eq!(exit.reason, "killed by signal 15 (SIGTERM)");
    }
}
