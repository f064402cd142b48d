//! The reasons why messages can't be exchanged with a peer, as the log and `overlay-daemon status` show them.
//!
//! Gossip with a peer begins in three steps, and each can fail:
//!
//! 1. One daemon dials the other.
//! 2. The dialer opens the session with the request HELLO.
//! 3. Each daemon opens a gossip stream for each tenant, and presents its token. The other daemon checks the token, the
//!    tenant, and whether its peers file has the sender.

use std::borrow::Cow;

use overlay_protocol::frame::Frame;
use overlay_protocol::rejection::Rejection;
use overlay_protocol::status::{ErrorBody, ErrorReason, Status};

/// The text of a peer's rejection is truncated to this length.
const MAX_REASON_CHARS: usize = 200;

/// The answer to a gossip stream of a daemon that isn't a configured peer. Daemons of 0.12 compare its text.
pub(in crate::daemon) const NOT_A_PEER: Rejection =
    Rejection::new(Status::Forbidden, "this identity is not a configured peer").because(ErrorReason::NotAPeer);

/// The answer to a stream for a tenant that isn't configured. Daemons of 0.12 compare its text.
pub(in crate::daemon) const FOREIGN_TENANT: Rejection =
    Rejection::new(Status::Forbidden, "this daemon does not carry the tenant").because(ErrorReason::ForeignTenant);

/// Whether a peer has rejected a stream with [`FOREIGN_TENANT`]. Gossip must then not count on that peer to confirm
/// the tenant's messages.
pub(in crate::daemon) fn is_foreign_tenant(rejection: &Frame) -> bool {
    PeerRejection::from_frame(rejection).reason == ErrorReason::ForeignTenant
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
    SessionRejected(PeerRejection),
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
    StreamRejected(PeerRejection),
}

impl PeerProblem {
    /// Whether an ordinary restart or scaling causes this problem for a moment.
    #[must_use]
    pub fn is_routine(&self) -> bool {
        match self {
            Self::Unreachable(_) | Self::SessionEnded(_) | Self::NotListed => true,
            Self::SessionRejected(rejection) | Self::StreamRejected(rejection) => {
                rejection.reason == ErrorReason::Stopping
            }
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
    pub(in crate::daemon) fn of_stream(frame: &Frame) -> Self {
        let rejection = PeerRejection::from_frame(frame);
        if frame.code == Status::Unauthorized.code() {
            Self::TokenRejected(rejection.message)
        } else if rejection.reason == ErrorReason::NotAPeer {
            Self::NotListed
        } else {
            Self::StreamRejected(rejection)
        }
    }

    /// The problem behind a peer's rejection of HELLO.
    pub(in crate::daemon) fn of_hello(rejection: &Frame) -> Self {
        Self::SessionRejected(PeerRejection::from_frame(rejection))
    }
}

/// A rejection that a peer has sent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct PeerRejection {
    reason: ErrorReason,
    /// The peer's text, or the status code if the payload cannot be parsed.
    message: String,
}

impl PeerRejection {
    fn from_frame(frame: &Frame) -> Self {
        match overlay_protocol::control::parse::<ErrorBody>(&frame.payload) {
            Some(body) => {
                Self { reason: body.reason(), message: body.message.chars().take(MAX_REASON_CHARS).collect() }
            }
            None => Self { reason: ErrorReason::Other, message: format!("code {}", frame.code) },
        }
    }
}

#[cfg(test)]
mod tests {
    use overlay_protocol::frame::AppProto;
    use overlay_protocol::grant::OTHER_SUBJECT;
    use overlay_protocol::identity::TenantId;
    use overlay_protocol::status::Rejection as OldRejection;
    use overlay_protocol::values::UNCONFIRMED;

    use super::*;
    use crate::routine::{STARTING, STOPPING};

    #[test]
    fn what_a_peer_s_rejection_means_does_not_depend_on_the_wording() {
        // Whether the tenant is foreign, whether this daemon is unlisted, and whether a stream's and a session's problem
        // are routine.
        let cases = [
            (FOREIGN_TENANT, [true, false, false, false]),
            (NOT_A_PEER, [false, true, true, false]),
            (STOPPING, [false, false, true, true]),
            (STARTING, [false; 4]),
            (Rejection::new(Status::Forbidden, "the token does not allow gossip"), [false; 4]),
        ];
        for (rejection, expected) in &cases {
            let old = OldRejection::new(rejection.status, rejection.message);
            let old = Frame::rejection(AppProto::GOSSIP, TenantId(0), 3, &old);
            let reworded = cases.iter().map(|(other, _)| Rejection { message: other.message, ..rejection.clone() });
            let reworded = reworded.map(|rejection| Frame { payload: rejection.body(3), ..old.clone() });
            for frame in reworded.chain([old.clone()]) {
                let of_stream = PeerProblem::of_stream(&frame);
                let decisions = [
                    is_foreign_tenant(&frame),
                    of_stream == PeerProblem::NotListed,
                    of_stream.is_routine(),
                    PeerProblem::of_hello(&frame).is_routine(),
                ];
                assert_eq!(decisions, *expected, "{:?}", frame.payload);
            }
        }
    }

    #[test]
    fn the_messages_that_programs_of_0_12_compare_stay() {
        assert_eq!(STOPPING.message, "the daemon is stopping");
        assert_eq!(NOT_A_PEER.message, "this identity is not a configured peer");
        assert_eq!(FOREIGN_TENANT.message, "this daemon does not carry the tenant");
        assert_eq!(OTHER_SUBJECT.message, "the token is for another subject");
        assert_eq!(UNCONFIRMED.message, "no peer has confirmed the write in time");
    }
}
