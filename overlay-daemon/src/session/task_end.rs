//! How the reader or writer of a session ended.

use std::io;

use overlay_core::daemon::ConnectionProblem;
use overlay_transport::TlsAlert;

/// Reasons that the log gives for the end of a session.
pub(super) const DAEMON_STOPS: &str = "the daemon stops";
pub(super) const CONNECTION_LOST: &str = "the connection was lost";
pub(super) const READ_TIMEOUT: &str = "the read timeout passed in the middle of a frame";
pub(super) const WRITE_TIMEOUT: &str = "the other side read too little within the write timeout";
pub(super) const INVALID_FRAME: &str = "the daemon created a frame that cannot be encoded";

/// How the reader or writer of a session ended.
pub(super) enum TaskEnd {
    /// The session cannot go on, for this reason.
    Failed(&'static str),
    /// The other side ended the connection with an alert of TLS, which says why.
    TlsAlert(ConnectionProblem),
    /// The connection was lost while the writer used it.
    WriteFailed,
    /// The other side closed the connection.
    ClosedByOtherSide,
    /// The reader found bytes that are not a frame. The writer still sends the rejection.
    FramingError,
    /// The hub closed the session, and the writer has sent everything.
    ClosedByHub,
}

impl TaskEnd {
    /// The end by a read that failed.
    pub(super) fn of_read(error: &io::Error) -> Self {
        let Some(alert) = TlsAlert::of_read(error) else { return Self::Failed(CONNECTION_LOST) };
        let text = |what| format!("the other side {what} (alert {alert})").into();
        Self::TlsAlert(if alert.refuses_certificate() {
            ConnectionProblem::Certificate(text("refuses this daemon's certificate"))
        } else {
            ConnectionProblem::Other(text("ended TLS"))
        })
    }
}
