//! Reads the bodies of requests.

use std::time::Duration;

use axum::body::{Bytes, HttpBody};
use axum::extract::{FromRequest, Request};
use axum::http::header::CONTENT_ENCODING;
use axum::http::{HeaderMap, StatusCode};
use futures::TryStreamExt;
use overlay_process::budget::{Budget, Priority};
use overlay_protocol::frame::MAX_MESSAGE_BYTES;
use overlay_shared_state::CountedBytes;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

use super::memory::{self, SMALL_BODY_BYTES};
use super::problem::Problem;

/// How long an application may take to send a body.
pub(super) const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// What the bodies in a [`Quota`] may take together.
pub(super) const QUOTA_BYTES: usize = 16 << 20;

/// Bounds the bodies that don't become new messages: forms of subscriptions, values, and repeated requests. A further request
/// waits before its body is read.
#[derive(Debug)]
pub(super) struct Quota(Semaphore);

impl Default for Quota {
    fn default() -> Self {
        Self(Semaphore::new(QUOTA_BYTES))
    }
}

impl Quota {
    /// Waits until a body of `bytes` fits.
    pub(super) async fn reserve(&self, bytes: usize) -> Result<SemaphorePermit<'_>, Problem> {
        let permit = timeout(BODY_TIMEOUT, self.0.acquire_many(u32::try_from(bytes).unwrap_or(u32::MAX))).await;
        let detail =
            "the sidecar reads at most 16 MiB of values, subscriptions' parameters and repeated requests at once";
        permit.ok().and_then(Result::ok).ok_or_else(|| Problem::unavailable(detail))
    }
}

/// The most bytes that a body has: its `Content-Length`, or else `limit`. A length above the limit gets 413 with `too_large`.
pub(super) fn size_within(request: &Request, limit: usize, too_large: &str) -> Result<usize, Problem> {
    let Some(length) = request.body().size_hint().upper() else { return Ok(limit) };
    let size = usize::try_from(length).ok().filter(|size| *size <= limit);
    size.ok_or_else(|| Problem::new(StatusCode::PAYLOAD_TOO_LARGE, too_large))
}

/// The memory to reserve before [`read`]. It refuses a body that announces more than 1 MiB, so that none waits in vain.
pub(super) fn max_bytes(request: &Request, too_large: &str) -> Result<usize, Problem> {
    size_within(request, MAX_MESSAGE_BYTES, too_large)
}

/// Reads a body of at most 1 MiB. `too_large` says what that limit means for this request.
pub(super) async fn read(budget: &Budget, request: Request, too_large: &str) -> Result<Bytes, Problem> {
    read_within(budget, request, MAX_MESSAGE_BYTES, too_large).await
}

/// Reads a body of at most `limit` bytes, which is at most 1 MiB.
pub(super) async fn read_within(
    budget: &Budget,
    request: Request,
    limit: usize,
    too_large: &str,
) -> Result<Bytes, Problem> {
    let max_bytes = size_within(&request, limit, too_large)?;
    if request.body().size_hint().upper().is_none() {
        let (mut body, counted) = read_parts(budget, request, Vec::new(), max_bytes, too_large).await?;
        body.shrink_to_fit();
        return Ok(memory::guarded(body.into(), counted));
    }
    // The request itself counts for a small body.
    if max_bytes <= SMALL_BODY_BYTES {
        return collect(request, too_large).await;
    }
    memory::check_capacity(budget, max_bytes)?;
    let counted = memory::admit(budget, Priority::Brief, max_bytes)?;
    // Collecting the parts would hold the body twice.
    let mut body = Vec::with_capacity(max_bytes);
    append(request, &mut body, max_bytes, too_large, |_| Ok(())).await?;
    // A message can outlast its request.
    Ok(memory::guarded(body.into(), counted))
}

async fn collect(request: Request, too_large: &str) -> Result<Bytes, Problem> {
    let body = timeout(BODY_TIMEOUT, Bytes::from_request(request, &())).await;
    let body = body.map_err(|_| late())?;
    body.map_err(|rejection| match rejection.status() {
        status @ StatusCode::PAYLOAD_TOO_LARGE => Problem::new(status, too_large),
        status => Problem::new(status, rejection.body_text()),
    })
}

/// Reads a body of at most `max_bytes`, which counts only as far as it has arrived.
pub(super) async fn read_large(
    budget: &Budget,
    request: Request,
    max_bytes: usize,
    too_large: &str,
) -> Result<(Vec<u8>, CountedBytes), Problem> {
    // The buffer takes memory only as it is filled.
    let (mut body, counted) = read_parts(budget, request, Vec::with_capacity(max_bytes), max_bytes, too_large).await?;
    body.shrink_to_fit();
    Ok((body, counted))
}

/// Appends a body to the empty buffer `body`, and counts each part as it arrives.
async fn read_parts(
    budget: &Budget,
    request: Request,
    mut body: Vec<u8>,
    max_bytes: usize,
    too_large: &str,
) -> Result<(Vec<u8>, CountedBytes), Problem> {
    let mut counted = budget.count(0);
    let mut counted_bytes = 0;
    let capacity = body.capacity() + memory::rounding(body.capacity());
    let mut untouched = budget.mark_untouched(capacity);
    let admit_part = |bytes| {
        counted_bytes += bytes;
        if counted_bytes > SMALL_BODY_BYTES {
            memory::check_capacity(budget, counted_bytes)?;
            memory::check(budget, Priority::Brief, bytes)?;
        }
        counted.set(counted_bytes);
        untouched.set(capacity.saturating_sub(counted_bytes));
        Ok(())
    };
    append(request, &mut body, max_bytes, too_large, admit_part).await?;
    Ok((body, counted))
}

/// Appends the parts of a request's body to `body`. `admit_part` gets the size of each, and may refuse it.
async fn append(
    request: Request,
    body: &mut Vec<u8>,
    max_bytes: usize,
    too_large: &str,
    mut admit_part: impl FnMut(usize) -> Result<(), Problem>,
) -> Result<(), Problem> {
    let mut parts = request.into_body().into_data_stream();
    let reading = async {
        while let Some(part) = parts.try_next().await.map_err(|error| Problem::bad_request(error.to_string()))? {
            if body.len() + part.len() > max_bytes {
                return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, too_large));
            }
            admit_part(part.len())?;
            body.extend_from_slice(&part);
        }
        Ok(())
    };
    timeout(BODY_TIMEOUT, reading).await.map_err(|_| late())?
}

fn late() -> Problem {
    Problem::new(StatusCode::REQUEST_TIMEOUT, "the body did not arrive within 30 s")
}

/// Whether the request says that its body is compressed.
pub(super) fn is_encoded(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_ENCODING).is_some_and(|coding| !coding.as_bytes().eq_ignore_ascii_case(b"identity"))
}
