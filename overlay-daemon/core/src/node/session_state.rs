//! What the node knows of one session: who is at the other end, its streams, its quotas.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::events::NewSession;
use super::publisher::Publisher;
use super::request::Request;
use super::session_limits::SessionLimits;
use super::shares::ShareIndex;
use crate::admission::{Quota, Scope};
use crate::config::{DaemonConfig, PeerIndex};
use crate::control::DaemonHello;
use crate::gossip::{Cursor, LinkId};
use crate::grant::{Principal, Validity};
use crate::identity::{Incarnation, SpiffeId, TenantId, Topic};
use crate::memory::{STREAM_BYTES, TOPIC_BYTES};
use crate::message::Digest;
use crate::record::{COMMITS_SINCE, ENVELOPES_SINCE};
use crate::session::{Session, State};
use crate::status::Rejection;
use crate::time::Millis;
use crate::transport::Transport;

/// One session. [`super::sessions::SessionTable`] adds what it has to send and the memory it uses.
#[derive(Debug)]
pub(super) struct SessionState {
    /// The protocol's state machine, with the open streams.
    pub(super) protocol: Session<StreamKind>,
    pub(super) principal: Principal,
    /// The configured peer that was dialed.
    pub(super) dialed: Option<PeerIndex>,
    /// None for the Unix socket.
    pub(super) transport: Option<Transport>,
    /// The key exchange's name in reports.
    pub(super) key_exchange: &'static str,
    pub(super) kind: SessionKind,
    /// The HELLO of a daemon that isn't a configured peer, and may become one.
    pub(super) unknown_daemon: Option<DaemonHello>,
    /// What a client publishes and receives. None until HELLO or its first token says it.
    pub(super) records: Option<ClientRecords>,
    /// Requests per second and in flight.
    pub(super) quota: Quota,
    /// Its application's share of the daemon's quota.
    pub(super) share: ShareIndex,
    pub(super) limits: SessionLimits,
    /// The session was not admitted: it is only kept open until its HELLO is answered with this.
    pub(super) rejection: Option<Rejection>,
    /// Subscriptions that end once nothing of them is queued.
    pub(super) ending: Vec<u64>,
}

/// The version of the records that a client publishes and receives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ClientRecords {
    /// Its events name this OverlayNode.
    Version1(SpiffeId),
    /// It differs only in what it is told about values.
    BeforeCommits,
    Current,
}

impl ClientRecords {
    /// `identity` is that of this daemon.
    pub(super) fn new(version: u16, identity: &SpiffeId) -> Self {
        match version {
            COMMITS_SINCE.. => Self::Current,
            ENVELOPES_SINCE.. => Self::BeforeCommits,
            _ => Self::Version1(identity.without_pod()),
        }
    }
}

/// What HELLO says about the other end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SessionKind {
    /// Not a daemon, or not known yet.
    Client,
    /// A configured peer.
    Peer(PeerSession),
    /// A second session with a configured peer, for objects.
    Transfers,
}

/// A peer's side of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PeerSession {
    pub(super) identity: SpiffeId,
    pub(super) incarnation: Incarnation,
    pub(super) name: String,
    /// None if it only shares its identity with a configured peer.
    pub(super) index: Option<PeerIndex>,
    pub(super) link: LinkId,
    /// The version of its gossip records.
    pub(super) records: u16,
    /// Whether it runs on this daemon's own node.
    pub(super) shares_node: bool,
    /// This daemon's gossip streams to it that were accepted, by tenant.
    pub(super) streams: BTreeMap<TenantId, u64>,
    /// When to renew a stream again whose renewal was rejected.
    pub(super) renew_at: Option<Millis>,
}

/// What a stream is for.
#[derive(Debug)]
pub(super) enum StreamKind {
    Publish {
        topic: Topic,
        /// When its token is valid.
        validity: Validity,
        publisher: Publisher,
        upload: Upload,
    },
    Subscribe(Cursor),
    /// Anything that [`crate::transfer`] handles.
    Objects,
    /// Anything that [`crate::values`] handles.
    Values {
        request_bytes: usize,
        /// The number of keys and prefixes, if it is a watch.
        watched: usize,
    },
    /// A peer's gossip.
    GossipIn,
    /// This daemon's gossip.
    GossipOut {
        /// Which of this daemon's tokens it was opened with.
        token_generation: u64,
        /// The old stream that this one renews. None once the peer has accepted the renewal.
        renews: Option<u64>,
    },
}

impl StreamKind {
    /// Bytes that a stream takes, here and in the table of subscriptions.
    pub(super) fn memory(&self) -> u64 {
        let topic_bytes = |text: &str| TOPIC_BYTES + 2 * text.len() as u64;
        STREAM_BYTES
            + match self {
                Self::Subscribe(subscription) => {
                    subscription.memory() + subscription.topics().iter().map(|it| topic_bytes(it.as_str())).sum::<u64>()
                }
                Self::Publish { topic, .. } => topic_bytes(topic.as_str()),
                // A watcher keeps its filters, and a writer some stamps. Each filter of a watch is also in an index.
                Self::Values { request_bytes, watched } => (4_096 + 4 * request_bytes + 128 * watched) as u64,
                Self::Objects | Self::GossipIn | Self::GossipOut { .. } => 0,
            }
    }
}

/// What a publisher says of a message before its payload.
#[derive(Debug)]
pub(super) struct Announcement {
    pub(super) attributes: u8,
    pub(super) number: u64,
    pub(super) headers: Bytes,
    pub(super) size: u32,
    pub(super) hash: Digest,
}

/// A message that a publisher sends in chunks.
#[derive(Debug)]
pub(super) enum Upload {
    None,
    Open {
        request: Request,
        announcement: Announcement,
        chunks: Vec<Bytes>,
        received: usize,
        hasher: Box<blake3::Hasher>,
        /// When its last chunk came.
        progress_at: Millis,
    },
    /// The rest of its chunks is dropped.
    Rejected {
        hash: Digest,
    },
}

impl SessionState {
    pub(super) fn new(protocol: Session<StreamKind>, new: NewSession, config: &DaemonConfig, now: Millis) -> Self {
        Self {
            protocol,
            principal: new.principal,
            dialed: new.dialed_peer.filter(|_| !new.is_for_transfers),
            transport: new.transport,
            key_exchange: new.key_exchange,
            kind: if new.is_for_transfers { SessionKind::Transfers } else { SessionKind::Client },
            unknown_daemon: None,
            records: None,
            quota: Quota::new(
                Scope::session(&config.overlay),
                config.overlay.per_peer_rps,
                config.overlay.per_peer_inflight,
                now,
            ),
            share: ShareIndex::default(),
            limits: SessionLimits::new(now),
            rejection: None,
            ending: Vec::new(),
        }
    }

    /// This OverlayNode, if the client speaks version 1 of the records.
    pub(super) fn version1(&self) -> Option<&SpiffeId> {
        match &self.records {
            Some(ClientRecords::Version1(node)) => Some(node),
            Some(ClientRecords::BeforeCommits | ClientRecords::Current) | None => None,
        }
    }

    /// Whether it is neither a peer's session nor may become one.
    pub(super) fn is_client(&self) -> bool {
        self.dialed.is_none() && self.kind == SessionKind::Client
    }

    /// Whether it is a client that has said HELLO, and only keeps its session for a later request.
    pub(super) fn is_unused_client(&self) -> bool {
        let is_established = self.protocol.state() == State::Active;
        let only_publishes =
            self.protocol.streams().all(|(_, stream)| matches!(stream.kind, StreamKind::Publish { .. }));
        self.is_client() && is_established && only_publishes && self.quota.inflight() == 0
    }

    pub(super) fn peer(&self) -> Option<&PeerSession> {
        match &self.kind {
            SessionKind::Peer(peer) => Some(peer),
            SessionKind::Client | SessionKind::Transfers => None,
        }
    }

    pub(super) fn peer_mut(&mut self) -> Option<&mut PeerSession> {
        match &mut self.kind {
            SessionKind::Peer(peer) => Some(peer),
            SessionKind::Client | SessionKind::Transfers => None,
        }
    }

    /// Its subscriptions, each with its stream.
    pub(super) fn cursors(&mut self) -> impl Iterator<Item = (u64, &mut Cursor)> {
        self.protocol.streams_mut().filter_map(|(corr_id, stream)| match &mut stream.kind {
            StreamKind::Subscribe(cursor) => Some((corr_id, cursor)),
            _ => None,
        })
    }

    /// The stream's upload, if it is a publisher's.
    pub(super) fn upload_mut(&mut self, corr_id: u64) -> Option<&mut Upload> {
        match &mut self.protocol.stream_mut(corr_id)?.kind {
            StreamKind::Publish { upload, .. } => Some(upload),
            _ => None,
        }
    }
}
