//! The object engine's view of its peers, and its queue of commands for the `Daemon`.
//!
//! The `Daemon` owns all sessions, so the engine can neither see nor write to a connection. To send a record, the engine
//! queues a [`Command`] here.
//!
//! An open stream is not enough to rely on a peer. For example, let one of a daemon's two peers drain before a restart.
//! A copy of an object at that peer would soon be gone. So the peer announces that it is *leaving*, and only *staying*
//! peers count when the engine asks which peers it can reach.
//!
//! An *only copy* is an object that may be lost if its daemon stops now. A draining daemon reports the number of its
//! only copies to its peers, which outlive the daemon and can report the loss.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use overlay_protocol::config::MAX_PEERS;
use overlay_protocol::identity::{Incarnation, TenantId};
use overlay_protocol::object::ObjectRecord;
use overlay_protocol::time::Millis;

use crate::failure_domain::{Exclusions, Proximity};
use crate::objects::model::events::{Command, Peers, StreamId};
use crate::objects::model::key::ObjectKey;

/// How many banned daemons are remembered. Beyond this, the oldest ban is evicted.
const MAX_BANNED: usize = 4 * MAX_PEERS;
/// For how long other pieces excuse a piece that has not come. That leaves time to ask another peer before a transfer is
/// given up.
pub(in crate::objects) const MAX_QUEUED_MS: u64 = 15_000;

/// The peer at the other end of a peer stream.
#[derive(Clone, Copy, Debug)]
pub(in crate::objects) struct PeerStream {
    pub(in crate::objects) tenant: TenantId,
    /// The peer's process.
    pub(in crate::objects) daemon: Incarnation,
    /// Whether the peer shares this daemon's Kubernetes node or zone.
    pub(in crate::objects) proximity: Proximity,
    pub(in crate::objects) drain: DrainReports,
    /// When a piece last arrived in the stream's session.
    pub(in crate::objects) piece_at: Millis,
}

/// The reports about draining that have crossed a peer stream, in both directions.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::objects) struct DrainReports {
    /// The peer accepts no new work, because it drains or has banned this daemon. A ban is announced like a drain, so
    /// that the banned daemon stops relying on the peer's copies.
    is_leaving: bool,
    /// The number of only copies in the peer's last report. If the peer stream closes, these objects may be lost.
    pub(in crate::objects) peer_only_copies: u32,
    /// The number of only copies in this daemon's last report to the peer.
    sent_only_copies: u32,
}

impl PeerStream {
    /// Whether the peer has announced that it accepts no new work.
    pub(in crate::objects) fn is_leaving(&self) -> bool {
        self.drain.is_leaving
    }
}

/// The open peer streams of all tenants, and the commands that wait for the `Daemon`.
#[derive(Debug, Default)]
pub(in crate::objects) struct PeerStreams {
    /// What the `Daemon` says about the configured peers.
    configured: Peers,
    by_stream: BTreeMap<StreamId, PeerStream>,
    /// The daemons that have sent a piece of an object with a wrong hash, newest first.
    banned: VecDeque<Incarnation>,
    commands: Vec<Command>,
}

impl PeerStreams {
    pub(in crate::objects) fn new(peers: Peers) -> Self {
        Self { configured: peers, ..Self::default() }
    }

    /// Stores the `Daemon`'s latest description of the configured peers. Open peer streams are not affected.
    pub(in crate::objects) fn set_peers(&mut self, peers: Peers) {
        self.configured = peers;
    }

    pub(in crate::objects) fn may_be_partitioned(&self) -> bool {
        self.configured.may_be_partitioned
    }

    /// Whether any peer is configured, connected or not. If so, a new object is accepted only once a peer has it too.
    pub(in crate::objects) fn has_peers(&self) -> bool {
        self.configured.count > 0
    }

    /// Where the second copy of a new object must not be.
    pub(in crate::objects) fn exclusions(&self) -> Exclusions {
        self.configured.exclusions
    }

    /// A tenant's streams to the peers that are not leaving.
    pub(in crate::objects) fn staying(&self, tenant: TenantId) -> Vec<StreamId> {
        self.matching(|stream| stream.tenant == tenant && !stream.is_leaving())
    }

    /// Whether peers are configured, but every peer is disconnected or leaving. A search for an object at other daemons
    /// would then find nothing.
    pub(in crate::objects) fn is_cut_off(&self, tenant: TenantId) -> bool {
        self.has_peers() && self.staying(tenant).is_empty()
    }

    /// Whether a tenant has at least as many streams to staying peers as there are configured peers.
    ///
    /// Only then can asking all daemons prove that an object does not exist: a missing peer might have it.
    pub(in crate::objects) fn reaches_all_peers(&self, tenant: TenantId) -> bool {
        self.staying(tenant).len() >= self.configured.count
    }

    /// Whether a tenant's peer streams lead to exactly the configured peers, and every peer stays and answers bulk
    /// censuses.
    ///
    /// A bulk census can show a loss only if the peer streams are settled.
    ///
    /// This check is stricter than [`Self::reaches_all_peers`], where the open stream of a former peer can hide that a
    /// configured peer is missing.
    pub(in crate::objects) fn are_settled(&self, tenant: TenantId) -> bool {
        let tenant_streams = || self.by_stream.values().filter(|stream| stream.tenant == tenant);
        let daemons: BTreeSet<Incarnation> = tenant_streams().map(|stream| stream.daemon).collect();
        // With the peers A and B configured, streams to A and to the former peer C have the right count too. Only the
        // `Daemon` knows that B has no session, and says so in `is_any_missing`.
        let matches_configuration = !self.configured.is_any_missing && daemons.len() == self.configured.count;
        matches_configuration && tenant_streams().all(|stream| !stream.is_leaving())
    }

    /// Adds a peer stream, unless its daemon is banned. Returns false if the daemon is banned or the stream is known
    /// already. The engine then tells the peer that this daemon is leaving, so that the peer does not rely on the
    /// stream.
    pub(in crate::objects) fn insert(&mut self, id: StreamId, stream: PeerStream) -> bool {
        if self.banned.contains(&stream.daemon) {
            return false;
        }
        let replaced = self.by_stream.insert(id, stream);
        replaced.is_none()
    }

    pub(in crate::objects) fn remove(&mut self, id: StreamId) -> Option<PeerStream> {
        self.by_stream.remove(&id)
    }

    /// None if the stream is not a peer stream.
    pub(in crate::objects) fn get(&self, id: StreamId) -> Option<PeerStream> {
        self.by_stream.get(&id).copied()
    }

    pub(in crate::objects) fn matching(&self, matches: impl Fn(&PeerStream) -> bool) -> Vec<StreamId> {
        self.by_stream.iter().filter(|(_, stream)| matches(stream)).map(|(id, _)| *id).collect()
    }

    /// Records the arrival of a piece. All streams of its session share one connection.
    pub(in crate::objects) fn handle_piece(&mut self, id: StreamId, now: Millis) {
        for (other, stream) in &mut self.by_stream {
            if other.session == id.session {
                stream.piece_at = now;
            }
        }
    }

    /// For how long a request has waited without progress. Pieces queue on a thin link, so any piece of any object
    /// counts as progress, until the request is [`MAX_QUEUED_MS`] old.
    pub(in crate::objects) fn stalled_ms(&self, id: StreamId, requested_at: Millis, now: Millis) -> u64 {
        let age_ms = now.since(requested_at);
        match self.by_stream.get(&id) {
            Some(stream) if age_ms < MAX_QUEUED_MS => age_ms.min(now.since(stream.piece_at)),
            _ => age_ms,
        }
    }

    /// Records a peer's announcement that it is leaving.
    pub(in crate::objects) fn set_leaving(&mut self, id: StreamId) {
        if let Some(stream) = self.by_stream.get_mut(&id) {
            stream.drain.is_leaving = true;
        }
    }

    /// Records a peer's report of how many only copies it has.
    pub(in crate::objects) fn set_peer_only_copies(&mut self, id: StreamId, count: u32) {
        if let Some(stream) = self.by_stream.get_mut(&id) {
            stream.drain.peer_only_copies = count;
        }
    }

    /// Sends each peer the number of this daemon's only copies in the stream's tenant, if the number has changed.
    pub(in crate::objects) fn report_only_copies(&mut self, only_copies: &[ObjectKey]) {
        for (id, stream) in &mut self.by_stream {
            let count = only_copies.iter().filter(|key| key.tenant == stream.tenant).count();
            let count = u32::try_from(count).unwrap_or(u32::MAX);
            if stream.drain.sent_only_copies != count {
                stream.drain.sent_only_copies = count;
                self.commands.push(Command::Send(*id, ObjectRecord::OnlyCopies(count).encode()));
            }
        }
    }

    /// Refuses new peer streams to a daemon that has sent a piece with a wrong hash, until that daemon restarts. The
    /// caller removes the existing ones.
    pub(in crate::objects) fn ban(&mut self, daemon: Incarnation) {
        self.banned.push_front(daemon);
        self.banned.truncate(MAX_BANNED);
    }

    /// Sends a record to a peer or a client. Clients get the encoding without a lease, and see the lease as part
    /// of the object's ordinary lifetime.
    pub(in crate::objects) fn send(&mut self, id: StreamId, record: &ObjectRecord) {
        let payload = if self.get(id).is_some() { record.encode() } else { record.encode_without_lease() };
        self.commands.push(Command::Send(id, payload));
    }

    /// Sends a record to all peers of a tenant.
    pub(in crate::objects) fn broadcast(&mut self, tenant: TenantId, record: &ObjectRecord) {
        self.broadcast_except(tenant, None, record);
    }

    /// Sends a record on all peer streams of a tenant but `except`, on which a forwarded record has arrived.
    pub(in crate::objects) fn broadcast_except(
        &mut self,
        tenant: TenantId,
        except: Option<StreamId>,
        record: &ObjectRecord,
    ) {
        for id in self.matching(|stream| stream.tenant == tenant) {
            if Some(id) != except {
                self.send(id, record);
            }
        }
    }

    /// Queues a command for the `Daemon`.
    pub(in crate::objects) fn push(&mut self, command: Command) {
        self.commands.push(command);
    }

    /// Empties the queue of commands, and returns them in order.
    pub(in crate::objects) fn take_commands(&mut self) -> Vec<Command> {
        std::mem::take(&mut self.commands)
    }
}
