//! `POST /calls`: several small reads and writes share one request.
//!
//! It only saves requests. Each call is answered by the code of its own route, and so has its own permission, admission,
//! idempotency key, metrics and result. All calls begin before any is awaited, so that they share the writes to the daemon.

mod frame;
mod answers;

use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use futures::stream::{self, FuturesUnordered};
use futures::{Stream, StreamExt};
use overlay_process::budget::{Budget, Priority};
use overlay_shared_state::CountedBytes;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use crate::authorization::{BearerToken, bearer};
use crate::problem::Problem;
use crate::{bodies, memory};
use answers::Answers;
pub(crate) use answers::read_alone;
use frame::Call;
pub(crate) use frame::{MAX_REQUEST_BYTES, parse_calls};

/// What a call takes until its route has admitted it, and what its answer takes afterwards.
const CALL_BYTES: usize = 3 << 10;

/// Marks the request of a call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shared;

/// Answers requests that come alone.
pub(crate) trait SingleRequests: Send + Sync + 'static {
    /// Answers a request without a body, unless that has to wait.
    fn answer_at_once(&self, request: &Parts) -> Option<Response>;

    fn answer(&self, request: Request) -> impl Future<Output = Response> + Send;
}

pub(crate) async fn share(
    budget: &Arc<Budget>,
    routes: &Arc<impl SingleRequests>,
    request: Request,
) -> Result<Response, Problem> {
    BearerToken::parse(bearer(request.headers())?)?;
    let authorization = request.headers().get(AUTHORIZATION).cloned();
    let body = bodies::read_within(budget, request, MAX_REQUEST_BYTES, frame::TOO_LARGE).await?;
    let calls = parse_calls(&body)?;
    let own_memory = budget.counter().child();
    // After a refusal, the calls come alone. Reads from the copy then need no admission, and are counted in the metrics.
    memory::check(budget, Priority::Brief, body.len() + calls.len() * CALL_BYTES)?;
    drop(body);

    // Most reads are answered from the copy.
    let mut answers = Answers::new(calls.len(), budget, &own_memory);
    let mut waiting = Vec::new();
    let call_count = calls.len();
    for (index, Call { mut head, body }) in calls.into_iter().enumerate() {
        if let Some(authorization) = &authorization {
            head.headers.insert(AUTHORIZATION, authorization.clone());
        }
        match routes.answer_at_once(&head) {
            Some(response) => answers.push(index, response),
            None => {
                head.extensions.insert(Shared);
                let memory = own_memory.count(CALL_BYTES + body.len());
                waiting.push(WaitingCall { index, request: Request::from_parts(head, body.into()), memory });
            }
        }
    }
    if answers.is_complete() {
        return Ok(respond(answers.take().into()));
    }

    // The head of the response comes with the first answers, which saves the client a wake-up.
    let has_answer = waiting.len() < call_count;
    let running = Running::begin(Arc::clone(routes), waiting, answers);
    if has_answer {
        running.progress.has_news.notify_one();
    }
    let (first, rest) = running.next_frames().await;
    let Some(rest) = rest else { return Ok(respond(first.into())) };
    let parts = stream::iter([first]).chain(rest.into_stream()).map(Ok::<_, Infallible>);
    Ok(respond(Body::from_stream(budget.sheddable_body(&own_memory, parts))))
}

fn respond(body: Body) -> Response {
    // Without the last header, nginx would hold the first answers back until the last.
    let headers = [
        (CONTENT_TYPE.as_str(), frame::CONTENT_TYPE),
        (X_CONTENT_TYPE_OPTIONS.as_str(), "nosniff"),
        ("x-accel-buffering", "no"),
    ];
    (headers, body).into_response()
}

struct WaitingCall {
    index: usize,
    request: Request,
    memory: CountedBytes,
}

/// The calls that have to wait. They end when this is dropped, as a single request does when its client hangs up.
///
/// They run in a task of their own. In the body of the response, they would stand still while its client doesn't read,
/// and meanwhile keep their places in the queues of all other clients.
struct Running {
    progress: Arc<Progress>,
    task: JoinSet<()>,
}

struct Progress {
    answers: Mutex<Answers>,
    has_news: Notify,
}

impl Progress {
    fn answers(&self) -> MutexGuard<'_, Answers> {
        self.answers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Running {
    fn begin(routes: Arc<impl SingleRequests>, calls: Vec<WaitingCall>, answers: Answers) -> Self {
        let progress = Arc::new(Progress { answers: Mutex::new(answers), has_news: Notify::new() });
        let of_task = Arc::clone(&progress);
        let mut task = JoinSet::new();
        task.spawn(async move {
            let answer = async |WaitingCall { index, request, memory }| {
                let response = routes.answer(request).await;
                of_task.answers().push(index, response);
                of_task.has_news.notify_one();
                drop(memory);
            };
            let calls: FuturesUnordered<_> = calls.into_iter().map(answer).collect();
            calls.collect::<()>().await;
        });
        Self { progress, task }
    }

    /// Waits for further answers. It returns itself with them, unless they are the last.
    async fn next_frames(mut self) -> (Bytes, Option<Self>) {
        tokio::select! {
            biased;
            () = self.progress.has_news.notified() => {}
            // The task has panicked. The client sees that answers are missing.
            _ = self.task.join_next() => return (self.progress.answers().take(), None),
        }
        let mut answers = self.progress.answers();
        let frames = answers.take();
        let is_complete = answers.is_complete();
        drop(answers);
        (frames, (!is_complete).then_some(self))
    }

    fn into_stream(self) -> impl Stream<Item = Bytes> {
        stream::unfold(Some(self), async |running| Some(running?.next_frames().await))
    }
}
