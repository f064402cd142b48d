//! Why no messages can be exchanged with a peer, and the rejections by which peers tell each other.

use crate::frame::Frame;
use crate::status::{ErrorBody, Rejection, Status};

/// Characters of a reason that a peer gives, at most.
const MAX_REASON_CHARS: usize = 200;

/// The answer to a gossip stream of a daemon that isn't a configured peer. Other versions of the program recognize
/// it by this text.
pub(super) const NOT_A_PEER: Rejection = Rejection::new(Status::Forbidden, "this identity is not a configured peer");

/// The answer to a stream for a tenant that isn't configured. Peers recognize it by this text.
pub(super) const FOREIGN_TENANT: Rejection = Rejection::new(Status::Forbidden, "this daemon does not carry the tenant");

/// Whether a peer has rejected a stream with [`FOREIGN_TENANT`].
pub(super) fn is_foreign_tenant(rejection: &Frame) -> bool {
    rejection.code == FOREIGN_TENANT.status.code() && message(rejection) == FOREIGN_TENANT.message
}

/// Why no messages can be exchanged with a peer, or soon can't be.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerProblem {
    /// Dialing it failed.
    #[error("{0}")]
    Unreachable(String),
    /// The last session with it has ended.
    #[error("the session ended: {0}")]
    SessionEnded(String),
    /// It rejected HELLO.
    #[error("it rejects the session: {0}")]
    SessionRejected(String),
    /// It doesn't have this daemon in its list of peers.
    #[error("its peers file does not list this daemon, with its name and identity")]
    NotListed,
    /// It rejects the token that this daemon presents.
    #[error("it rejects this daemon's token (token.file): {0}")]
    TokenRejected(String),
    /// This daemon rejects the token that it presents.
    #[error("this daemon rejects its token: {0}")]
    PeerTokenRejected(&'static str),
    /// It takes no messages for another reason.
    #[error("it takes no messages: {0}")]
    StreamRejected(String),
}

impl PeerProblem {
    /// The problem behind a peer's rejection of a gossip stream.
    pub(super) fn of_stream(rejection: &Frame) -> Self {
        let message = message(rejection);
        match rejection.code {
            code if code == Status::Unauthorized.code() => Self::TokenRejected(message),
            code if code == NOT_A_PEER.status.code() && message == NOT_A_PEER.message => Self::NotListed,
            _ => Self::StreamRejected(message),
        }
    }

    /// The problem behind a peer's rejection of HELLO.
    pub(super) fn of_hello(rejection: &Frame) -> Self {
        Self::SessionRejected(message(rejection))
    }
}

/// The text of a peer's rejection.
fn message(rejection: &Frame) -> String {
    let message = crate::control::parse::<ErrorBody>(&rejection.payload).map(|body| body.message);
    message.map_or_else(|| format!("code {}", rejection.code), |text| text.chars().take(MAX_REASON_CHARS).collect())
}
