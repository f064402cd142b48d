//! What a streamed response waits for besides its next event: the time for a heartbeat, and the sidecar's stop.

use std::pin::Pin;
use std::time::Duration;

use overlay_formats::time::parse_duration;
use overlay_process::excerpt::excerpt;
use tokio::time::{Instant, Sleep, sleep};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use super::problem::Problem;

/// Without an event for this long, a client gets a heartbeat, unless it asks for a shorter time.
const LONGEST_INTERVAL: Duration = Duration::from_secs(15);
const SHORTEST_INTERVAL: Duration = Duration::from_secs(1);

/// Parses the parameter `heartbeat`. A number without a unit means seconds.
pub(super) fn parse_interval(text: &str) -> Result<Duration, Problem> {
    let interval = text.parse().map(Duration::from_secs).or_else(|_| parse_duration(text)).ok();
    let interval = interval.filter(|interval| (SHORTEST_INTERVAL..=LONGEST_INTERVAL).contains(interval));
    interval.ok_or_else(|| Problem::bad_request(format!("heartbeat={} must be 1s to 15s", excerpt(text))))
}

pub(super) enum Waited<T> {
    Ready(T),
    Quiet,
    Stopping,
}

/// Its timer and its place among those who wait for the stop outlast each wait, which costs less than new ones for each event.
pub(super) struct Heartbeat {
    interval: Duration,
    timer: Pin<Box<Sleep>>,
    stopping: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl Heartbeat {
    pub(super) fn new(interval: Option<Duration>, stopping: CancellationToken) -> Self {
        let interval = interval.unwrap_or(LONGEST_INTERVAL);
        Self { interval, timer: Box::pin(sleep(interval)), stopping: Box::pin(stopping.cancelled_owned()) }
    }

    /// Waits for `event`, which must be cancel safe. After [`Waited::Stopping`], it must not be called again.
    pub(super) async fn wait<T>(&mut self, event: impl Future<Output = T>) -> Waited<T> {
        let mut event = std::pin::pin!(event);
        let quiet_at = Instant::now() + self.interval;
        loop {
            tokio::select! {
                biased;
                () = &mut self.stopping => return Waited::Stopping,
                event = &mut event => return Waited::Ready(event),
                () = &mut self.timer => match self.timer.deadline() >= quiet_at {
                    true => return Waited::Quiet,
                    false => self.timer.as_mut().reset(quiet_at),
                },
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn heartbeats_come_at_the_chosen_interval() {
        for (text, ms) in [(None, 15_000), (Some("1s"), 1_000), (Some("2"), 2_000), (Some("2.5s"), 2_500)] {
            let mut heartbeat =
                Heartbeat::new(text.map(|text| parse_interval(text).unwrap()), CancellationToken::new());
            let began = Instant::now();
            for _ in 0..2 {
                assert!(matches!(heartbeat.wait(std::future::pending::<()>()).await, Waited::Quiet));
            }
            assert_eq!(began.elapsed(), 2 * Duration::from_millis(ms), "{text:?}");
        }
        for text in ["", "0", "999ms", "16", "1m", "true"] {
            assert!(parse_interval(text).is_err(), "{text}");
        }
    }
}
