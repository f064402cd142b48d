//! A refusal that no metric counts is invisible to whoever runs the mesh. So in every scenario, the refusals that a
//! daemon sends to its clients are compared with those that it counts.

use std::collections::BTreeMap;

use overlay_protocol::control::parse;
use overlay_protocol::frame::Frame;
use overlay_protocol::status::{ErrorBody, ErrorReason, Reason};

/// The refusals that the manual calls routine. They need not count.
const ROUTINE: [ErrorReason; 3] = [ErrorReason::Stopping, ErrorReason::Starting, ErrorReason::OutOfTurn];

/// The refusals of one daemon.
#[derive(Default)]
pub(super) struct Refusals {
    /// The messages of those that were sent to clients since the last check.
    unchecked: Vec<(Reason, String)>,
    /// How many were counted, and not matched with a frame yet.
    counted: BTreeMap<Reason, u64>,
    /// How many were both sent and counted.
    pub(super) matched: u64,
}

impl Refusals {
    pub(super) fn handle_frame_to_client(&mut self, frame: &Frame) {
        if frame.code < 400 {
            return;
        }
        let reason = match frame.code {
            401 => Reason::Auth,
            429 => Reason::Quota,
            503 => Reason::Degraded,
            _ => Reason::Protocol,
        };
        let body = parse::<ErrorBody>(&frame.payload).unwrap();
        if !ROUTINE.contains(&body.reason()) {
            self.unchecked.push((reason, body.message));
        }
    }

    pub(super) fn handle_counted(&mut self, reason: Reason) {
        *self.counted.entry(reason).or_default() += 1;
    }

    /// Call it when the daemon has no more output.
    pub(super) fn check(&mut self, now: u64) {
        for (reason, message) in self.unchecked.drain(..) {
            let counted = self.counted.entry(reason).or_default();
            assert!(*counted > 0, "{now}: a refusal was not counted as {reason:?}: {message}");
            *counted -= 1;
            self.matched += 1;
        }
    }
}
