//! Counts the work that is refused or ended for lack of memory, and tells the log when that begins and when it is over.

use std::convert::Infallible;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::tally::Tally;
use super::{Budget, Priority};
use crate::stderr::print_line;

/// The setting that raises the limit.
pub const LIMIT_SETTING: &str = "its memory limit (spec.sidecar.resources.limits.memory, or OVERLAY_MEMORY_LIMIT)";
/// A shortage is over once nothing was refused or ended for so long, and new work fits.
const QUIET_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Shortage {
    refusals: Tally,
    disconnects: Tally,
    has_had_event: Notify,
}

impl Budget {
    /// Counts new work that was refused for lack of memory.
    pub fn count_refusal(&self) {
        self.count_events(&self.shortage.refusals, 1, "has no room, so new work is refused");
    }

    /// Counts responses that were ended to free memory.
    pub fn count_disconnects(&self, count: u64) {
        if count > 0 {
            self.count_events(&self.shortage.disconnects, count, "is exceeded, so open responses are ended");
        }
    }

    /// Notes that admitted work waits for memory, so that the log says when that is over.
    pub fn note_delay(&self) {
        self.shortage.has_had_event.notify_one();
    }

    fn count_events(&self, tally: &Tally, count: u64, event: &str) {
        self.shortage.has_had_event.notify_one();
        if let Some(total) = tally.add(count, Instant::now()) {
            let mib = self.limit().unwrap_or_default() >> 20;
            print_line(format_args!(
                "warning: the sidecar's memory budget of {mib} MiB {event} ({total} so far): raise {LIMIT_SETTING}"
            ));
        }
    }

    /// How often new work was refused.
    #[must_use]
    pub fn refusals(&self) -> u64 {
        self.shortage.refusals.total()
    }

    /// How many responses were ended.
    #[must_use]
    pub fn disconnects(&self) -> u64 {
        self.shortage.disconnects.total()
    }

    /// Logs the end of each shortage.
    pub(super) async fn log_recoveries(&self) -> Infallible {
        let Shortage { refusals, disconnects, has_had_event } = &self.shortage;
        loop {
            has_had_event.notified().await;
            loop {
                let is_quiet = timeout(QUIET_TIME, has_had_event.notified()).await.is_err();
                if is_quiet && self.could_fit(Priority::Lasting, 0) {
                    break;
                }
            }
            print_line("the memory budget has room again, and no work is refused or ended");
            refusals.log_next_event();
            disconnects.log_next_event();
        }
    }
}
