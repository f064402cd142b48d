//! Measures how fast a throttling daemon accepts messages, and predicts which ones would wait too long. Without I/O.

use std::time::Duration;

use overlay_protocol::client::publisher::ErrorAnswer;
use overlay_protocol::status::Status;
use tokio::time::Instant;

use crate::error::Rejection;

/// Shortest time over which the rate is measured.
const WINDOW: Duration = Duration::from_millis(500);
/// Throttling has ended if no further 429 comes for this long after the wait that the last one asked for.
const QUIET: Duration = Duration::from_secs(1);
/// Throttling that ended this long ago still explains why a message is late.
const RECENT: Duration = Duration::from_secs(2);
/// Longest wait before a retry. Callers that don't wait, or never return, would otherwise lengthen it for all.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(60);
/// A predicted wait counts this much longer, so that a rate that varies doesn't refuse messages late.
const CAUTION: f64 = 1.05;
/// Answers that take this long point to full links between the daemons.
const SLOW_ANSWER: Duration = Duration::from_millis(400);

/// When a message is expected to be accepted, and when it has to be.
#[derive(Clone, Copy, Debug)]
pub(super) struct Turn {
    /// How many messages the daemon has accepted by then, this one included.
    number: u64,
    /// The counts when the message began to wait.
    counts_at_start: EventCounts,
    /// A little before its deadline: a message that is in flight at its deadline gets no certain answer.
    pub(super) due: Instant,
    /// By how much slow answers may bring that time forward.
    max_margin: Duration,
}

/// Totals of answers and disconnects. Unlike times, they tell overload from an outage even if this process gets too
/// little CPU time.
#[derive(Clone, Copy, Debug, Default)]
struct EventCounts {
    accepted: u64,
    disconnects: u64,
    /// Answers that asked for a pause, but were no 429.
    pauses: u64,
}

/// A time in which the daemon answers with 429 again and again.
#[derive(Debug)]
struct Episode {
    /// The text of the last 429, which names the quota.
    reason: String,
    ends_at: Instant,
    /// The measurement began with a 429 and ends with one, so the daemon's burst allowance doesn't distort it.
    window_start: Instant,
    accepted_before_window: u64,
    /// The time that one message takes. `None` until the first window has ended.
    interval: Option<Duration>,
    /// When the caller that was refused last is to return.
    last_retry: Instant,
}

/// What the answers of the daemon say about its quota.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    counts: EventCounts,
    episode: Option<Episode>,
    /// The text of the last answer that [`EventCounts::pauses`] counts.
    pause_reason: String,
    /// How long the daemon has lately needed to accept a message.
    answer_time: Duration,
}

impl Throttle {
    pub(crate) fn handle_accepted(&mut self) {
        self.counts.accepted += 1;
    }

    pub(super) fn measure_answer(&mut self, elapsed: Duration) {
        self.answer_time = elapsed.max(self.answer_time * 7 / 8);
    }

    pub(super) fn handle_disconnect(&mut self) {
        self.answer_time = Duration::ZERO;
        self.counts.disconnects += 1;
    }

    /// Handles an answer that asks for a pause. Returns whether there is a new estimate of the rate.
    pub(super) fn handle_throttled(&mut self, rejection: Rejection, now: Instant) -> bool {
        if rejection.code != Status::QuotaExhausted.code() {
            self.counts.pauses += 1;
            self.pause_reason = rejection.message;
            return false;
        }
        let is_debt = rejection.is_debt();
        let reason = rejection.message;
        let resumes_at = now + rejection.retry_after.unwrap_or_default();
        let ends_at = resumes_at + QUIET;
        let Some(episode) = self.episode.as_mut().filter(|episode| now < episode.ends_at && !is_debt) else {
            let window_start = if is_debt { resumes_at } else { now };
            let accepted_before_window = self.counts.accepted;
            self.episode = Some(Episode {
                reason,
                ends_at,
                window_start,
                accepted_before_window,
                interval: None,
                last_retry: now,
            });
            return false;
        };
        episode.reason = reason;
        episode.ends_at = ends_at;
        let elapsed = now.saturating_duration_since(episode.window_start);
        if elapsed < WINDOW {
            return false;
        }
        let interval = elapsed / count(self.counts.accepted - episode.accepted_before_window);
        // The mean of the rates, not of the intervals: one stall then at most halves the estimate.
        let mean = |last: Duration| last.mul_f64(2.0 * interval.div_duration_f64(last + interval));
        episode.interval = Some(episode.interval.map_or(interval, mean).max(Duration::from_nanos(1)));
        episode.window_start = now;
        episode.accepted_before_window = self.counts.accepted;
        true
    }

    /// The turn of a message that is the last of `queued`, and may wait for `timeout`.
    pub(crate) fn turn(&self, queued: usize, timeout: Duration, now: Instant) -> Turn {
        Turn {
            number: self.counts.accepted + queued as u64,
            counts_at_start: self.counts,
            due: now + timeout - timeout / 10,
            max_margin: timeout / 2,
        }
    }

    /// Refuses a message if the quota won't admit it in time.
    pub(super) fn refuse_early(&mut self, turn: Turn, now: Instant) -> Option<Rejection> {
        let episode = self.episode.as_mut().filter(|episode| now < episode.ends_at)?;
        let wait = episode.interval?.saturating_mul(count(turn.number.saturating_sub(self.counts.accepted)));
        let left = turn.due.saturating_duration_since(now);
        (wait > left.div_f64(CAUTION)).then(|| episode.refuse(left, now))
    }

    /// Refuses a message that is past its due time, unless the mesh was away. `last` is the last rejection on its topic.
    pub(super) fn refuse_late(&mut self, turn: Turn, last: Option<&Rejection>, now: Instant) -> Option<Rejection> {
        // Under overload every message waits until it is nearly due. On a full link, none would get its answer in time.
        if now + self.answer_time.min(turn.max_margin) < turn.due {
            return None;
        }
        if let Some(episode) = self.episode.as_mut().filter(|episode| now < episode.ends_at + RECENT) {
            return Some(episode.refuse(QUIET, now));
        }
        let EventCounts { accepted, disconnects, pauses } = self.counts;
        let limit = if self.answer_time < SLOW_ANSWER {
            "a session has only overlay.per_peer_inflight (spec.limits.perPeerInflight) of them in flight"
        } else {
            "peers confirm them slowly: raise gossip.burst_frames (spec.gossip.burstFrames) if the links are full, or \
             else overlay.per_peer_inflight (spec.limits.perPeerInflight)"
        };
        let cause = if pauses > turn.counts_at_start.pauses { &self.pause_reason } else { limit };
        let reason = last.map_or(cause, |rejection| &rejection.message);
        (accepted > turn.counts_at_start.accepted && disconnects == turn.counts_at_start.disconnects)
            .then(|| too_fast(reason, QUIET))
    }

    /// The text of the last 429, while the daemon throttles.
    pub(crate) fn reason(&self, now: Instant) -> Option<&str> {
        self.episode.as_ref().filter(|episode| now < episode.ends_at).map(|episode| episode.reason.as_str())
    }
}

impl Episode {
    /// Tells callers to return after the messages that wait, one after the other, at the rate of the quota.
    fn refuse(&mut self, backlog: Duration, now: Instant) -> Rejection {
        let next = self.last_retry.max(now + backlog) + self.interval.unwrap_or_default();
        self.last_retry = next.min(now + MAX_RETRY_AFTER);
        too_fast(&self.reason, self.last_retry - now)
    }
}

fn too_fast(reason: &str, retry_after: Duration) -> Rejection {
    let status = Status::QuotaExhausted;
    let message = format!("messages are published faster than the mesh accepts them: {reason}");
    Rejection { code: status.code(), name: status.name().to_owned(), message, retry_after: Some(retry_after) }
}

/// A number of messages as a factor, at least 1.
fn count(messages: u64) -> u32 {
    u32::try_from(messages).unwrap_or(u32::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    /// A daemon that accepts a burst of 1,000 messages, and then 100 a second for one second.
    fn throttled() -> (Throttle, Instant) {
        let mut throttle = Throttle::default();
        let mut now = Instant::now();
        (0..1_000).for_each(|_| throttle.handle_accepted());
        let step = Duration::from_millis(10);
        for _ in 0..100 {
            now += step;
            throttle.handle_accepted();
            throttle.handle_throttled(too_fast("the quota", step), now);
        }
        (throttle, now)
    }

    #[test]
    fn only_what_would_time_out_is_refused_and_returns_at_the_rate_of_the_quota() {
        let (mut throttle, now) = throttled();
        let mut refuse = |queued, now| throttle.refuse_early(throttle.turn(queued, TIMEOUT, now), now);
        assert_eq!(refuse(850, now), None);
        let refusals: Vec<Rejection> = (0..10_000).filter_map(|_| refuse(900, now)).collect();
        let waits = [0, 1_000, 9_999].map(|index| refusals[index].retry_after.unwrap().as_secs());
        assert_eq!(waits, [9, 19, 60]);
        assert!(refusals[0].code == 429 && refusals[0].message.ends_with("the quota"));
        assert_eq!(refuse(900, now + 2 * QUIET), None, "the daemon throttles no more");
    }

    #[test]
    fn a_debt_is_not_taken_for_the_time_of_each_message() {
        let mut throttle = Throttle::default();
        let began = Instant::now();
        let at = |second| began + Duration::from_secs(second);
        // Another topic asks halfway. The quota is one message a second.
        for (second, accepted, wait) in [(0, 0, 16), (8, 0, 8), (16, 1, 1), (17, 1, 1), (18, 1, 16), (34, 1, 1)] {
            (0..accepted).for_each(|_| throttle.handle_accepted());
            throttle.handle_throttled(too_fast("the quota", Duration::from_secs(wait)), at(second));
            assert_eq!(throttle.refuse_early(throttle.turn(4, TIMEOUT, at(second)), at(second)), None, "{second}");
        }
    }

    #[test]
    fn a_throttled_message_is_refused_just_before_its_deadline() {
        let (mut throttle, now) = throttled();
        let turn = throttle.turn(1, QUIET, now);
        assert_eq!(throttle.refuse_late(turn, None, now), None);
        assert!(throttle.refuse_late(turn, None, now + QUIET.mul_f64(0.95)).unwrap().message.ends_with("the quota"));
    }

    #[test]
    fn a_message_is_refused_if_its_answer_would_come_too_late() {
        let mut throttle = Throttle::default();
        let now = Instant::now();
        let turn = throttle.turn(9, TIMEOUT, now);
        throttle.handle_accepted();
        throttle.measure_answer(Duration::from_secs(4));
        assert_eq!(throttle.refuse_late(turn, None, now + Duration::from_secs(4)), None);
        assert!(
            throttle.refuse_late(turn, None, now + Duration::from_secs(5)).unwrap().message.contains("burstFrames")
        );
    }

    #[test]
    fn a_timeout_is_no_outage_if_the_daemon_went_on_accepting() {
        let mut throttle = Throttle::default();
        let now = Instant::now();
        let turn = throttle.turn(1_000, TIMEOUT, now);
        let later = now + TIMEOUT;
        assert_eq!(throttle.refuse_late(turn, None, later), None);
        throttle.handle_accepted();
        assert!(throttle.refuse_late(turn, None, later).unwrap().message.contains("perPeerInflight"));
        throttle.handle_throttled(Rejection { code: 503, ..too_fast("the log is full", QUIET) }, now);
        assert!(throttle.refuse_late(turn, None, later).unwrap().message.ends_with("the log is full"));
        throttle.handle_disconnect();
        assert_eq!(throttle.refuse_late(turn, None, later), None);
    }
}
