//! Why a session or a request fails.

use std::fmt;
use std::io;
use std::time::Duration;

use overlay_protocol::codec::FrameError;
use overlay_protocol::control::parse;
use overlay_protocol::frame::Frame;
use overlay_protocol::status::{ErrorBody, ErrorReason};
use overlay_transport::{TlsAlert, is_closed};

/// Why a session, or a request in it, failed.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    /// The daemon rejected the session or the request.
    #[error("{0}")]
    Rejected(Rejection),
    /// The daemon closed the connection.
    #[error("the daemon closed the connection")]
    Closed,
    /// Reading from the connection failed.
    #[error("the connection failed: {0}{hint}", hint = certificate_hint(.0))]
    Io(io::Error),
    /// The daemon sent bytes that are not a frame.
    #[error("the daemon does not speak OAP/1: {0}")]
    Frame(#[from] FrameError),
    /// A frame that was received, or was to be sent, violates the protocol.
    #[error("protocol error: {0}")]
    Protocol(&'static str),
    /// The daemon did not answer the named request in time.
    #[error("the daemon did not answer {0} within {seconds} s", seconds = .1.as_secs())]
    Timeout(&'static str, Duration),
}

fn certificate_hint(error: &io::Error) -> &'static str {
    if TlsAlert::of_read(error).is_some_and(TlsAlert::refuses_certificate) {
        " (the daemon refuses this client's certificate: use a valid one from the CA of this mesh)"
    } else {
        ""
    }
}

impl From<io::Error> for SessionError {
    fn from(error: io::Error) -> Self {
        if is_closed(&error) { Self::Closed } else { Self::Io(error) }
    }
}

/// Why a message was not accepted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PublishError {
    /// The daemon rejected it for good. A message with a [`Reservation`](crate::Reservation) can also get 429.
    #[error("{0}")]
    Rejected(Rejection),
    /// No daemon accepted it in time. Subscribers don't get it.
    #[error("not accepted in time: {0}")]
    Unavailable(String),
    /// It was sent, and its answer did not arrive in time. Subscribers may get it or not.
    #[error("no answer in time, so subscribers may get the message or not: {0}")]
    Unknown(String),
    /// It exceeds a limit.
    #[error("{0}")]
    TooLarge(&'static str),
    /// The capability token can't be read.
    #[error("{0}")]
    Token(String),
    /// The system provides no random numbers, which a new publisher needs.
    #[error("the system provides no random numbers")]
    NoRandomNumbers,
    /// The client was closed.
    #[error("the client was closed")]
    Closed,
}

/// The daemon can't add this to its message, which sidecars of 0.12 compare as a whole.
const SUBJECT_ADVICE: &str = ": it must be for the program that connects to the daemon. Give 'overlay-operator token \
                              create' --sidecar for an injected sidecar, --client or --principal for a program with \
                              a certificate, and none of these for one that uses --socket";

/// An error answer of the daemon.
// Programs can construct it, so it can't get another field. Code that needs the `ErrorReason` reads the frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// The status code, 400 to 599.
    pub code: u16,
    /// The status as a word, such as `unauthorized`. Empty if the answer has no error object.
    pub name: String,
    /// The reason, for a person. Empty if the answer has no error object.
    pub message: String,
    /// How long to wait before the request may be retried. `None` if a retry is pointless.
    pub retry_after: Option<Duration>,
}

impl Rejection {
    /// The wait if the daemon allows a retry and does not say when.
    const DEFAULT_WAIT: Duration = Duration::from_secs(1);
    /// A longer wait is shortened to this.
    const MAX_WAIT: Duration = Duration::from_secs(30);

    /// Reads the rejection in `frame`, a RESP with an error code. Any payload is accepted.
    #[must_use]
    pub fn from_frame(frame: &Frame) -> Self {
        let body: Option<ErrorBody> = parse(&frame.payload);
        let wait = body.as_ref().and_then(|body| body.retry_after_ms).map_or(Self::DEFAULT_WAIT, Duration::from_millis);
        let is_for_other_subject = body.as_ref().is_some_and(|body| body.reason() == ErrorReason::OtherSubject);
        let (name, mut message) = body.map_or_else(Default::default, |body| (body.code, body.message));
        if is_for_other_subject {
            message.push_str(SUBJECT_ADVICE);
        }
        let retry_after = matches!(frame.code, 429 | 503).then(|| wait.min(Self::MAX_WAIT));
        Self { code: frame.code, name: printable(&name), message: printable(&message), retry_after }
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rejected by the daemon: {}", self.code)?;
        for (separator, text) in [(" ", &self.name), (": ", &self.message)] {
            if !text.is_empty() {
                write!(f, "{separator}{text}")?;
            }
        }
        Ok(())
    }
}

/// Replaces control characters, so that text from elsewhere cannot control the terminal.
#[must_use]
pub fn printable(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { char::REPLACEMENT_CHARACTER } else { c }).collect()
}

/// Fails if `frame` is a rejection.
pub(crate) fn check_status(frame: &Frame) -> Result<(), SessionError> {
    if frame.code >= 400 {
        return Err(SessionError::Rejected(Rejection::from_frame(frame)));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_replaced() {
        assert_eq!(printable("a\x1b[2Jb\n"), "a\u{fffd}[2Jb\u{fffd}");
    }
}
