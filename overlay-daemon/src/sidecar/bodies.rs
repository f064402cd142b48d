//! Reads the bodies of requests.

use std::time::Duration;

use axum::body::{Bytes, HttpBody};
use axum::extract::{FromRequest, Request};
use axum::http::StatusCode;
use overlay_core::frame::MAX_MESSAGE_BYTES;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

use super::problem::Problem;

/// How long a request waits for memory.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an application may take to send a body.
pub(super) const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// Bounds the memory for messages that are read or wait for their acceptance, in bytes. Other requests wait before theirs
/// are read.
#[derive(Debug)]
pub(super) struct Bodies(Semaphore);

impl Default for Bodies {
    fn default() -> Self {
        Self(Semaphore::new(16 * MAX_MESSAGE_BYTES))
    }
}

impl Bodies {
    pub(super) async fn read(&self, request: Request) -> Result<(SemaphorePermit<'_>, Bytes), Problem> {
        let size = request.body().size_hint().upper().and_then(|size| usize::try_from(size).ok());
        let size = size.unwrap_or(MAX_MESSAGE_BYTES).min(MAX_MESSAGE_BYTES);
        let size = u32::try_from(size).unwrap_or(u32::MAX);
        let permit = timeout(MEMORY_TIMEOUT, self.0.acquire_many(size)).await;
        let Ok(Ok(mut permit)) = permit else { return Err(Problem::unavailable("too many earlier messages wait")) };
        let payload = timeout(BODY_TIMEOUT, Bytes::from_request(request, &())).await;
        let payload =
            payload.map_err(|_| Problem::new(StatusCode::REQUEST_TIMEOUT, "the body did not arrive within 30 s"))?;
        let payload = payload.map_err(|rejection| match rejection.status() {
            status @ StatusCode::PAYLOAD_TOO_LARGE => Problem::new(
                status,
                "a message has at most 1 MiB: PUT what is larger to /objects, and publish its name",
            ),
            status => Problem::new(status, rejection.body_text()),
        })?;
        // Without a Content-Length, the size was unknown.
        drop(permit.split(permit.num_permits().saturating_sub(payload.len())));
        Ok((permit, payload))
    }
}
