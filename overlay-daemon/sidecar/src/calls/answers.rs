//! The answers of a shared request that wait for its response.

use std::sync::Arc;

use axum::body::{Body, Bytes, HttpBody};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use futures::FutureExt;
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
    pub(super) fn push(&mut self, call: usize, mut response: Response) {
        // Only the answer to a read has this header.
        let is_value = response.headers().contains_key(overlay_formats::doubt::CURRENT);
        let bytes = usize::try_from(response.body().size_hint().lower()).unwrap_or(usize::MAX);
        if is_value && bytes > SMALL_BODY_BYTES {
            // The buffer may double.
            if bytes <= self.spare_bytes && self.budget.fits(Priority::Brief, self.frames.len() + 2 * bytes) {
                self.spare_bytes -= bytes;
            } else {
                response = read_alone().into_response();
            }
        }
        let (head, body) = response.into_parts();
        frame::write_answer(call, head.status, &head.headers, &whole(body), &mut self.frames);
        self.memory.set(self.frames.capacity());
        self.missing -= 1;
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

/// No answer to a call is streamed, since large values are read alone.
fn whole(body: Body) -> Bytes {
    axum::body::to_bytes(body, usize::MAX).now_or_never().and_then(Result::ok).unwrap_or_default()
}
