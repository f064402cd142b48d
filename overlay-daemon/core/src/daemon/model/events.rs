//! The inputs and outputs of the `Daemon`.

use std::net::SocketAddr;
use std::time::Duration;

use overlay_protocol::config::PeerIndex;
use overlay_protocol::counts::Cause;
use overlay_protocol::grant::Principal;
use overlay_protocol::identity::Incarnation;
use overlay_protocol::status::Reason;
use overlay_protocol::time::{Millis, Time};
use overlay_protocol::transport::Transport;

use super::peer_problem::PeerProblem;
use crate::gossip::Bottleneck;
use crate::memory::QUIC_BYTES;
use crate::route::Route;

/// Identifies a session. Numbers are never used again by the same process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SessionId(pub u64);

/// A connection that has authenticated its other end.
#[derive(Clone, Debug)]
pub struct NewSession {
    /// Who is at the other end: the SPIFFE id of a certificate, or a local process.
    pub principal: Principal,
    /// Where an accepted connection comes from. None for a dialed one, and for the Unix socket.
    pub address: Option<SocketAddr>,
    /// The configured peer that was dialed, if this daemon dialed.
    pub dialed_peer: Option<PeerIndex>,
    /// Whether the connection was dialed in response to [`Output::DialTransfers`].
    pub is_for_transfers: bool,
    /// None for the Unix socket.
    pub transport: Option<Transport>,
    /// The TLS key exchange, as status and metrics name it: `hybrid` (post-quantum), `classical` or `none`.
    pub key_exchange: &'static str,
    /// The deadline for the answer to HELLO. The timeout starts with the connection, so it includes the TLS handshake.
    pub handshake_deadline: Millis,
}

impl NewSession {
    /// A connection of a local client through the Unix socket.
    #[must_use]
    pub const fn local(handshake_deadline: Millis) -> Self {
        Self {
            principal: Principal::Local,
            address: None,
            dialed_peer: None,
            is_for_transfers: false,
            transport: None,
            key_exchange: "none",
            handshake_deadline,
        }
    }

    /// Bytes that the transport buffers in this process. QUIC's windows count, but TCP's buffers are in the kernel.
    /// The `Daemon` charges these bytes to its memory budget.
    pub(in crate::daemon) fn transport_bytes(&self) -> u64 {
        match self.transport {
            Some(Transport::Quic) => QUIC_BYTES,
            Some(Transport::Tcp | Transport::Tor) | None => 0,
        }
    }
}

/// When a frame has arrived.
#[derive(Clone, Copy, Debug)]
pub struct Arrival {
    /// When the `Daemon` gets the frame.
    pub time: Time,
    /// When the shell read the frame from the socket, since a fixed moment of the shell's choice. Latencies need more
    /// precision than [`Time`] has. The `Daemon` only hands this back in [`Output::RequestEnded`].
    pub received_at: Duration,
}

impl From<Time> for Arrival {
    fn from(time: Time) -> Self {
        Self { time, received_at: Duration::from_millis(time.now.0) }
    }
}

/// Counters of the frames on gossip streams, which carry messages and values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GossipFrames {
    /// Frames that were queued for peers.
    pub sent: u64,
    /// Frames that were received from peers.
    pub received: u64,
}

/// Something that the shell must do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Close a connection, after its writer task has sent the frames that it has taken already.
    Close(SessionId),
    /// Tell the dialer of a configured peer whether that peer has a session.
    PeerStatus {
        /// The peer.
        peer: PeerIndex,
        /// Whether the peer has a session.
        connected: bool,
    },
    /// Dial a second session with a peer, for objects, unless such a dial is in progress.
    /// On the first session, messages would queue behind large objects.
    DialTransfers(PeerIndex),
    /// Log that messages can be exchanged with a peer again, or for the first time.
    PeerReady(PeerIndex),
    /// Log a problem with a peer.
    PeerProblem {
        /// The peer.
        peer: PeerIndex,
        /// What is wrong.
        problem: PeerProblem,
    },
    /// Log that another daemon tries to gossip with this daemon, but is not in the peers file.
    UnlistedDaemon {
        /// The name in the other daemon's HELLO.
        name: String,
        /// The identity in its certificate.
        identity: String,
        /// Whether the attempts have lasted too long to be explained by scaling, during which the peers files of two
        /// daemons briefly disagree. The shell warns only then.
        has_lasted: bool,
    },
    /// Log that two running daemons have had the same name for longer than a restart explains.
    DuplicateName {
        /// None if no daemon has told it.
        name: Option<String>,
        /// The two processes.
        incarnations: [Incarnation; 2],
    },
    /// Log why publishers have been throttled for a minute. None means that this has ended.
    Throttling(Option<Bottleneck>),
    /// Log why the daemon may be missing messages. None means that it is *current* again: no such reason is left.
    Current(Option<Cause>),
    /// Record the latency of a request, which has ended just now.
    RequestEnded {
        /// What the request was for.
        route: Route,
        /// The [`Arrival::received_at`] of its last frame.
        received_at: Duration,
    },
    /// Count a rejection in the metrics.
    Rejected(Reason),
    /// Count a session as active in the metrics, because its HELLO was accepted.
    Established(SessionId),
    /// Read nothing from a session until then; [`Millis::NEVER`] means never again.
    /// The `Daemon` uses this to slow down a sender that exceeds its rate, and for a session that is closing.
    PauseReading(SessionId, Millis),
}

/// When this daemon's credentials expire, in milliseconds since 1970.
/// The shell reports these times, and the `Daemon` only shows them in its status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CredentialExpiry {
    /// The certificate.
    pub certificate: u64,
    /// The token that this daemon presents to its peers. None if its expiry can't be read.
    pub token: Option<u64>,
}
