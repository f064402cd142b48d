//! The label `route` of the latency histogram.

use overlay_core::control::{Operation, parse};
use overlay_core::frame::{AppProto, Flags, Frame};

/// What a request is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// HELLO, the first request of a session.
    Hello,
    /// A ping.
    Ping,
    /// A message, or the START of a publish stream.
    Publish,
    /// The START of a subscription.
    Subscribe,
    /// The renewal of a client's stream.
    Renew,
    /// The START of a peer's gossip stream.
    Gossip,
    /// The daemon's state, over the Unix socket.
    Status,
    /// `/metrics`.
    AdminMetrics,
    /// `/healthz`.
    AdminHealthz,
    /// `/readyz`.
    AdminReadyz,
    /// `/version`.
    AdminVersion,
}

impl Route {
    /// All routes, in the order of declaration.
    pub const ALL: [Self; 11] = [
        Self::Hello,
        Self::Ping,
        Self::Publish,
        Self::Subscribe,
        Self::Renew,
        Self::Gossip,
        Self::Status,
        Self::AdminMetrics,
        Self::AdminHealthz,
        Self::AdminReadyz,
        Self::AdminVersion,
    ];

    /// The route of a request. None for other frames. `established` says whether HELLO was answered.
    #[must_use]
    pub fn of_request(frame: &Frame, established: bool) -> Option<Self> {
        if !frame.flags.has(Flags::REQ) {
            return None;
        }
        let starts = frame.flags.has(Flags::START);
        let ends = frame.flags.has(Flags::END);
        match frame.app {
            AppProto::CONTROL => Some(if established { Self::Ping } else { Self::Hello }),
            AppProto::PUBSUB if starts => match parse(&frame.payload)? {
                Operation::Subscribe { .. } => Some(Self::Subscribe),
                Operation::Publish { .. } => Some(Self::Publish),
                Operation::Renew { .. } => Some(Self::Renew),
                _ => None,
            },
            AppProto::PUBSUB if !ends => Some(Self::Publish),
            AppProto::GOSSIP if starts => Some(Self::Gossip),
            AppProto::ADMIN if starts => Some(Self::Status),
            _ => None,
        }
    }

    /// The label's value.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Hello => "hello",
            Self::Ping => "ping",
            Self::Publish => "publish",
            Self::Subscribe => "subscribe",
            Self::Renew => "renew",
            Self::Gossip => "gossip",
            Self::Status => "status",
            Self::AdminMetrics => "admin_metrics",
            Self::AdminHealthz => "admin_healthz",
            Self::AdminReadyz => "admin_readyz",
            Self::AdminVersion => "admin_version",
        }
    }
}
