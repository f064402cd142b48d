//! The pace of clients. One thread drives a whole crowd of them in rounds, which costs little CPU time.

use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;
use std::{panic, thread};

use anyhow::{Result, ensure};
use overlay_tests::wait::{DEADLINE, now};

use crate::{KIB, MIB};

/// A slow client moves [`SLOW_BYTES`] in each such interval, which is 40 KiB a second.
pub(crate) const SLOW_INTERVAL: Duration = Duration::from_millis(100);
const SLOW_BYTES: usize = 4 * KIB;
const STEADY_BYTES: usize = 100 * KIB;
const PROMPT_INTERVAL: Duration = Duration::from_millis(5);
const PROMPT_BYTES: usize = MIB;

/// A client with a socket that never blocks.
pub(crate) trait Client {
    /// Sends and receives about `max_bytes`, as far as the socket allows.
    fn advance(&mut self, max_bytes: usize) -> Result<()>;
}

/// Runs one round of slow clients.
pub(crate) fn slow_round(crowd: &mut [impl Client]) -> Result<()> {
    crowd.iter_mut().try_for_each(|client| client.advance(SLOW_BYTES))
}

/// Runs one round of clients that move 1 MB a second, and waits for the next one.
pub(crate) fn steady_round(crowd: &mut [impl Client]) -> Result<()> {
    crowd.iter_mut().try_for_each(|client| client.advance(STEADY_BYTES))?;
    thread::park_timeout(SLOW_INTERVAL);
    Ok(())
}

/// Runs one round of prompt clients.
pub(crate) fn prompt_round(crowd: &mut [impl Client]) -> Result<()> {
    crowd.iter_mut().try_for_each(|client| client.advance(PROMPT_BYTES))
}

/// Lets each client go on at full speed until it is done.
pub(crate) fn promptly_until<C: Client>(what: &str, crowd: &mut [C], is_done: impl Fn(&C) -> bool) -> Result<()> {
    advance_until(what, crowd, PROMPT_BYTES, is_done)
}

/// Lets each client go on in small steps until it is done, so that it reads little more than it needs.
pub(crate) fn slowly_until<C: Client>(what: &str, crowd: &mut [C], is_done: impl Fn(&C) -> bool) -> Result<()> {
    advance_until(what, crowd, SLOW_BYTES, is_done)
}

fn advance_until<C: Client>(
    what: &str,
    crowd: &mut [C],
    step_bytes: usize,
    is_done: impl Fn(&C) -> bool,
) -> Result<()> {
    let began = now();
    let mut pending: Vec<&mut C> = crowd.iter_mut().filter(|client| !is_done(client)).collect();
    loop {
        for client in &mut pending {
            client.advance(step_bytes)?;
        }
        pending.retain(|client| !is_done(client));
        if pending.is_empty() {
            return Ok(());
        }
        ensure!(began.elapsed() < DEADLINE, "{} clients have waited {DEADLINE:?} for {what}", pending.len());
        thread::park_timeout(PROMPT_INTERVAL);
    }
}

/// Runs `work`, while another thread repeats `step`. Fails if either does.
pub(crate) fn repeat_beside(
    interval: Duration,
    mut step: impl FnMut() -> Result<()> + Send,
    work: impl FnOnce() -> Result<()>,
) -> Result<()> {
    thread::scope(|scope| {
        // Dropping the sender ends the thread, also if the work panics.
        let (working, has_ended) = sync_channel::<()>(0);
        let stepping = scope.spawn(move || {
            loop {
                step()?;
                if has_ended.recv_timeout(interval) != Err(RecvTimeoutError::Timeout) {
                    return Ok(());
                }
            }
        });
        let outcome = work();
        drop(working);
        outcome.and(stepping.join().unwrap_or_else(|payload| panic::resume_unwind(payload)))
    })
}
