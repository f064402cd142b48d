//! The answers of a shared request that wait for its response.

use std::sync::Arc;

use axum::body::Bytes;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use futures::FutureExt;
use overlay_formats::doubt::CURRENT;
use overlay_process::budget::{Budget, Priority};
use overlay_shared_state::{ByteCounter, CountedBytes};

use super::frame;
use crate::memory;
use crate::problem::Problem;

/// What the values in one response may take together.
const MAX_VALUES_BYTES: usize = 1 << 20;
/// A body of this size is part of what its call was admitted with.
const SMALL_BODY_BYTES: usize = 1 << 10;

/// The answer to a read that has to be repeated as a request of its own.
pub(crate) fn read_alone() -> Problem {
    Problem::new(StatusCode::MISDIRECTED_REQUEST, "the value is too large to share this response: read it alone")
}

/// Frames that are not written yet. A request has few calls, and its large values are bounded.
#[derive(Debug)]
pub(super) struct Answers {
    budget: Arc<Budget>,
    own_memory: ByteCounter,
    frames: Vec<u8>,
    memory: CountedBytes,
    /// What further values may take.
    spare_bytes: usize,
    /// The calls without an answer.
    missing: usize,
}

impl Answers {
    pub(super) fn new(calls: usize, budget: &Arc<Budget>, own_memory: &ByteCounter) -> Self {
        Self {
            budget: Arc::clone(budget),
            own_memory: own_memory.clone(),
            frames: Vec::new(),
            memory: own_memory.count(0),
            spare_bytes: MAX_VALUES_BYTES,
            missing: calls,
        }
    }

    /// Adds the answer to the call with this index.
    pub(super) fn push(&mut self, call: usize, response: Response) {
        let (head, body) = response.into_parts();
        // Only the answer to a read has this header. No other answer is large, or a stream.
        let is_read = head.headers.contains_key(CURRENT);
        let body = axum::body::to_bytes(body, usize::MAX).now_or_never().and_then(Result::ok);
        let Some(body) = body.filter(|body| !is_read || self.try_admit_value(body.len())) else {
            return self.push(call, read_alone().into_response());
        };
        frame::write_answer(call, head.status, &head.headers, &body, &mut self.frames);
        self.memory.set(self.frames.capacity());
        self.missing -= 1;
    }

    fn try_admit_value(&mut self, bytes: usize) -> bool {
        if bytes <= SMALL_BODY_BYTES {
            return true;
        }
        // The buffer may double.
        let fits = bytes <= self.spare_bytes && self.budget.fits(Priority::Brief, self.frames.len() + 2 * bytes);
        if fits {
            self.spare_bytes -= bytes;
        }
        fits
    }

    pub(super) fn is_complete(&self) -> bool {
        self.missing == 0
    }

    /// Takes the frames that have come since the last time. They count until they are written.
    pub(super) fn take(&mut self) -> Bytes {
        let frames = std::mem::take(&mut self.frames);
        let memory = std::mem::replace(&mut self.memory, self.own_memory.count(0));
        memory::guarded(frames.into(), memory)
    }
}
