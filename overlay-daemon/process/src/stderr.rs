//! Standard error, for logs and for messages to the user of a command. Both quote files, names and peers, so all text is
//! [escaped](escape).
//!
//! A write blocks while the reader hangs, so a long-running program calls [`start_queue`], and [`flush`] at its end.

mod queue;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt::Display;
use std::io::{self, Write};
use std::panic::{self, PanicHookInfo};
use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

use self::queue::LineQueue;
use crate::terminal::escape;

/// How long a program that ends waits for the reader of its last lines.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// What a log says beside the number of its dropped lines.
pub const DROPPED_NOTICE: &str = "log lines were dropped, because standard error was not read in time";
/// The help text of a metric for [`take_dropped`].
pub const DROPPED_HELP: &str = "Log lines that were dropped because standard error was blocked or closed.";

static QUEUE: OnceLock<LineQueue> = OnceLock::new();

/// Standard error for a logger, which writes whole lines.
#[derive(Clone, Copy, Debug)]
pub struct Escaped;

impl Write for Escaped {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = escape(&String::from_utf8_lossy(line)).into_owned();
        match QUEUE.get() {
            Some(queue) => queue.push(text),
            None => io::stderr().write_all(text.as_bytes())?,
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes one line, and ignores a closed standard error. `eprintln!` would panic, and so replace the command's exit code.
pub fn print_line(line: impl Display) {
    let _closed = Escaped.write_all(format!("{line}\n").as_bytes());
}

/// From now on, lines go through a bounded queue to a thread that lasts as long as the process. Call it once.
///
/// `report` logs how many lines were dropped, in the format of the program's log.
pub fn start_queue(report: fn(u64)) {
    let writer = thread::Builder::new().name("log".to_owned()).spawn(move || {
        loop {
            QUEUE.wait().write_next(&mut io::stderr(), report);
        }
    });
    if let Err(error) = writer {
        print_line(format_args!("warning: logging may block, because its thread cannot start: {error}"));
        return;
    }
    QUEUE.get_or_init(LineQueue::default);
    panic::set_hook(Box::new(print_panic));
}

/// The `report` of [`start_queue`] for a log of plain lines.
pub fn print_dropped(lines: u64) {
    print_line(format_args!("warning: {lines} {DROPPED_NOTICE}"));
}

/// How many lines were dropped since the last call.
#[must_use]
pub fn take_dropped() -> u64 {
    QUEUE.get().map_or(0, LineQueue::take_dropped)
}

/// Waits until the queued lines are written. It gives up after 5 s, so that a failed program can be restarted.
pub fn flush() {
    if let Some(queue) = QUEUE.get() {
        queue.flush(FLUSH_TIMEOUT);
    }
}

/// The default hook writes to standard error directly, so a program could hang in it instead of ending.
fn print_panic(panic: &PanicHookInfo<'_>) {
    // One line with a level, as readers of the log expect.
    let message = panic.to_string().replace('\n', " ");
    print_line(format_args!("error: thread '{}' {message}", thread::current().name().unwrap_or_default()));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        print_line(backtrace);
    }
    // The program survives the panic of any other thread, or flushes when it ends.
    if thread::current().name() == Some("main") {
        flush();
    }
}
