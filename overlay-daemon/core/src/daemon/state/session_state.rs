//! The state of one session: the identity of its other end, its streams and its quotas.
//!
//! An accepted session starts as [`SessionKind::Client`], and changes its kind if the other end proves to be a peer.
//! Each open stream keeps its state in a [`StreamKind`].

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::Bytes;
use overlay_protocol::config::{DaemonConfig, PeerIndex};
use overlay_protocol::control::DaemonHello;
use overlay_protocol::frame::CHUNK_BYTES;
use overlay_protocol::grant::{Principal, Validity};
use overlay_protocol::identity::{Incarnation, SpiffeId, TenantId, Topic};
use overlay_protocol::message::Digest;
use overlay_protocol::record::Chunk;
use overlay_protocol::rejection::Rejection;
use overlay_protocol::session::{Session, State};
use overlay_protocol::time::Millis;
use overlay_protocol::transport::Transport;
use overlay_protocol::values::ClientVersion;

use super::publisher::Publisher;
use super::session_limits::SessionLimits;
use crate::admission::shares::ShareIndex;
use crate::admission::volume::SessionVolume;
use crate::admission::{Quota, Scope};
use crate::daemon::model::events::NewSession;
use crate::daemon::model::request::Request;
use crate::failure_domain::Proximity;
use crate::gossip::{Cursor, LinkId};
use crate::memory::{STREAM_BYTES, TOPIC_BYTES};

/// One session. Its outbox and memory accounting are in [`super::sessions::SessionTable`].
#[derive(Debug)]
pub(in crate::daemon) struct SessionState {
    /// The protocol's state machine, with the open streams.
    pub(in crate::daemon) protocol: Session<StreamKind>,
    pub(in crate::daemon) principal: Principal,
    pub(in crate::daemon) address: Option<SocketAddr>,
    pub(in crate::daemon) published: SessionVolume,
    /// The configured peer that this daemon dialed for gossip. None for an accepted session, and for one that was
    /// dialed for objects. `kind` stays `Client` until the peer has answered HELLO.
    pub(in crate::daemon) dialed: Option<PeerIndex>,
    /// None for the Unix socket.
    pub(in crate::daemon) transport: Option<Transport>,
    /// The key exchange's name in reports.
    pub(in crate::daemon) key_exchange: &'static str,
    pub(in crate::daemon) kind: SessionKind,
    /// The HELLO of a daemon that isn't a configured peer. It is kept because a later peers file may list that daemon.
    pub(in crate::daemon) unknown_daemon: Option<DaemonHello>,
    pub(in crate::daemon) version: ClientVersion,
    /// Requests per second and in flight.
    pub(in crate::daemon) quota: Quota,
    pub(super) share: ShareIndex,
    pub(in crate::daemon) limits: SessionLimits,
    /// Set if the session was not admitted. It stays open only until its HELLO is answered with this rejection.
    pub(in crate::daemon) rejection: Option<Rejection>,
    /// During the drain, the `corr_id`s of the subscriptions that end as soon as they have caught up.
    pub(in crate::daemon) draining_subscriptions: Vec<u64>,
}

/// The role of a session's other end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::daemon) enum SessionKind {
    /// Not a daemon, or not known yet.
    Client,
    /// A configured peer.
    Peer(PeerSession),
    /// A transfer session.
    Transfers,
}

/// The additional state of a session with a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::daemon) struct PeerSession {
    pub(in crate::daemon) identity: SpiffeId,
    pub(in crate::daemon) incarnation: Incarnation,
    pub(in crate::daemon) name: String,
    /// The peer's entry in the peers file. None after that entry was removed or replaced.
    pub(in crate::daemon) index: Option<PeerIndex>,
    /// The gossip engine's id for this session.
    pub(in crate::daemon) link: LinkId,
    /// Whether the peer shares this daemon's Kubernetes node or zone.
    pub(in crate::daemon) proximity: Proximity,
    /// For each tenant, the `corr_id` of the outbound gossip stream that is in use. During a renewal, that is the new
    /// stream.
    pub(in crate::daemon) streams: BTreeMap<TenantId, u64>,
    /// When to retry a renewal that the peer has rejected.
    pub(in crate::daemon) renew_at: Option<Millis>,
    /// The gossip frames that were handed to the writer, and those that have arrived.
    pub(in crate::daemon) sent_bytes: u64,
    pub(in crate::daemon) received_bytes: u64,
}

/// The purpose of a stream, with the state for that purpose.
#[derive(Debug)]
pub(in crate::daemon) enum StreamKind {
    /// A client's messages on one topic.
    Publish {
        topic: Topic,
        /// The period in which the stream's token is valid.
        validity: Validity,
        /// Tracks the numbers of the publisher's messages, and keeps their answers in order.
        publisher: Publisher,
        upload: Upload,
    },
    /// A subscription. The cursor tracks how far it has read the daemon's log of messages.
    Subscribe(Cursor),
    /// A stream for objects. Its state is in [`crate::objects`].
    Objects,
    /// A stream for the key-value store. Its state is in [`crate::values`], and these fields only serve to estimate its
    /// memory.
    Values {
        /// The size of the START's payload.
        request_bytes: usize,
        /// The number of keys and prefixes, if it is a watch.
        watched: usize,
    },
    /// A peer's gossip.
    GossipIn,
    /// This daemon's gossip.
    GossipOut {
        /// The generation of the token with which the stream was opened. The daemon's generation rises whenever its
        /// tokens change, and streams of an older one are renewed.
        token_generation: u64,
        /// The old stream that this one renews, to which the daemon returns if the peer rejects the new token. None for
        /// a first stream, and once the peer has accepted the renewal.
        renews: Option<u64>,
    },
}

impl StreamKind {
    /// Bytes that a stream takes, here and in the table of subscriptions. They count against the daemon's memory
    /// budget.
    pub(in crate::daemon) fn memory(&self) -> u64 {
        let topic_bytes = |text: &str| TOPIC_BYTES + 2 * text.len() as u64;
        let extra_bytes = match self {
            Self::Subscribe(cursor) => {
                let topics: u64 = cursor.topics().iter().map(|filter| topic_bytes(filter.as_str())).sum();
                cursor.memory() + topics
            }
            Self::Publish { topic, .. } => topic_bytes(topic.as_str()),
            // An estimate. A watch keeps its keys and prefixes, each also in an index. A write of an old client keeps
            // about 4 KiB of its answer, which has the version and expiry of each stored entry.
            Self::Values { request_bytes, watched } => (4_096 + 4 * request_bytes + 128 * watched) as u64,
            Self::Objects | Self::GossipIn | Self::GossipOut { .. } => 0,
        };
        STREAM_BYTES + extra_bytes
    }
}

/// The metadata of a message, which a publisher sends ahead of the payload.
#[derive(Clone, Debug)]
pub(in crate::daemon) struct Announcement {
    /// Bit flags. The lowest bit is the flag APP_E2E: the publisher has encrypted the payload end to end.
    pub(in crate::daemon) attributes: u8,
    /// The message's position in its publisher's sequence. 0 stands for the next number.
    pub(in crate::daemon) number: u64,
    pub(in crate::daemon) headers: Bytes,
    pub(in crate::daemon) size: u32,
    pub(in crate::daemon) hash: Digest,
}

/// A large message that a publisher sends in chunks, after its `Announcement`. A stream has one upload at a time.
#[derive(Debug)]
pub(in crate::daemon) enum Upload {
    None,
    Open(OpenUpload),
    /// The message with this hash was rejected, and its remaining chunks are dropped.
    Rejected {
        hash: Digest,
    },
}

/// An admitted upload, with the chunks that have arrived so far.
#[derive(Debug)]
pub(in crate::daemon) struct OpenUpload {
    /// The admitted request, which counts as in flight until the upload ends.
    pub(in crate::daemon) request: Request,
    pub(in crate::daemon) announcement: Announcement,
    /// When the upload began, or its latest chunk arrived. An upload without progress times out.
    pub(in crate::daemon) progress_at: Millis,
    /// A copy of the chunks. Each chunk itself would pin a whole read buffer, which the budget does not count.
    payload: Vec<u8>,
    hasher: Box<blake3::Hasher>,
}

impl OpenUpload {
    pub(in crate::daemon) fn new(request: Request, announcement: Announcement, now: Millis) -> Self {
        let payload = Vec::with_capacity(announcement.size as usize);
        Self { request, announcement, progress_at: now, payload, hasher: Box::default() }
    }

    pub(in crate::daemon) fn received_bytes(&self) -> usize {
        self.payload.len()
    }

    /// Whether a chunk belongs to this message, and has the expected index and length.
    pub(in crate::daemon) fn is_next_chunk(&self, chunk: &Chunk) -> bool {
        let missing_bytes = self.announcement.size as usize - self.received_bytes();
        chunk.hash == self.announcement.hash
            && chunk.index as usize == self.received_bytes() / CHUNK_BYTES
            && chunk.bytes.len() == missing_bytes.min(CHUNK_BYTES)
    }

    pub(in crate::daemon) fn push_chunk(&mut self, bytes: &[u8], now: Millis) {
        self.hasher.update(bytes);
        self.payload.extend_from_slice(bytes);
        self.progress_at = now;
    }

    pub(in crate::daemon) fn is_complete(&self) -> bool {
        self.received_bytes() >= self.announcement.size as usize
    }

    /// Returns None if the chunks don't have the announced hash.
    pub(in crate::daemon) fn take_verified_payload(&mut self) -> Option<Bytes> {
        let payload = std::mem::take(&mut self.payload);
        (self.hasher.finalize() == self.announcement.hash).then(|| payload.into())
    }
}

impl SessionState {
    pub(in crate::daemon) fn new(
        protocol: Session<StreamKind>,
        new: NewSession,
        config: &DaemonConfig,
        now: Millis,
    ) -> Self {
        Self {
            protocol,
            principal: new.principal,
            address: new.address,
            published: SessionVolume::default(),
            dialed: if new.is_for_transfers { None } else { new.dialed_peer },
            transport: new.transport,
            key_exchange: new.key_exchange,
            kind: if new.is_for_transfers { SessionKind::Transfers } else { SessionKind::Client },
            unknown_daemon: None,
            version: ClientVersion::Unnamed,
            quota: Quota::new(
                Scope::session(&config.overlay),
                config.overlay.per_peer_rps,
                config.overlay.per_peer_inflight,
                now,
            ),
            share: ShareIndex::default(),
            limits: SessionLimits::new(now),
            rejection: None,
            draining_subscriptions: Vec::new(),
        }
    }

    /// Whether the other end was neither dialed nor recognized as a peer.
    pub(in crate::daemon) fn is_client(&self) -> bool {
        self.dialed.is_none() && self.kind == SessionKind::Client
    }

    /// Whether this is an established client that waits for nothing, and only keeps its session for later requests.
    ///
    /// The idle timeout of such a session does not count as a rejection. An open publish stream awaits nothing unless a
    /// message is in flight.
    pub(in crate::daemon) fn is_unused_client(&self) -> bool {
        let is_established = self.protocol.state() == State::Active;
        let only_publishes =
            self.protocol.streams().all(|(_, stream)| matches!(stream.kind, StreamKind::Publish { .. }));
        self.is_client() && is_established && only_publishes && self.quota.inflight() == 0
    }

    pub(in crate::daemon) fn peer(&self) -> Option<&PeerSession> {
        match &self.kind {
            SessionKind::Peer(peer) => Some(peer),
            SessionKind::Client | SessionKind::Transfers => None,
        }
    }

    pub(in crate::daemon) fn peer_mut(&mut self) -> Option<&mut PeerSession> {
        match &mut self.kind {
            SessionKind::Peer(peer) => Some(peer),
            SessionKind::Client | SessionKind::Transfers => None,
        }
    }

    /// Whether the other end has an open gossip stream to this daemon for the tenant.
    pub(super) fn has_inbound_gossip(&self, tenant: TenantId) -> bool {
        let mut streams = self.protocol.streams();
        streams.any(|(_, stream)| stream.tenant == tenant && matches!(stream.kind, StreamKind::GossipIn))
    }

    /// The `corr_id` and cursor of each subscription.
    pub(in crate::daemon) fn cursors(&mut self) -> impl Iterator<Item = (u64, &mut Cursor)> {
        self.protocol.streams_mut().filter_map(|(corr_id, stream)| match &mut stream.kind {
            StreamKind::Subscribe(cursor) => Some((corr_id, cursor)),
            _ => None,
        })
    }

    /// The upload of a publish stream. None for other streams.
    pub(in crate::daemon) fn upload_mut(&mut self, corr_id: u64) -> Option<&mut Upload> {
        match &mut self.protocol.stream_mut(corr_id)?.kind {
            StreamKind::Publish { upload, .. } => Some(upload),
            _ => None,
        }
    }
}
