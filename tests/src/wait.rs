//! Waits for a condition to hold, so that a test needs no pause whose length depends on the machine.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// Ends a test that hangs. A condition that holds later than this fails on no machine but a broken
/// one, so tests have no shorter deadlines of their own.
pub const DEADLINE: Duration = Duration::from_secs(300);
/// First pause between two checks.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
/// Longest pause between two checks.
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

/// Result of one check of a condition.
#[derive(Debug)]
pub enum Poll<T> {
    /// The condition holds.
    Ready(T),
    /// The condition does not hold yet. The text is the state seen instead, for the error message.
    Pending(String),
}

/// Calls `poll` until it returns [`Poll::Ready`], with growing pauses.
///
/// # Errors
/// `poll` returned an error, or [`DEADLINE`] has passed.
pub fn until<T>(what: &str, poll: impl FnMut() -> Result<Poll<T>>) -> Result<T> {
    within(DEADLINE, what, poll)
}

/// [`until`] with a deadline of its own, for benchmarks, builds and cleaning up. No test may judge speed by it.
///
/// # Errors
/// `poll` returned an error, or `limit` has passed.
pub fn within<T>(limit: Duration, what: &str, mut poll: impl FnMut() -> Result<Poll<T>>) -> Result<T> {
    let start = now();
    let mut pause = FIRST_PAUSE;
    loop {
        let check_began = now();
        let last = match poll()? {
            Poll::Ready(value) => return Ok(value),
            Poll::Pending(seen) => seen,
        };
        if start.elapsed() >= limit {
            bail!("waited {limit:?} for {what}; last seen: {last}");
        }
        // A check that starts kubectl is costly, and must leave the processors to what it waits for.
        thread::sleep(pause.max(3 * check_began.elapsed()).min(LONGEST_PAUSE));
        pause = (pause * 3 / 2).min(LONGEST_PAUSE);
    }
}

/// [`until`] for a condition that is only true or false.
///
/// # Errors
/// As [`until`].
pub fn until_true(what: &str, mut holds: impl FnMut() -> Result<bool>) -> Result<()> {
    until(what, || Ok(if holds()? { Poll::Ready(()) } else { Poll::Pending("false".to_owned()) }))
}

/// [`until`] for a text that must contain `part`.
///
/// # Errors
/// As [`until`].
pub fn until_text(part: &str, mut read: impl FnMut() -> Result<String>) -> Result<()> {
    until(part, || {
        let text = read()?;
        Ok(if text.contains(part) { Poll::Ready(()) } else { Poll::Pending(text) })
    })
}

/// The current time, for figures that are printed and for traffic at a fixed pace.
#[allow(clippy::disallowed_methods, reason = "the one clock of the tests")]
pub fn now() -> Instant {
    Instant::now()
}
