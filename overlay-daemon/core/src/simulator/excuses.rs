//! A mesh that answered every difficulty with a gap would never lose anything silently, and would be useless. So a
//! missing message needs an excuse, which is decided for that one message from what has really happened to it.
//!
//! A [`Loss`] or a [`Separation`] excuses it if the application also got a gap. An [`Exemption`] excuses it without one.

use super::ground_truth::{DELAY_MS, Gaps, GroundTruth, MessageIndex, RECOVERY_MS};
use super::network::Host;
use super::process_set::ProcessSet;

/// Bytes that a log needs for a message besides its payload, at most.
const ENTRY_BYTES: u64 = 1_024;

/// Why the mesh may be unable to deliver a message. A gap covers only the messages that have such a cause when it
/// comes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    /// It is older than the retention.
    Expired,
    /// Later messages have filled a log. If only the load has caused that, `overload/judge.rs` limits who may get a gap.
    Evicted,
    /// Both of its holders have ended: the process that accepted it, and the one that confirmed it.
    HoldersEnded,
    /// One holder has ended, and the application's daemon has never heard of the other. That happens if all other
    /// daemons restart while that holder is paused or cut off.
    SurvivorUnknown,
    /// Because of a fault, a later message of its publisher may have been delivered first.
    Overtaken,
}

/// The state of the processes when a gap came. The gap covers a message if one of its holders was replaced and the other
/// was cut off, since nobody can tell that one from a dead one.
///
/// The holders are known only once the message is accepted, and the daemon that is cut off may answer after the gap.
#[derive(Clone, Copy, Debug)]
pub(super) struct Separation {
    replaced: ProcessSet,
    /// The processes from which no path led to some daemon, or that may not have dialed it again yet.
    cut_off: ProcessSet,
}

impl Separation {
    pub(super) fn hides(self, holders: ProcessSet) -> bool {
        holders.overlaps(self.replaced) && holders.overlaps(self.cut_off)
    }
}

/// Why an application may lack a message without a gap. These are the limits of completeness in `docs/promises.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exemption {
    /// Both holders have ended, and nobody has heard of either.
    BothUnheard,
    /// Both holders have ended, and nobody has heard of one that has been replaced too. It was the first process of a
    /// newcomer, or its predecessor had drained. To the survivors, that looks like a late start and a single crash.
    ReplacedUnheard,
}

impl GroundTruth {
    /// Why a message that was sent may be lost by now, for an application whose daemon has heard of these processes.
    /// `filled_since` is the result of [`Self::log_filled_since`].
    pub(super) fn loss(
        &self,
        index: MessageIndex,
        filled_since: Option<u64>,
        heard_by_daemon: ProcessSet,
        now: u64,
    ) -> Option<Loss> {
        let message = &self.messages[index];
        let sent_at = message.sent_at?;
        if now - sent_at >= self.retention.ms {
            return Some(Loss::Expired);
        }
        // Normally only later messages can evict this one. But a log gets the messages of a disturbance in any order,
        // so all that were sent since the disturbance began count too.
        let evictors_since = message.disturbed_since.unwrap_or(sent_at).min(sent_at);
        if filled_since.is_some_and(|since| evictors_since <= since + DELAY_MS) {
            return Some(Loss::Evicted);
        }
        if message.accepted_at.is_some() && !message.holders.overlaps(self.living) {
            return Some(Loss::HoldersEnded);
        }
        let has_lost_a_holder = !message.holders.is_subset_of(self.living);
        let survivor = message.holders.intersection(self.living);
        if has_lost_a_holder && !survivor.overlaps(heard_by_daemon) {
            return Some(Loss::SurvivorUnknown);
        }
        self.may_be_overtaken(index, sent_at).then_some(Loss::Overtaken)
    }

    /// Whether the history that a daemon has fetched at its start may have evicted a message there. It logs that history,
    /// and the first messages that it accepts, in any order.
    pub(super) fn may_be_evicted_at_start(&self, index: MessageIndex, daemon: Host, filled_since: Option<u64>) -> bool {
        let started_at = self.started_at[daemon];
        let is_early = self.messages[index].sent_at.is_some_and(|at| at < started_at + DELAY_MS);
        let history_since = started_at.saturating_sub(self.retention.ms);
        is_early && filled_since.is_some_and(|since| history_since <= since + DELAY_MS)
    }

    pub(super) fn separation(&self, now: u64) -> Separation {
        let mut cut_off = ProcessSet::EMPTY;
        for (&(daemon, _), at) in &self.last_unreachable_at {
            if now <= at + RECOVERY_MS {
                cut_off.add(self.latest_process(daemon));
            }
        }
        Separation { replaced: self.replaced, cut_off }
    }

    /// The latest time since which enough messages were sent to fill the smallest log.
    pub(super) fn log_filled_since(&self) -> Option<u64> {
        let mut sent: Vec<_> = self.messages.iter().filter(|message| message.sent_at.is_some()).collect();
        sent.sort_by_key(|message| message.sent_at);
        let mut bytes = 0;
        for (later, message) in sent.iter().rev().enumerate() {
            bytes += message.size as u64 + ENTRY_BYTES;
            if later + 1 >= self.retention.messages || bytes >= self.retention.bytes {
                return message.sent_at;
            }
        }
        None
    }

    /// One daemon keeps a publisher's messages in order. So a later one can overtake only if the publisher has moved, or
    /// if a fault holds the message up on its way to a daemon whose full table may have evicted the publisher.
    fn may_be_overtaken(&self, index: MessageIndex, sent_at: u64) -> bool {
        let publisher = self.messages[index].publisher;
        let later = &self.messages[index + 1..];
        let has_successor = later.iter().any(|message| message.publisher == publisher && message.sent_at.is_some());
        let has_full_table = self.tables.daemon_flows.is_some_and(|max_flows| self.flows() > max_flows);
        let may_be_forgotten = has_full_table && self.messages[index].disturbed_since.is_some();
        has_successor && (self.has_moved_since(publisher, sent_at) || may_be_forgotten)
    }

    /// Whether neither holder of a message is among those `heard` of, one has been replaced, and the other is a newcomer
    /// that still runs. To the others, that looks like a restart while a pod is pending. The message is owed once either
    /// has been heard of.
    pub(super) fn is_with_unheard_pair(&self, index: MessageIndex, heard: ProcessSet) -> bool {
        let holders = self.messages[index].holders;
        let has_living_newcomer = holders.intersection(self.living).overlaps(self.added);
        self.gaps == Gaps::Allowed && !holders.overlaps(heard) && holders.overlaps(self.replaced) && has_living_newcomer
    }

    /// Why an application may lack a message without a gap.
    pub(super) fn exemption(&self, index: MessageIndex, heard_by_application: ProcessSet) -> Option<Exemption> {
        let holders = self.messages[index].holders;
        if self.gaps != Gaps::Allowed || holders.overlaps(self.living) {
            return None;
        }
        let unheard = holders.without(self.heard_by_survivors).without(heard_by_application);
        let are_all_unheard = unheard == holders;
        if are_all_unheard {
            return Some(Exemption::BothUnheard);
        }
        let replaced = unheard.intersection(self.replaced);
        let looks_like_late_start = replaced.overlaps(self.added) || replaced.overlaps(self.started_after_drain);
        looks_like_late_start.then_some(Exemption::ReplacedUnheard)
    }
}
