//! A daemon starts with an empty log, but subscriptions that resume there need the messages from before its start. So
//! it first fetches them from its peers. This module decides when that is over.

use overlay_protocol::time::Millis;

use super::ended::SPREAD_MS;
use super::lag::LagTracker;
use super::origin_table::OriginTable;
use super::peer_snapshot::PeerSnapshot;
use super::sequence::Sequence;

/// How long the start may take, counted from the first connection to a peer.
const MAX_START_MS: u64 = 30_000;
/// How long the first peer gets to pass on what its own peers know, however long this daemon was alone before.
pub(super) const FIRST_PEER_MS: u64 = 1_000;

/// The state of a daemon that still fetches the messages from before its start.
#[derive(Debug)]
pub(super) struct Startup {
    started_at: Millis,
    /// When a peer first answered.
    connected_at: Option<Millis>,
    lag: LagTracker,
}

impl Startup {
    pub(super) fn new(now: Millis) -> Self {
        Self { started_at: now, connected_at: None, lag: LagTracker::default() }
    }

    /// Returns whether the start is over: the daemon has caught up, has no peers, or has run out of time.
    pub(super) fn review(&mut self, table: &OriginTable, snapshot: &PeerSnapshot, now: Millis) -> bool {
        if snapshot.is_connected && self.connected_at.is_none() {
            self.connected_at = Some(now);
        }
        let is_overdue = self.connected_at.is_some_and(|at| now.since(at) >= MAX_START_MS);
        if snapshot.peers.is_empty() || is_overdue {
            return true;
        }
        if !self.knows_what_exists(table, snapshot, now) {
            self.lag = LagTracker::default();
            return false;
        }
        // It is enough to have the messages. Some of them are held back until the start is over.
        self.lag.update_from(&table.sequences, snapshot, Sequence::have, now)
    }

    /// Whether the counts that this daemon has heard of show all that there is to fetch.
    fn knows_what_exists(&self, table: &OriginTable, snapshot: &PeerSnapshot, now: Millis) -> bool {
        // The first peer may have just started too, and know as little. So the daemon waits a while for the others.
        let reachability = table.membership.reachability();
        let sees_whole_mesh = !reachability.is_split && !reachability.has_unknown_daemon;
        let connected_ms = self.connected_at.map_or(0, |at| now.since(at));
        let has_waited = now.since(self.started_at) >= SPREAD_MS && connected_ms >= FIRST_PEER_MS;
        snapshot.has_live_peer() && (sees_whole_mesh || has_waited)
    }

    /// Whether the daemon is not ready yet. One that finds no peer at all becomes ready after [`SPREAD_MS`].
    pub(super) fn delays_readiness(&self, now: Millis) -> bool {
        self.connected_at.is_some() || now.since(self.started_at) < SPREAD_MS
    }
}
