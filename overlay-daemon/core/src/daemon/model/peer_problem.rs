//! The reasons why messages can't be exchanged with a peer, as the log and `overlay-daemon status` show them.
//!
//! Gossip with a peer begins in three steps, and each can fail:
//!
//! 1. One daemon dials the other.
//! 2. The dialer opens the session with the request HELLO.
//! 3. Each daemon opens a gossip stream for each tenant, and presents its token. The other daemon checks the token, the
//!    tenant, and whether its peers file has the sender.
//!
//! Some reasons are derived from a peer's rejection. A 403 has several causes, which daemons tell apart by the text. So
//! the texts of [`NOT_A_PEER`] and [`FOREIGN_TENANT`] are part of the protocol, and must not change. The same holds for
//! [`STOPPING`] among the causes of 503. Only this module reads the text of a peer's rejection.

use std::borrow::Cow;

use overlay_protocol::frame::Frame;
use overlay_protocol::status::{ErrorBody, Rejection, Status};

use crate::routine::STOPPING;

/// The text of a peer's rejection is truncated to this length.
const MAX_REASON_CHARS: usize = 200;

/// The answer to a gossip stream of a daemon that isn't a configured peer. Other versions of the program recognize
/// it by this text.
pub(in crate::daemon) const NOT_A_PEER: Rejection =
    Rejection::new(Status::Forbidden, "this identity is not a configured peer");

/// The answer to a stream for a tenant that isn't configured. Peers recognize it by this text.
pub(in crate::daemon) const FOREIGN_TENANT: Rejection =
    Rejection::new(Status::Forbidden, "this daemon does not carry the tenant");

/// Whether a peer has rejected a stream with [`FOREIGN_TENANT`]. Gossip must then not count on that peer to confirm
/// the tenant's messages.
pub(in crate::daemon) fn is_foreign_tenant(rejection: &Frame) -> bool {
    rejection.code == FOREIGN_TENANT.status.code() && message(rejection) == FOREIGN_TENANT.message
}

/// Why a connection could not be made, or has ended. The text is for the log and the status report.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConnectionProblem {
    /// One side does not accept the other's certificate.
    #[error("{0}")]
    Certificate(Cow<'static, str>),
    /// Any other cause.
    #[error("{0}")]
    Other(Cow<'static, str>),
}

impl From<&'static str> for ConnectionProblem {
    fn from(text: &'static str) -> Self {
        Self::Other(text.into())
    }
}

impl From<String> for ConnectionProblem {
    fn from(text: String) -> Self {
        Self::Other(text.into())
    }
}

/// Why no messages can be exchanged with a peer, or soon can't be. For example, if a peer rejects a renewed token,
/// gossip continues on the old stream only until the old token expires.
///
/// In the texts, "it" is the peer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerProblem {
    /// Dialing the peer failed, or the peer did not answer HELLO.
    #[error("{0}")]
    Unreachable(String),
    /// No session began, because one side does not accept the other's certificate.
    #[error("{0}")]
    CertificateRefused(String),
    /// The last session with the peer has ended.
    #[error("the session ended: {0}")]
    SessionEnded(String),
    /// The peer rejected HELLO.
    #[error("it rejects the session: {0}")]
    SessionRejected(String),
    /// This daemon no longer speaks the peer's version of the records.
    #[error("it is too old for this daemon: upgrade it to 0.11 first")]
    TooOld,
    /// The peer doesn't have this daemon in its peers file.
    #[error("its peers file does not list this daemon, with its name and identity")]
    NotListed,
    /// The peer rejects this daemon's token.
    #[error("it rejects this daemon's token (token.file): {0}")]
    TokenRejected(String),
    /// This daemon rejects the peer's token.
    #[error("this daemon rejects its token: {0}")]
    PeerTokenRejected(&'static str),
    /// The peer rejects the gossip stream for another reason.
    #[error("it takes no messages: {0}")]
    StreamRejected(String),
}

impl PeerProblem {
    /// Whether an ordinary restart or scaling causes this problem for a moment.
    #[must_use]
    pub fn is_routine(&self) -> bool {
        match self {
            Self::Unreachable(_) | Self::SessionEnded(_) | Self::NotListed => true,
            Self::SessionRejected(text) | Self::StreamRejected(text) => text == STOPPING.message,
            Self::CertificateRefused(_) | Self::TooOld | Self::TokenRejected(_) | Self::PeerTokenRejected(_) => false,
        }
    }

    /// Whether this problem has kept a session from beginning.
    pub(in crate::daemon) fn is_failed_attempt(&self) -> bool {
        matches!(self, Self::Unreachable(_) | Self::CertificateRefused(_) | Self::SessionRejected(_) | Self::TooOld)
    }

    /// The problem of a connection that failed before the answer to HELLO. Its text begins with `context`.
    pub(in crate::daemon) fn before_session(context: &str, problem: &ConnectionProblem) -> Self {
        let text = format!("{context}{problem}");
        match problem {
            ConnectionProblem::Certificate(_) => Self::CertificateRefused(text),
            ConnectionProblem::Other(_) => Self::Unreachable(text),
        }
    }

    /// The problem behind a peer's rejection of a gossip stream.
    pub(in crate::daemon) fn of_stream(rejection: &Frame) -> Self {
        let message = message(rejection);
        match rejection.code {
            code if code == Status::Unauthorized.code() => Self::TokenRejected(message),
            code if code == NOT_A_PEER.status.code() && message == NOT_A_PEER.message => Self::NotListed,
            _ => Self::StreamRejected(message),
        }
    }

    /// The problem behind a peer's rejection of HELLO.
    pub(in crate::daemon) fn of_hello(rejection: &Frame) -> Self {
        Self::SessionRejected(message(rejection))
    }
}

/// The text of a peer's rejection, or its status code if the payload cannot be parsed.
fn message(rejection: &Frame) -> String {
    match overlay_protocol::control::parse::<ErrorBody>(&rejection.payload) {
        Some(body) => body.message.chars().take(MAX_REASON_CHARS).collect(),
        None => format!("code {}", rejection.code),
    }
}
