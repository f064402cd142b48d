//! Reports the caps of the mesh that hold requests back. That only serves the sidecar's log.

use std::time::Duration;

use overlay_protocol::control::parse;
use overlay_protocol::frame::Frame;
use overlay_protocol::status::{ErrorBody, ErrorReason};
use tokio::sync::watch;

use crate::error::{Rejection, printable};

/// A cap at which a daemon has rejected a request. This is for the sidecar, and any version may change it.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReachedCap {
    /// The key of the cap in the daemon's configuration.
    pub setting: String,
    /// The daemon's words.
    pub message: String,
    /// How long the request has to wait.
    pub wait: Duration,
}

impl ReachedCap {
    /// None unless `frame` is a rejection at a cap.
    fn from_frame(frame: &Frame) -> Option<Self> {
        let body: ErrorBody = parse(&frame.payload)?;
        if body.reason() != ErrorReason::CapReached {
            return None;
        }
        let setting = printable(body.setting()?);
        let Rejection { message, retry_after, .. } = Rejection::from_frame(frame);
        Some(Self { setting, message, wait: retry_after? })
    }
}

/// Holds the last cap that any session of a client has reached.
#[derive(Clone, Debug, Default)]
pub(crate) struct CapReporter(watch::Sender<Option<ReachedCap>>);

impl CapReporter {
    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<ReachedCap>> {
        self.0.subscribe()
    }

    pub(super) fn handle_frame(&self, frame: &Frame) {
        if frame.code < 400 || self.0.is_closed() {
            return;
        }
        if let Some(cap) = ReachedCap::from_frame(frame) {
            self.0.send_replace(Some(cap));
        }
    }
}
