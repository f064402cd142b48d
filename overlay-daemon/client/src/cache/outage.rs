//! Decides what to log when a cache stops being current.

use overlay_protocol::time::Millis;

/// Shorter outages are not logged. A cache has one whenever it starts, or its sidecar restarts.
const LASTING_MS: u64 = 10_000;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum News {
    Lasts { reason: &'static str },
    Ended { after_ms: u64 },
}

/// An outage that lasts is news once, and again at its end.
#[derive(Default)]
pub(super) struct OutageLog {
    since: Option<Millis>,
    is_logged: bool,
}

impl OutageLog {
    /// `reason` is None if the cache is current.
    pub(super) fn check(&mut self, reason: Option<&'static str>, now: Millis) -> Option<News> {
        let lasted_ms = now.since(*self.since.get_or_insert(now));
        let Some(reason) = reason else {
            let ended = std::mem::take(self);
            return ended.is_logged.then_some(News::Ended { after_ms: lasted_ms });
        };
        if self.is_logged || lasted_ms < LASTING_MS {
            return None;
        }
        self.is_logged = true;
        Some(News::Lasts { reason })
    }
}
