//! Admits work to the sidecar's [`Budget`].
//!
//! | What takes from it | Counted by |
//! | --- | --- |
//! | connections, with what the kernel holds for their responses | the HTTP server |
//! | requests that have no answer yet, with what the kernel holds of their bodies | [`Requests`] |
//! | bodies that have been read | `bodies`, `values::bulk` |
//! | shared calls and their answers | `calls` |
//! | parts of responses that wait to be written | `unwritten` |
//! | subscriptions and their flows, watches, long polls | `subscriptions`, `feed::reader` |
//! | feeds, their messages and their flows | `feed::upstream`, `feed::session_memory` |
//! | copies of values, contents of large values, lists | the client, `values::content_cache`, `values::pages` |
//! | transfers of objects, sessions of `GET /session` | `object_turns`, `session` |
//! | idle sessions with daemons | the client, `reclaimable` |
//! | idempotency keys | `idempotency` |
//! | whatever these miss | the budget, which asks the allocator and the kernel |
//!
//! The largest steps parse or render a client's bytes. `steps` checks these bounds with a counting allocator.
//!
//! | Step | Takes at most | From |
//! | --- | --- | --- |
//! | publishing or rendering a message | three times its size, and its attributes | the reserve of [`STEP_BYTES`] |
//! | reading a head or shared calls; rendering a value, or a part of a pack's events | `STEP_BYTES` | the reserve |
//! | reading the form of a subscription | see `Parameters::bytes_to_parse` | the reserve, and then the budget |
//! | reading many values | see `Input::bytes_to_load` | the budget |
//!
//! Work that lasts as long as its client likes runs through [`Budget::run_sheddable`], [`Budget::sheddable_body`] or
//! [`Budget::run_shared`].

use std::pin::Pin;
use std::sync::Arc;

use axum::body::{Bytes, HttpBody};
use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode};
use futures::FutureExt;
pub(super) use overlay_client::SESSION_BYTES;
use overlay_process::budget::{Budget, LIMIT_SETTING, Priority, Shed};
use overlay_process::http::{HYPER_BUFFER_BYTES, RECEIVE_BUFFER_BYTES, SERVED_BYTES, SPARES};
use overlay_protocol::footprint;
use overlay_shared_state::{ByteCounter, CountedBytes};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::problem::Problem;

/// What a step may take without asking the budget. The process has one thread, and so takes one step at a time.
pub(super) const STEP_BYTES: usize = 13 << 18;
/// What the handler of a request takes, besides the calls that are [`counted`].
const REQUEST_BYTES: usize = 4 << 10;
/// What an upload takes besides its body, at most: the request, its connection with its buffers, and a session.
const UPLOAD_OVERHEAD_BYTES: usize = 1 << 20;
/// So many small requests at a time are admitted however short memory is. They leave some spare connections for probes
/// and refusals, which never wait.
const RESERVED_REQUESTS: usize = SPARES - 8;
/// A request without a length takes the place of this many, since it counts as an upload.
const PERMITS_WITHOUT_LENGTH: u32 = 8;
/// A request with a larger body is an upload.
pub(super) const SMALL_BODY_BYTES: usize = 16 << 10;
/// A request that needs so much usually has many values or topics, and its client can split it.
const LARGE_REQUEST_BYTES: usize = 2 << 20;

/// What the receive buffer and the server hold of a body that waits.
const WAITING_BODY_BYTES: usize = RECEIVE_BUFFER_BYTES + SMALL_BODY_BYTES;

/// Counts the memory of new work, for which it may evict reclaimable memory, or refuses it with 503.
pub(super) fn evict_and_admit(budget: &Budget, priority: Priority, bytes: usize) -> Result<CountedBytes, Problem> {
    budget.evict_and_admit(priority, bytes).ok_or_else(|| no_room(budget, bytes))
}

/// Refuses new work with 503 unless it fits beside the reclaimable memory.
///
/// This is for the steps of a request. Requests pile up as soon as the mesh falls silent, which is seconds before the sidecar
/// knows of an outage. They must not evict the copies on which reads are about to depend.
pub(super) fn check(budget: &Budget, priority: Priority, bytes: usize) -> Result<(), Problem> {
    if budget.fits(priority, bytes) {
        return Ok(());
    }
    budget.count_refusal();
    Err(no_room(budget, bytes))
}

/// Counts the memory of new work that passes [`check`].
pub(super) fn admit(budget: &Budget, priority: Priority, bytes: usize) -> Result<CountedBytes, Problem> {
    check(budget, priority, bytes)?;
    Ok(budget.count(bytes))
}

/// Refuses an upload with 413 if it needs more `bytes` than even an empty budget has.
pub(super) fn check_capacity(budget: &Budget, bytes: usize) -> Result<(), Problem> {
    let bytes = bytes + UPLOAD_OVERHEAD_BYTES;
    let capacity = budget.limit().map_or(u64::MAX, |limit| Priority::Brief.threshold(limit));
    if bytes as u64 <= capacity {
        return Ok(());
    }
    budget.count_refusal();
    let detail = format!(
        "this request needs at least {} MiB, and the sidecar's memory budget allows at most {} MiB: split it into \
         smaller ones, or raise {LIMIT_SETTING}",
        bytes.div_ceil(1 << 20),
        capacity >> 20
    );
    Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, detail))
}

/// Refuses a step that takes `bytes`, unless they fit into the margin and the budget. It must follow without a wait.
pub(super) fn check_step(budget: &Budget, bytes: usize) -> Result<(), Problem> {
    let Some(bytes @ 1..) = bytes.checked_sub(STEP_BYTES) else { return Ok(()) };
    check_capacity(budget, bytes)?;
    evict_and_admit(budget, Priority::Brief, bytes).map(drop)
}

/// Admits requests. A few small ones always pass, or work that has outgrown its admission would stop all publishing.
#[derive(Debug)]
pub(super) struct Requests {
    budget: Arc<Budget>,
    reserved: Semaphore,
    /// What the admitted uploads take with their connections, and without their bodies.
    uploads: ByteCounter,
}

/// Counts a request until it has its answer.
#[derive(Debug)]
pub(super) struct AdmittedRequest<'a> {
    _memory: CountedBytes,
    _upload: Option<CountedBytes>,
    _receive_buffer: Option<CountedBytes>,
    /// A request that doesn't fit has a permit.
    _reserved: Option<SemaphorePermit<'a>>,
}

impl Requests {
    pub(super) fn new(budget: Arc<Budget>) -> Self {
        Self { budget, reserved: Semaphore::new(RESERVED_REQUESTS), uploads: ByteCounter::default() }
    }

    /// The body of a request may have to wait, and meanwhile fills the socket's receive buffer.
    pub(super) fn admit(&self, request: &Request) -> Result<AdmittedRequest<'_>, Problem> {
        let budget = &self.budget;
        let body_bytes = request.body().size_hint().upper().and_then(|bytes| usize::try_from(bytes).ok());
        let small_body_bytes = body_bytes.filter(|bytes| *bytes <= SMALL_BODY_BYTES);
        let is_small = small_body_bytes.is_some();
        let bytes = match small_body_bytes {
            Some(0) => REQUEST_BYTES,
            // However short a body is, it keeps the whole buffer into which it was read.
            Some(bytes) => REQUEST_BYTES + bytes.max(HYPER_BUFFER_BYTES),
            None => REQUEST_BYTES + WAITING_BODY_BYTES,
        };
        // Uploads that wait leave room for the bodies of those whose turn has come, and for open responses.
        let headroom = if is_small { 0 } else { usize::try_from(self.uploads.total() / 2).unwrap_or(0) };
        let mut reserved = None;
        if !budget.fits(Priority::Brief, bytes + headroom) {
            let permit = match body_bytes {
                Some(..=SMALL_BODY_BYTES) => self.reserved.try_acquire().ok(),
                // Some HTTP clients give no length even for a tiny message, so such a request may be a reserved one too.
                None => self.reserved.try_acquire_many(PERMITS_WITHOUT_LENGTH).ok(),
                Some(_) => None,
            };
            let Some(permit) = permit else {
                budget.count_refusal();
                return Err(used_up(budget));
            };
            reserved = Some(permit);
        }
        let upload = (!is_small).then(|| self.uploads.count(SERVED_BYTES + bytes));
        let receive_buffer = (!is_small).then(|| budget.mark_socket_buffers(RECEIVE_BUFFER_BYTES));
        Ok(AdmittedRequest {
            _memory: budget.count(bytes),
            _upload: upload,
            _receive_buffer: receive_buffer,
            _reserved: reserved,
        })
    }
}

/// What the allocator adds to a buffer of `bytes`, which is up to a quarter. Nobody writes there.
pub(super) fn rounding(bytes: usize) -> usize {
    usize::try_from(footprint::allocation(bytes)).unwrap_or(bytes) - bytes
}

/// Gives a request its own copy of its head. A head that shares the server's buffer keeps all of that while it waits.
pub(super) fn detach_head(request: &mut Request) {
    for value in request.headers_mut().values_mut() {
        if let Ok(copy) = HeaderValue::from_bytes(value.as_bytes()) {
            *value = copy;
        }
    }
    if let Ok(copy) = request.uri().to_string().parse() {
        *request.uri_mut() = copy;
    }
}

/// Boxes and counts a call of the client. Its future takes several KiB, which thousands of waiting requests would otherwise
/// hold uncounted, before and after the call too.
pub(super) fn counted<F: Future>(counter: &ByteCounter, call: F) -> impl Future<Output = F::Output> + use<F> {
    let memory = counter.count(size_of::<F>());
    Box::pin(call).map(move |output| {
        drop(memory);
        output
    })
}

/// Runs work that has no response yet. If it is ended to free memory, its client gets 503.
pub(super) async fn run_sheddable<T, E: Into<Problem>>(
    budget: &Budget,
    own_memory: &ByteCounter,
    work: Pin<Box<impl Future<Output = Result<T, E>>>>,
) -> Result<T, Problem> {
    let _memory = own_memory.count(size_of_val(&*work));
    match budget.run_sheddable(own_memory, work).await {
        Ok(result) => result.map_err(Into::into),
        Err(Shed) => Err(used_up(budget)),
    }
}

/// The answer to a request whose `bytes` don't fit now. A large one can be refused while much of the budget is free.
fn no_room(budget: &Budget, bytes: usize) -> Problem {
    if bytes < LARGE_REQUEST_BYTES {
        return used_up(budget);
    }
    Problem::unavailable(format!(
        "this request needs another {} MiB, and other work leaves less of the sidecar's memory budget of {} MiB: try \
         again, split it into smaller ones, or raise {LIMIT_SETTING}",
        bytes.div_ceil(1 << 20),
        budget.limit().unwrap_or_default() >> 20
    ))
}

/// The answer to work for which there is no memory.
pub(super) fn used_up(budget: &Budget) -> Problem {
    Problem::unavailable(format!(
        "the sidecar's memory budget of {} MiB is used up: try again, or raise {LIMIT_SETTING}",
        budget.limit().unwrap_or_default() >> 20
    ))
}

/// Returns the same bytes, which hold `guard` until their last clone or slice is dropped.
pub(super) fn guarded(bytes: Bytes, guard: impl Send + 'static) -> Bytes {
    Bytes::from_owner(Guarded { bytes, _guard: guard })
}

struct Guarded<G> {
    bytes: Bytes,
    _guard: G,
}

impl<G> AsRef<[u8]> for Guarded<G> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_uploads_leave_a_third_of_the_budget_to_their_bodies_and_to_responses() {
        let budget = Arc::new(Budget::fixed(ByteCounter::default(), 32 << 20, ()));
        let requests = Requests::new(Arc::clone(&budget));
        let upload =
            || Some((requests.admit(&Request::new(vec![0_u8; 200_000].into())).ok()?, budget.count(SERVED_BYTES)));
        let _waiting: Vec<_> = std::iter::from_fn(upload).collect();
        assert_eq!(budget.counter().total() >> 20, 19);
    }

    #[test]
    fn an_upload_that_only_its_own_request_keeps_out_gets_413() {
        let budget = Arc::new(Budget::fixed(ByteCounter::default(), 32 << 20, ()));
        let requests = Requests::new(Arc::clone(&budget));
        let _request = requests.admit(&Request::new(vec![0_u8; 1 << 20].into())).unwrap();
        let status = |kib: usize| {
            let answer = check_capacity(&budget, kib << 10).and_then(|()| check(&budget, Priority::Brief, kib << 10));
            answer.map_or_else(|problem| problem.status().as_u16(), |()| 200)
        };
        let mut statuses: Vec<_> = (28 << 10..32 << 10).map(status).collect();
        statuses.dedup();
        assert_eq!(statuses, [200, 413]);
    }

    #[test]
    fn a_large_request_that_other_work_keeps_out_is_told_its_size() {
        let budget = Budget::fixed(ByteCounter::default(), 32 << 20, ());
        let _others = budget.count(15 << 20);
        let refusal = check(&budget, Priority::Brief, 19 << 20).unwrap_err();
        assert!(refusal.status() == 503 && format!("{refusal:?}").contains("needs another 19 MiB"), "{refusal:?}");
    }

    #[test]
    fn an_overdrawn_budget_takes_a_few_small_requests_and_no_upload() {
        let budget = Arc::new(Budget::fixed(ByteCounter::default(), 1 << 20, ()));
        let _overdraft = budget.count(2 << 20);
        let requests = Requests::new(Arc::clone(&budget));
        let admit = |bytes| requests.admit(&Request::new(vec![0_u8; bytes].into()));
        assert_eq!(admit(SMALL_BODY_BYTES + 1).unwrap_err().status(), 503);
        let admitted: Vec<_> = (0..100).filter_map(|_| admit(SMALL_BODY_BYTES).ok()).collect();
        assert_eq!((admitted.len(), budget.refusals()), (32, 1 + 68));
        drop(admitted);
        assert!(admit(0).is_ok());
        let chunked = axum::body::Body::from_stream(futures::stream::empty::<std::io::Result<Bytes>>());
        assert!(requests.admit(&Request::new(chunked)).is_ok());
    }
}
