//! A mesh that reported gaps at random would keep its promise, and make every application reload for nothing. So each gap
//! needs a cause that the manual names, on the gap's own topic.
//!
//! A cause counts until the application has been current in a settled mesh. Everything is reported by then.

use super::excuses::Loss;
use super::ground_truth::{DELAY_MS, GroundTruth, MessageIndex};
use super::process_set::ProcessSet;

/// What an application knows about a gap that it gets.
pub(super) struct Circumstances<'a> {
    /// Whether a topic is one of the application's that the gap concerns.
    pub(super) concerns: &'a dyn Fn(&str) -> bool,
    /// Whether the gap may be one for any topic. Such a gap is narrowed to the topic of an application that has only one.
    pub(super) may_be_for_all: bool,
    pub(super) at: u64,
    /// When the application was last current in a settled mesh.
    pub(super) since: u64,
    /// Whether it has had a gap for any topic since then.
    pub(super) follows_gap_for_all: bool,
    /// Whether it lacks a message that the gap concerns, and that has a [`Loss`](super::excuses::Loss).
    pub(super) lacks_lost_message: bool,
    /// Whether it has had a message that the gap concerns, and that had overtaken another.
    pub(super) has_had_overtaker: bool,
}

/// Why an application may get a gap.
#[derive(Clone, Copy, Debug)]
pub(super) enum GapCause {
    /// It lacks a message that the mesh may be unable to deliver.
    Lost,
    /// A publisher has given up a message, which may arrive after its next one.
    GivenUp,
    /// A publisher has moved across a cut. Its messages may come too late, or a second time.
    Moved,
    /// A daemon has thawed with a message in its socket that the mesh may have forgotten.
    Thawed,
    /// A publisher has repeated a message so late that the mesh may have forgotten it.
    Repeated,
    /// Its position did not cover a message that it has had. That may come again after later ones, or be evicted.
    Overtaker,
    /// A daemon has ended while another was missing or pending, so nobody can tell what the two have accepted.
    UnheardEnd,
    /// Its position has lost such daemons with a gap. If a survivor returns, it may report what it has evicted of them.
    Survivor,
    /// Its positions are cut short.
    TooManyOrigins,
}

impl GroundTruth {
    pub(super) fn gap_cause(&self, gap: &Circumstances) -> Option<GapCause> {
        let has_given_up = self.given_up_at.iter().any(|(topic, at)| (gap.concerns)(topic) && *at >= gap.since);
        let mut moves = self.moves.iter().filter(|moved| (gap.concerns)(moved.topic) && moved.at >= gap.since);
        let has_moved = moves.any(|moved| self.crosses_cut(moved));
        let crashes = self.crashes.iter().filter(|at| **at >= gap.since).count();
        let has_ended = self.ended_at.is_some_and(|at| at >= gap.since);
        let was_troubled = self.troubled_at.is_some_and(|at| at >= gap.since);
        let has_crashed_beside_absence = crashes >= 1 && self.two_away_at.is_some_and(|at| at >= gap.since);
        let has_unheard_end = crashes >= 2 || has_crashed_beside_absence || (has_ended && was_troubled);
        let causes = [
            (gap.lacks_lost_message, GapCause::Lost),
            (has_given_up, GapCause::GivenUp),
            (has_moved, GapCause::Moved),
            (self.may_have_thawed_with_old_message(gap), GapCause::Thawed),
            (self.has_repeated_old_message(gap), GapCause::Repeated),
            (gap.has_had_overtaker, GapCause::Overtaker),
            (gap.may_be_for_all && has_unheard_end, GapCause::UnheardEnd),
            (gap.follows_gap_for_all && has_unheard_end, GapCause::Survivor),
            (self.has_too_many_origins(), GapCause::TooManyOrigins),
        ];
        causes.into_iter().find(|(applies, _)| *applies).map(|(_, cause)| cause)
    }

    fn may_have_thawed_with_old_message(&self, gap: &Circumstances) -> bool {
        let filled_since = self.log_filled_since();
        let may_have_waited = |sent_at: u64| {
            let mut freezes = self.freezes.iter().filter(|freeze| freeze.end >= gap.since);
            freezes.any(|freeze| freeze.start <= sent_at + DELAY_MS && sent_at <= freeze.end)
        };
        self.messages.iter().enumerate().any(|(index, message)| {
            let has_waited = (gap.concerns)(message.topic) && message.sent_at.is_some_and(may_have_waited);
            has_waited && self.is_gone(index, filled_since, gap.at)
        })
    }

    fn has_repeated_old_message(&self, gap: &Circumstances) -> bool {
        let filled_since = self.log_filled_since();
        self.messages.iter().enumerate().any(|(index, message)| {
            let is_late = |at: u64| at >= gap.since && self.is_gone(index, filled_since, gap.at.min(at + DELAY_MS));
            (gap.concerns)(message.topic) && message.repeated_at.is_some_and(is_late)
        })
    }

    /// Whether a log may have evicted a message by a certain time.
    fn is_gone(&self, index: MessageIndex, filled_since: Option<u64>, by: u64) -> bool {
        matches!(self.loss(index, filled_since, ProcessSet::ALL, by), Some(Loss::Expired | Loss::Evicted))
    }
}
