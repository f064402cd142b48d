//! A peer may be on the same machine or behind Tor, so no fixed timeout fits every link. Each link estimates its own,
//! as TCP does (RFC 6298), but without the lower bound of a second.

/// The timeout before the first answer. It is enough for another region, though not for Tor.
const INITIAL_TIMEOUT_MS: u64 = 200;
const MIN_TIMEOUT_MS: u64 = 20;
const MAX_TIMEOUT_MS: u64 = 5_000;
const MIN_PAGE_TIMEOUT_MS: u64 = 500;

/// An estimate of how long a link takes to answer.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::gossip) struct RoundTrip {
    smoothed_ms: u64,
    variation_ms: u64,
    min_ms: Option<u64>,
    is_measured: bool,
}

impl RoundTrip {
    pub(in crate::gossip) fn update(&mut self, sample_ms: u64) {
        if self.is_measured {
            self.variation_ms = (3 * self.variation_ms + self.smoothed_ms.abs_diff(sample_ms)) / 4;
            self.smoothed_ms = (7 * self.smoothed_ms + sample_ms) / 8;
        } else {
            *self =
                Self { smoothed_ms: sample_ms, variation_ms: sample_ms / 2, min_ms: self.min_ms, is_measured: true };
        }
    }

    /// Takes the time of a ping or a Sync. Other answers may belong to an earlier request, and then seem too quick.
    pub(in crate::gossip) fn update_min(&mut self, sample_ms: u64) {
        self.min_ms = Some(self.min_ms.map_or(sample_ms, |min_ms| min_ms.min(sample_ms)));
    }

    /// The shortest time that an answer has taken. Unlike the timeouts, it does not grow when queues fill.
    pub(in crate::gossip) fn min_ms(&self) -> u64 {
        self.min_ms.unwrap_or(0).min(MAX_TIMEOUT_MS)
    }

    /// The milliseconds after which a request counts as unanswered.
    pub(in crate::gossip) fn timeout_ms(&self) -> u64 {
        if self.is_measured {
            (self.smoothed_ms + 4 * self.variation_ms).clamp(MIN_TIMEOUT_MS, MAX_TIMEOUT_MS)
        } else {
            INITIAL_TIMEOUT_MS
        }
    }

    /// How long to wait for a push that may be under way. Full queues add little to that, because the peer that has queued
    /// the push does not send it twice.
    pub(in crate::gossip) fn push_timeout_ms(&self) -> u64 {
        self.timeout_ms().min(MIN_PAGE_TIMEOUT_MS + 2 * self.min_ms())
    }

    /// The timeout for a page of messages, on a link that delivers nothing meanwhile.
    pub(in crate::gossip) fn page_timeout_ms(&self) -> u64 {
        self.timeout_ms().max(MIN_PAGE_TIMEOUT_MS)
    }
}
