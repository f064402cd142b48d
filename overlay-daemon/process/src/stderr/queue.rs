//! The lines of a log that wait for the thread that writes them.

use std::collections::VecDeque;
use std::io::Write;
use std::mem;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The most bytes that wait.
const MAX_BYTES: usize = 256 * 1024;
/// What a slow reader still gets when the program ends.
const LAST_BYTES: usize = 4 * 1024;

/// When it is full, it drops and counts its oldest lines. So the error with which a program ends is never dropped.
#[derive(Default)]
pub(super) struct LineQueue {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    lines: VecDeque<String>,
    bytes: usize,
    is_writing: bool,
    /// Dropped lines that the log has not mentioned yet.
    unreported: u64,
    /// Dropped lines that no metric has counted yet.
    uncounted: u64,
}

impl State {
    fn pop(&mut self) -> Option<String> {
        let line = self.lines.pop_front()?;
        self.bytes -= line.len();
        Some(line)
    }

    /// Drops the oldest lines beyond `max_bytes`. The newest one stays, however long it is.
    fn trim(&mut self, max_bytes: usize) {
        while self.bytes > max_bytes && self.lines.len() > 1 {
            self.pop();
            self.unreported += 1;
            self.uncounted += 1;
        }
    }
}

impl LineQueue {
    pub(super) fn push(&self, line: String) {
        let mut state = self.lock();
        state.bytes += line.len();
        state.lines.push_back(line);
        state.trim(MAX_BYTES);
        drop(state);
        self.changed.notify_all();
    }

    /// Waits for lines, and writes them. If some were dropped before them, `report` then gets their number.
    pub(super) fn write_next(&self, output: &mut impl Write, report: impl FnOnce(u64)) {
        let waited = self.changed.wait_while(self.lock(), |state| state.lines.is_empty());
        let mut state = waited.unwrap_or_else(PoisonError::into_inner);
        let lines = state.lines.len();
        state.is_writing = true;
        drop(state);

        // Each line is one write, so that programs which share a pipe don't cut each other's lines.
        for _ in 0..lines {
            let Some(line) = self.lock().pop() else { break };
            if output.write_all(line.as_bytes()).is_err() {
                // A report would fail too, and cause the next one.
                self.lock().uncounted += 1;
            }
        }
        let dropped = mem::take(&mut self.lock().unreported);
        if dropped > 0 {
            report(dropped);
        }
        self.lock().is_writing = false;
        self.changed.notify_all();
    }

    /// Waits until all lines are written, for at most `timeout`. After half of it, only the last lines are kept.
    pub(super) fn flush(&self, timeout: Duration) {
        let is_busy = |state: &mut State| state.is_writing || !state.lines.is_empty();
        drop(self.changed.wait_timeout_while(self.lock(), timeout / 2, is_busy));
        self.lock().trim(LAST_BYTES);
        drop(self.changed.wait_timeout_while(self.lock(), timeout / 2, is_busy));
    }

    pub(super) fn take_dropped(&self) -> u64 {
        mem::take(&mut self.lock().uncounted)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_log_queue_keeps_the_newest_lines_and_counts_the_others() {
        let queue = LineQueue::default();
        let kibibyte = |number: u32| format!("{number:1023}\n");
        for number in 0..1_000 {
            queue.push(kibibyte(number));
        }
        let mut output = Vec::new();
        let mut reported = 0;
        queue.write_next(&mut output, |dropped| reported = dropped);
        assert!(output == (744..1_000).map(kibibyte).collect::<String>().as_bytes());
        assert_eq!((reported, queue.take_dropped(), queue.take_dropped()), (744, 744, 0));
    }

    #[test]
    fn a_slow_reader_gets_the_last_lines_of_a_program_that_ends() {
        let queue = LineQueue::default();
        queue.push("x".repeat(LAST_BYTES));
        queue.push("error\n".to_owned());
        queue.flush(Duration::ZERO);
        let mut output = Vec::new();
        queue.write_next(&mut output, |_| ());
        assert_eq!(output, b"error\n");
        assert_eq!(queue.take_dropped(), 1);
    }

    #[test]
    fn a_log_line_that_cannot_be_written_is_counted_without_a_report() {
        let queue = LineQueue::default();
        queue.push("line\n".to_owned());
        let mut full: &mut [u8] = &mut [];
        queue.write_next(&mut full, |_| panic!("it was reported"));
        assert_eq!(queue.take_dropped(), 1);
    }
}
