//! What the hub exchanges with the tasks around it.

use std::collections::BTreeSet;
use std::sync::Arc;

use overlay_core::daemon::{ConnectionProblem, CredentialExpiry, NewSession, SessionId};
use overlay_core::objects::{Command, Naming};
use overlay_core::readiness::{ReadinessReport, Shedding};
use overlay_protocol::config::{DaemonConfig, PeerIndex, PeerTable};
use overlay_protocol::frame::Frame;
use overlay_protocol::grant::{Grant, PeerToken, TokenKey};
use overlay_protocol::rejection::Rejection;
use overlay_protocol::report::ObjectStats;
use overlay_protocol::status::Status;
use overlay_shared_state::{CountedBytes, ReadControl};
use overlay_transport::credentials::KeyExchangeGroup;
use prometheus::IntGauge;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

/// Frames for a writer, in the order in which they are sent.
pub type Batch = Vec<Frame>;

/// Sends one batch to a writer. A new channel is made for each batch: a permanent one would allocate
/// room for 32 messages, some 1.3 KiB for every idle session.
pub type BatchSender = oneshot::Sender<Batch>;

/// An event for the hub.
pub enum Input {
    /// A connection is ready. Dropping `writer` without sending closes it.
    Connected {
        /// A number that no earlier session had.
        id: SessionId,
        /// Who is at the other end, and which side dialed.
        session: NewSession,
        /// The key exchange, or `None` on the Unix socket.
        group: Option<KeyExchangeGroup>,
        /// Takes the writer's first batch.
        writer: BatchSender,
        /// Controls the session's reader.
        read_control: Arc<ReadControl>,
    },
    /// A frame was read.
    Frame {
        /// The session.
        id: SessionId,
        /// The frame.
        frame: Frame,
        /// The verified capability token of a START.
        grant: Option<Result<Grant, Rejection>>,
        /// When the frame was complete.
        received: Instant,
        /// The frame's memory, released when this is dropped.
        memory: CountedBytes,
        /// Whether the frame may change how many bytes of uploads the core awaits.
        is_uploading: bool,
    },
    /// A frame was read whose payload could not be decompressed. It has no payload.
    NotDecompressed(SessionId, Frame, Rejection),
    /// The session sent bytes that are not a frame.
    FramingError(SessionId, Status),
    /// The connection is gone, for this reason.
    Disconnected(SessionId, ConnectionProblem),
    /// A configured peer could not be dialed.
    DialFailed(PeerIndex, ConnectionProblem),
    /// There is a new key set.
    Keys {
        /// Its number.
        generation: u64,
        /// The keys whose tokens are trusted.
        token_keys: BTreeSet<TokenKey>,
        /// The token for peers.
        peer_token: PeerToken,
    },
    /// The engine of objects has handled events, or a deadline.
    Objects(Vec<Command>, ObjectStats),
    /// It has found that no daemon has these objects of values.
    LostObjects(Vec<Naming>),
    /// The configuration has changed.
    Config(Box<DaemonConfig>),
    /// The configured peers have changed.
    Peers(Peers),
    /// The drain begins: reject new sessions and writes.
    Drain,
    /// The drain ends: close every session.
    CloseSessions,
}

/// The configured peers. Gauges and channels are indexed like the table.
#[derive(Clone, Default)]
pub struct Peers {
    /// Names, addresses and identities.
    pub table: PeerTable,
    /// The requests in flight of each peer, and at the end those of all other sessions.
    pub inflight: Vec<IntGauge>,
    /// Whether each peer has a session.
    pub connected: Vec<watch::Sender<bool>>,
    /// Asks the dialer of each peer for a session for objects.
    pub wants_transfers: Vec<Arc<Notify>>,
}

/// The readiness of the daemon, as the hub needs it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadinessState {
    /// The conditions, for the status report.
    pub report: ReadinessReport,
    /// Whether to reject writes with 503.
    pub shedding: Shedding,
    /// When the daemon's credentials expire, for the status report.
    pub expiry: CredentialExpiry,
}
