//! Applications must be told when they may lack messages. A daemon is *current* if no accepted message can be hidden
//! from it, and if it has logged what it had heard of a moment ago. Otherwise it is in *doubt*, and this module finds
//! the cause. The first line that applies decides:
//!
//! | The daemon | Cause |
//! | --- | --- |
//! | is not ready yet | `Starting` |
//! | has no synced peer, while it is starting or the mesh is split | `Isolated` |
//! | can't reach two peers of each other, and no gap stands for what they may have accepted | `Partition` |
//! | does not keep up, or lacks an overdue message | `Behind` |

use overlay_protocol::counts::Cause;
use overlay_protocol::record::Series;
use overlay_protocol::time::{Millis, TICK_MS};

use super::deadlines::Deadlines;
use super::ended::CUT_DETECTION_MS;
use super::lag::LagTracker;
use super::origin_table::OriginTable;
use super::peer_snapshot::PeerSnapshot;
use super::reachability::Reachability;
use super::sequence::Sequence;
use super::startup::FIRST_PEER_MS;

/// Each tick brings a review, so only a daemon that was frozen has none for this long.
const FROZEN_MS: u64 = 2 * TICK_MS;

/// Why a daemon, or one of the subscriptions that it serves, is not current.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DaemonDoubt {
    /// The present cause.
    pub cause: Cause,
    /// When it stopped being current, perhaps for another cause.
    pub since: Millis,
}

/// How far a daemon is with its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StartPhase {
    NotReady,
    /// It has found no peer, and so still lacks the messages from before its start.
    ReadyWithoutPeers,
    Over,
}

/// Whether a daemon is current.
#[derive(Debug)]
pub(super) struct Currency {
    doubt: Option<DaemonDoubt>,
    /// When the last doubt ended. It has no meaning while the daemon is in doubt.
    current_since: Millis,
    reviewed_at: Millis,
    lag: LagTracker,
    /// When the daemon was last in doubt because it was isolated, or because the mesh was split.
    cut_at: Option<Millis>,
    /// Until when it was last isolated.
    isolated_until: Option<Millis>,
}

impl Currency {
    pub(super) fn new(now: Millis) -> Self {
        Self {
            doubt: Some(DaemonDoubt { cause: Cause::Starting, since: now }),
            current_since: now,
            reviewed_at: now,
            lag: LagTracker::default(),
            cut_at: None,
            isolated_until: None,
        }
    }

    pub(super) fn doubt(&self) -> Option<DaemonDoubt> {
        self.doubt
    }

    /// The doubt that subscriptions are told. A daemon that thaws may answer a ping before its timers have shown that it
    /// is cut off, so its last review counts only for a while.
    pub(super) fn doubt_at(&self, now: Millis) -> Option<DaemonDoubt> {
        let was_frozen = now.since(self.reviewed_at) > FROZEN_MS;
        let unreviewed = was_frozen.then_some(DaemonDoubt { cause: Cause::Behind, since: self.reviewed_at });
        self.doubt.or(unreviewed)
    }

    /// Since when the daemon has been current. None if it is not.
    pub(super) fn current_since(&self) -> Option<Millis> {
        self.doubt.is_none().then_some(self.current_since)
    }

    pub(super) fn cut_at(&self) -> Option<Millis> {
        self.cut_at
    }

    /// Whether the daemon is isolated, or has only just met a part of the mesh, which may know as little.
    pub(super) fn may_lack_retirements(&self, now: Millis) -> bool {
        match self.doubt.map(|doubt| doubt.cause) {
            Some(Cause::Isolated) => true,
            Some(Cause::Partition) => self.isolated_until.is_some_and(|at| now.since(at) < FIRST_PEER_MS),
            _ => false,
        }
    }

    /// What this daemon knew up to the returned time has reached every daemon that does not know itself to be cut off.
    /// None unless this daemon has been current for long enough to say so.
    pub(super) fn known_everywhere_until(&self, now: Millis) -> Option<Millis> {
        let current_ms = now.since(self.current_since()?);
        (current_ms >= CUT_DETECTION_MS).then(|| now.before(CUT_DETECTION_MS))
    }

    /// Decides whether the daemon is current. Returns whether anything has changed that subscriptions must be told.
    pub(super) fn review(
        &mut self,
        table: &OriginTable,
        snapshot: &PeerSnapshot,
        deadlines: &Deadlines,
        phase: StartPhase,
        now: Millis,
    ) -> bool {
        let doubt_before = self.doubt_at(now);
        self.reviewed_at = now;
        let reachability = table.membership.reachability();

        let mut cause = cause_of_hidden_messages(reachability, snapshot, phase);
        if cause.is_some() {
            // The lag is measured anew. When this cause ends, the daemon is behind until it has all that it has heard
            // of by then.
            self.lag = LagTracker::default();
        } else {
            let keeps_up = self.lag.update_from(&table.sequences, snapshot, Sequence::logged, now);
            let lacks_overdue = deadlines.overdue().any(|serial| table.lacks(Series::Messages, serial));
            if !keeps_up || lacks_overdue {
                cause = Some(Cause::Behind);
            }
        }
        self.set_cause(cause, now);
        // A daemon that is starting reports only that, even if it is in a partition too.
        let may_be_in_partition = matches!(cause, Some(Cause::Starting | Cause::Partition));
        // A gap that is due is no cut. It comes with a retirement, which waits for the messages that a cut holds back.
        if cause == Some(Cause::Isolated) || (may_be_in_partition && reachability.is_split) {
            self.cut_at = Some(now);
        }

        self.doubt != doubt_before
    }

    fn set_cause(&mut self, cause: Option<Cause>, now: Millis) {
        if self.doubt.is_some() {
            self.current_since = now;
        }
        if self.doubt.is_some_and(|doubt| doubt.cause == Cause::Isolated) {
            self.isolated_until = Some(now);
        }
        let Some(cause) = cause else {
            self.doubt = None;
            return;
        };
        let since = self.doubt.map_or(now, |before| before.since);
        self.doubt = Some(DaemonDoubt { cause, since });
    }
}

/// Why there may be messages that the daemon has not heard of: the first three lines of the table above.
fn cause_of_hidden_messages(reachability: &Reachability, snapshot: &PeerSnapshot, phase: StartPhase) -> Option<Cause> {
    // Until a peer has announced its whole table, this daemon may lack retirements on which the positions of
    // subscriptions rely.
    let is_connected = snapshot.is_connected && snapshot.has_live_peer();
    let needs_peer = phase == StartPhase::ReadyWithoutPeers || reachability.is_split;
    if phase == StartPhase::NotReady {
        Some(Cause::Starting)
    } else if needs_peer && !is_connected {
        Some(Cause::Isolated)
    } else if reachability.may_hide_messages() {
        Some(Cause::Partition)
    } else {
        None
    }
}
