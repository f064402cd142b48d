//! Why an application may lack a message. Each excuse covers single messages, by what has really happened to them.

use super::ledger::{DELAY_MS, Gaps, Ledger, Serial};
use super::network::Heard;

/// What the smallest log of a mesh keeps.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retention {
    pub(super) ms: u64,
    pub(super) messages: usize,
    pub(super) bytes: u64,
}

impl Retention {
    pub(super) const UNLIMITED: Self = Self { ms: u64::MAX, messages: usize::MAX, bytes: u64::MAX };

    pub(super) fn min(self, other: Self) -> Self {
        Self {
            ms: self.ms.min(other.ms),
            messages: self.messages.min(other.messages),
            bytes: self.bytes.min(other.bytes),
        }
    }
}

/// Bytes that a log needs for a message besides its payload, at most.
const ENTRY_BYTES: u64 = 1_024;

/// Why the mesh may be unable to deliver a message. A gap stands only for messages that have such a cause when it comes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    /// It is older than the retention.
    Expired,
    /// Later messages have filled a log.
    Evicted,
    /// Both processes that had to have it have ended.
    HoldersEnded,
    /// A fault has let a later message of its publisher pass it.
    Overtaken,
}

/// The limits of completeness in `docs/promises.md`: why an application may lack a message without a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exemption {
    /// Both holders have ended, and nobody has heard of either.
    UnheardHolders,
    /// Both holders have ended, and nobody has heard of one whose predecessor drained. To the survivors, that looks like
    /// a restart and a single crash.
    UnheardSuccessor,
    /// The application resumed at a time, and its clock had been set back past the message.
    ClockSetBack,
}

impl Ledger {
    /// Why a message that was sent may be lost by now.
    pub(super) fn loss(&self, serial: Serial, now: u64) -> Option<Loss> {
        let message = &self.messages[serial];
        let sent_at = message.sent_at?;
        if now - sent_at >= self.retention.ms {
            Some(Loss::Expired)
        } else if self.is_evicted(message.disturbed_since.unwrap_or(sent_at).min(sent_at)) {
            Some(Loss::Evicted)
        } else if message.accepted_at.is_some() && message.holders & self.living == 0 {
            Some(Loss::HoldersEnded)
        } else {
            self.is_overtaken(serial, sent_at).then_some(Loss::Overtaken)
        }
    }

    /// Whether the messages from `since` on fill a log. After a disturbance, a log gets those of that time in any order.
    fn is_evicted(&self, since: u64) -> bool {
        let since = since.saturating_sub(DELAY_MS);
        let later = || self.messages.iter().filter(|message| message.sent_at >= Some(since));
        let bytes: u64 = later().map(|message| message.size as u64 + ENTRY_BYTES).sum();
        later().count() >= self.retention.messages || bytes >= self.retention.bytes
    }

    fn is_overtaken(&self, serial: Serial, sent_at: u64) -> bool {
        let publisher = self.messages[serial].publisher;
        let mut later = self.messages[serial + 1..].iter().filter(|message| message.publisher == publisher);
        // Within one origin's count, no message passes another.
        later.any(|message| message.sent_at.is_some()) && self.has_moved_since(publisher, sent_at)
    }

    /// Why an application may lack a message silently, if it has heard of these processes.
    pub(super) fn exemption(&self, serial: Serial, heard: Heard) -> Option<Exemption> {
        let holders = self.messages[serial].holders;
        let unheard = holders & !(self.heard_by_survivors | heard);
        if self.gaps != Gaps::Allowed || holders & self.living != 0 {
            None
        } else if unheard == holders {
            Some(Exemption::UnheardHolders)
        } else {
            (unheard & self.after_drain != 0).then_some(Exemption::UnheardSuccessor)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::clock::Drift;
    use super::super::witness::Witness;
    use super::*;
    use crate::message::MessageId;

    const RETENTION: Retention = Retention { ms: 30_000, ..Retention::UNLIMITED };

    /// An application that began at 0, and lacks a message that two daemons accepted at 10 s.
    fn lacking_one() -> (Witness, Ledger) {
        let mut ledger = Ledger::new(Gaps::Allowed);
        ledger.heard_by_survivors = ledger.handle_start(0, RETENTION) | ledger.handle_start(1, RETENTION);
        let mut witness = Witness::new("it".to_owned(), &["news"]);
        witness.handle_first_position(0, 0, &mut ledger);
        let serial = ledger.add("news", 1, 16);
        ledger.handle_sent(serial, 10_000);
        ledger.handle_holders(MessageId([0; 32]), 0, Some(1));
        ledger.handle_accepted(serial, MessageId([0; 32]), 10_000);
        (witness, ledger)
    }

    fn judge_after_gap(at: u64) -> u64 {
        let (mut witness, mut ledger) = lacking_one();
        witness.handle_gap(None, 0, at, &mut ledger);
        witness.handle_state(true, 60_000, &mut ledger);
        ledger.tally.reported
    }

    #[test]
    fn a_gap_stands_for_a_message_that_has_expired() {
        assert_eq!(judge_after_gap(40_000), 1);
    }

    #[test]
    #[should_panic(expected = "is current, and lacks")]
    fn a_gap_does_not_stand_for_a_message_that_is_lost_only_later() {
        judge_after_gap(39_999);
    }

    fn judge_after_clock_was_set_back(back_ms: u64) -> u64 {
        let (mut witness, mut ledger) = lacking_one();
        witness.handle_drift(Drift { back_ms, ahead_ms: 0 }, 5_000, 20_000);
        witness.handle_state(true, 60_000, &mut ledger);
        ledger.tally.exempt
    }

    #[test]
    fn a_clock_that_was_set_back_excuses_the_messages_that_it_skips() {
        assert_eq!(judge_after_clock_was_set_back(5_000), 1);
    }

    #[test]
    #[should_panic(expected = "is current, and lacks")]
    fn a_clock_that_was_set_back_excuses_no_later_message() {
        judge_after_clock_was_set_back(4_999);
    }
}
