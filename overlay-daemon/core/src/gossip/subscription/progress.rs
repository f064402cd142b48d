//! A resumable subscription gets Progress records. A position can take two kilobytes, so it can't come with every
//! message. This module decides when a subscription must be told what.

use overlay_protocol::counts::Cause;
use overlay_protocol::record::{Progress, Reached};
use overlay_protocol::time::Millis;

use crate::gossip::ledger::DaemonDoubt;
use crate::gossip::message::saturating_u32;

/// While messages flow, a resumable subscription is told its position at this interval. An idle one is told when it
/// pings.
const PROGRESS_MS: u64 = 3_000;

/// What a resumable subscription must be told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Report {
    /// Its position, and its doubt.
    Position,
    /// That it must forget its counts, and its doubt.
    NoCounts,
    /// Only its doubt.
    Doubt,
}

/// What a resumable subscription was last told, and what it is owed.
#[derive(Debug, Default)]
pub(super) struct ProgressReporter {
    told_cause: Option<Cause>,
    /// Whether the last position that it was told had counts.
    told_counts: bool,
    position_told_at: Millis,
    has_events_since_position: bool,
    /// Whether it is to be told its position once it has read the log.
    is_position_due: bool,
    /// Whether it is to be told to forget its counts before it reads the log.
    is_reset_due: bool,
}

impl ProgressReporter {
    /// Whether the subscription was last told that it is current.
    pub(super) fn was_told_current(&self) -> bool {
        self.told_cause.is_none()
    }

    pub(super) fn is_position_due(&self) -> bool {
        self.is_position_due
    }

    /// Notes that the subscription must be told its position once it has read the log.
    pub(super) fn request_position(&mut self) {
        self.is_position_due = true;
    }

    /// Notes that the subscription must be told to forget its counts, because it begins without them.
    pub(super) fn request_reset(&mut self) {
        self.is_reset_due = true;
    }

    /// The subscription was sent a message or a gap.
    pub(super) fn handle_events(&mut self) {
        self.has_events_since_position = true;
    }

    /// Makes the position due if what the subscription was told is stale. `cause` is why it is not current.
    pub(in crate::gossip) fn review(&mut self, cause: Option<Cause>, now: Millis) {
        let is_position_old = self.has_events_since_position && now.since(self.position_told_at) >= PROGRESS_MS;
        let has_changed = self.told_cause != cause || !self.told_counts;
        // An unknown origin is given up by a timer, which is checked only when the subscription is read.
        let awaits_unknown_origin = cause == Some(Cause::UnknownPosition);
        if is_position_old || has_changed || awaits_unknown_origin {
            self.request_position();
        }
    }

    /// Takes what the subscription must be told now. `has_read_log` says whether the end of the log is its position.
    pub(super) fn take_report(&mut self, cause: Option<Cause>, has_read_log: bool) -> Option<Report> {
        let is_reset_due = std::mem::take(&mut self.is_reset_due);
        if has_read_log && self.is_position_due {
            self.is_position_due = false;
            Some(Report::Position)
        } else if is_reset_due {
            Some(Report::NoCounts)
        } else if self.told_cause != cause {
            Some(Report::Doubt)
        } else {
            None
        }
    }

    /// The subscription is sent this progress.
    pub(super) fn handle_told(&mut self, progress: &Progress, now: Millis) {
        self.told_cause = progress.doubt.map(|(cause, _)| cause);
        if progress.reached != Reached::Unchanged {
            self.told_counts = progress.reached != Reached::Uncounted;
            self.position_told_at = now;
            self.has_events_since_position = false;
        }
    }
}

/// The record for a doubt and a position.
pub(super) fn progress_record(doubt: Option<DaemonDoubt>, reached: Reached, now: Millis) -> Progress {
    let doubt = doubt.map(|DaemonDoubt { cause, since }| (cause, saturating_u32(now.since(since))));
    Progress { doubt, reached }
}
