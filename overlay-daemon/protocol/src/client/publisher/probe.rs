//! Asks a daemon whether it would take a large message, before the upload (P-2).
//!
//! A *probe* is the beginning of a message, with the flag ACK_REQ. A daemon answers that flag with the
//! stream's window, after any rejection of the frame. So a window without a rejection before it means "go on".
//!
//! But a rejection waits for the answers to earlier messages, and a window does not. So behind such messages, the probe
//! includes the first chunk: the window then shows whether the daemon has kept it.

use super::content::SplitPayload;
use crate::frame::{CHUNK_BYTES, MAX_MESSAGE_BYTES};

/// The code of the answer to ACK_REQ.
pub const WINDOW_CODE: u16 = 206;

/// The state of a stream's newest message, while only its beginning is sent. Nothing may follow it meanwhile.
#[derive(Debug)]
pub(super) enum Probe {
    /// Each record of the probe gets a window.
    Sent {
        windows_due: usize,
        /// The last window of a daemon that has admitted the message.
        expected_window: usize,
        rest: Vec<SplitPayload>,
    },
    /// These records are to be sent.
    Admitted(Vec<SplitPayload>),
    /// The rejection has yet to arrive.
    Refused,
}

impl Probe {
    /// Leaves only the probe in the `records` of a large message. `inflight` earlier messages lack their answers.
    pub(super) fn split_off(records: &mut Vec<SplitPayload>, inflight: usize) -> Self {
        let chunks = inflight.min(1);
        let rest = records.split_off(records.len().min(1 + chunks));
        Self::Sent { windows_due: records.len(), expected_window: MAX_MESSAGE_BYTES - chunks * CHUNK_BYTES, rest }
    }

    pub(super) fn handle_window(&mut self, payload: &[u8]) {
        let Self::Sent { windows_due, expected_window, rest } = self else { return };
        *windows_due -= 1;
        if *windows_due == 0 {
            let is_kept = payload.try_into().is_ok_and(|bytes| u32::from_be_bytes(bytes) as usize == *expected_window);
            *self = if is_kept { Self::Admitted(std::mem::take(rest)) } else { Self::Refused };
        }
    }

    pub(super) fn awaits_window(&self) -> bool {
        matches!(self, Self::Sent { .. })
    }
}
