//! Serves one connection.
//!
//! hyper has one timer for an idle connection and for the head of a request, and keeps its buffers meanwhile. So it serves a
//! kept connection only until the client pauses. Thousands of idle connections then take little more than their sockets.

use std::convert::Infallible;
use std::error::Error;
use std::future::ready;
use std::iter::successors;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{DefaultBodyLimit, Request};
use axum::http::StatusCode;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;

use super::head::{self, Progress, Socket};
use super::idle::IdleConnections;
use super::metered::MeteredStream;
use super::{Limits, Routed, Routes, Tunnel, unread_body};
use crate::budget::Shed;

/// A kept connection without a whole head for this long has paused. A burst of connections has buffers for so long.
const PAUSE: Duration = Duration::from_millis(50);

/// How long a client may go on sending after its last answer while the server stops.
const LAST_LINGER: Duration = Duration::from_millis(200);

/// How many headers hyper accepts by default.
const HYPER_MAX_HEADERS: usize = 100;

/// The smallest read buffer that hyper accepts.
const MIN_HEAD_BYTES: usize = 8 * 1_024;

const NO_MEMORY_FOR_HEAD: &str =
    "the memory budget has no room for a long or unfinished head: try again, or raise the memory limit";

/// What the connections of a server have in common.
pub(super) struct Server {
    pub(super) routes: Routes,
    pub(super) limits: Limits,
    pub(super) idle: IdleConnections,
}

/// Why hyper has stopped serving a connection.
enum Stop {
    Paused(Pause),
    /// A head gets this last answer.
    Refused(StatusCode, String),
    Ended,
}

/// The state of a connection whose client has paused.
struct Pause {
    /// The part of the next head that has arrived.
    head: Bytes,
    /// Whether a request has come since the last pause.
    has_had_request: bool,
}

/// How a connection ends.
#[derive(PartialEq, Eq)]
enum End {
    Idle,
    /// The client may still be sending.
    Active,
}

impl Server {
    pub(super) async fn serve(self: Arc<Self>, mut stream: MeteredStream, cancel: CancellationToken) {
        let answering = self.answer_requests(&mut stream, &cancel);
        let end = match self.limits.total_timeout {
            Some(total) => timeout(total, answering).await.unwrap_or(End::Active),
            None => answering.await,
        };
        if let Some(linger) = self.limits.linger
            && end == End::Active
            && !stream.is_evicted()
        {
            stream.handle_pause();
            let mut lingering = pin!(timeout(linger, unread_body::linger(&mut stream)));
            tokio::select! {
                biased;
                () = cancel.cancelled() => drop(timeout(LAST_LINGER, lingering).await),
                _ = &mut lingering => {}
                () = self.idle.await_early_eviction(Instant::now()) => {}
            }
        }
    }

    async fn answer_requests(&self, stream: &mut MeteredStream, cancel: &CancellationToken) -> End {
        let mut head = Bytes::new();
        let mut head_since = None;
        let (status, detail) = loop {
            if self.limits.keep_alive && !self.await_bytes(stream, head_since, cancel).await {
                return if head.is_empty() { End::Idle } else { End::Active };
            }
            stream.account.borrow_buffers().await;
            // Without the box, an idle connection would keep the memory of this large future.
            let pause = match Box::pin(self.answer_until_pause(stream, head, cancel)).await {
                Stop::Paused(pause) => pause,
                Stop::Refused(status, detail) => break (status, detail),
                Stop::Ended => return End::Active,
            };
            stream.handle_pause();
            head = pause.head;
            if pause.has_had_request || head.is_empty() {
                head_since = None;
            }
            if !head.is_empty() {
                head_since.get_or_insert_with(Instant::now);
            }
            if !stream.account.borrow_head(head.len()) {
                drop(head);
                break (StatusCode::SERVICE_UNAVAILABLE, NO_MEMORY_FOR_HEAD.to_owned());
            }
        };
        if status == StatusCode::SERVICE_UNAVAILABLE {
            self.idle.evict_early();
        }
        stream.handle_pause();
        let _ = Box::pin(timeout(self.limits.head_timeout, head::refuse(stream, status, &detail))).await;
        End::Active
    }

    /// Waits until the client sends more. False if the connection has to close instead.
    async fn await_bytes(
        &self,
        stream: &MeteredStream,
        head_since: Option<Instant>,
        cancel: &CancellationToken,
    ) -> bool {
        let waiting = pin!(self.idle.await_bytes(stream.get_ref(), head_since, cancel));
        let Some(deadline) = head_since.map(|since| since + self.limits.head_timeout) else { return waiting.await };
        Instant::now() < deadline && timeout_at(deadline, waiting).await.unwrap_or(false)
    }

    /// Answers requests, of which the first begins with `head`. Errors are the client's, and it is told: they are not logged.
    async fn answer_until_pause(&self, stream: &mut MeteredStream, head: Bytes, cancel: &CancellationToken) -> Stop {
        let Self { routes, limits, .. } = self;
        let pause = if stream.account.has_spare_buffers() { Duration::ZERO } else { PAUSE };
        // Idle connections on the spares would keep all further ones waiting, and probes with them.
        let keep_alive = limits.keep_alive && !stream.account.has_spare_socket();
        let progress = Progress::default();
        let mut socket = Socket::new(stream, head, &progress);
        let router = TowerToHyperService::new(routes.router.clone());
        let tunnel = Tunnel::default();
        let service = service_fn(|request: Request<Incoming>| {
            progress.requests.fetch_add(1, Ordering::Relaxed);
            let (head, body) = request.into_parts();
            if body.is_end_stream()
                && let Some(shortcut) = &routes.shortcut
                && let Some(response) = shortcut.answer(&head)
            {
                return Either::Left(ready(Ok::<_, Infallible>(response)));
            }
            let (request, reading) = unread_body::watch(Request::from_parts(head, body));
            let mut request = request.map(Body::new);
            DefaultBodyLimit::max(limits.max_body_bytes).apply(&mut request);
            let routed = match &routes.shortcut {
                Some(shortcut) => shortcut.begin(request),
                None => Routed::Router(request),
            };
            let router = &router;
            let tunnel = &tunnel;
            let is_answering = &progress.is_answering;
            is_answering.store(true, Ordering::Relaxed);
            Either::Right(Box::pin(async move {
                let mut response = match routed {
                    Routed::Shortcut(answering) => answering.await,
                    Routed::Router(request) => router.call(request).await?,
                };
                is_answering.store(false, Ordering::Relaxed);
                reading.announce_close(&mut response);
                response.extensions().get().into_iter().for_each(|far_end| tunnel.adopt(far_end));
                Ok(response)
            }))
        });
        let mut connection =
            builder(limits, pause).keep_alive(keep_alive).serve_connection(TokioIo::new(&mut socket), service);
        let served = tokio::select! {
            // A request that has arrived is begun first.
            biased;
            served = &mut connection => served,
            () = cancel.cancelled() => {
                std::pin::Pin::new(&mut connection).graceful_shutdown();
                (&mut connection).await
            }
        };
        let head = connection.into_parts().read_buf;
        let detail = match served {
            // hyper starts this timer only once it has written the whole last response.
            Err(error) if error.is_timeout() && limits.keep_alive => {
                // Some clients send an empty line after a body (RFC 9112, 2.2). The copy frees hyper's buffer.
                let head = Bytes::copy_from_slice(head.trim_ascii_start());
                return Stop::Paused(Pause { head, has_had_request: progress.requests.load(Ordering::Relaxed) > 0 });
            }
            Err(error) if is_shed(&error) => {
                stream.reset();
                return Stop::Ended;
            }
            Err(_) if socket.held() == Some(StatusCode::SERVICE_UNAVAILABLE) => NO_MEMORY_FOR_HEAD.to_owned(),
            Err(error) if error.is_parse_too_large() => format!(
                "a request has at most {} headers, and {} bytes of URL and headers: send what is longer in the body of \
                 a POST",
                limits.max_headers,
                max_head_bytes(limits)
            ),
            Err(error) => format!("this is no valid HTTP/1.1 request: {error}"),
            Ok(()) => "the request is not valid".to_owned(),
        };
        if let Some(status) = socket.held() {
            return Stop::Refused(status, detail);
        }
        cancel.run_until_cancelled(tunnel.run(stream, &routes.budget)).await;
        Stop::Ended
    }
}

/// Whether the budget has ended the body of a response.
fn is_shed(error: &hyper::Error) -> bool {
    successors(error.source(), |cause| (*cause).source()).any(<dyn Error>::is::<Shed>)
}

fn builder(limits: &Limits, pause: Duration) -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(if limits.keep_alive { pause } else { limits.head_timeout })
        .max_buf_size(max_head_bytes(limits));
    // With any limit but its own, hyper allocates the headers of each request.
    if limits.max_headers != HYPER_MAX_HEADERS {
        builder.max_headers(limits.max_headers);
    }
    builder
}

fn max_head_bytes(limits: &Limits) -> usize {
    limits.max_head_bytes.max(MIN_HEAD_BYTES)
}
