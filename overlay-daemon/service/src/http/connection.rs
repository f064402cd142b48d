//! Serves one connection.
//!
//! hyper has one timer for an idle connection and for the head of a request, and keeps its buffers meanwhile. So it serves a
//! kept connection only until the client pauses. Thousands of idle connections then take little more than their sockets.

use std::convert::Infallible;
use std::future::ready;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{DefaultBodyLimit, Request};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::time::{Instant, timeout};
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;

use super::idle::IdleConnections;
use super::invalid_head::Socket;
use super::metered::MeteredStream;
use super::{Limits, Routed, Routes, Tunnel, unread_body};

/// A kept connection without a whole head for this long has paused. A burst of connections has buffers for so long.
const PAUSE: Duration = Duration::from_millis(50);
/// The same once a head is known to be slow, since each pause makes hyper parse it again.
const PAUSE_IN_HEAD: Duration = Duration::from_secs(1);

/// How long a client may go on sending after its last answer while the server stops.
const LAST_LINGER: Duration = Duration::from_millis(200);

/// How many headers hyper accepts by default.
const HYPER_MAX_HEADERS: usize = 100;

/// The smallest read buffer that hyper accepts.
const MIN_HEAD_BYTES: usize = 8 * 1_024;

/// What the connections of a server have in common.
pub(super) struct Server {
    pub(super) routes: Routes,
    pub(super) limits: Limits,
    pub(super) idle: IdleConnections,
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
            let mut lingering = pin!(timeout(linger, unread_body::linger(&mut stream)));
            if cancel.run_until_cancelled(&mut lingering).await.is_none() {
                let _ = timeout(LAST_LINGER, lingering).await;
            }
        }
    }

    async fn answer_requests(&self, stream: &mut MeteredStream, cancel: &CancellationToken) -> End {
        let mut head = Bytes::new();
        let mut head_deadline = None;
        // Without the box, an idle connection would keep the memory of this large future.
        while let Some(pause) = Box::pin(self.answer_until_pause(stream, head, cancel)).await {
            head = pause.head;
            if pause.has_had_request {
                head_deadline = None;
            }
            // Some clients send an empty line after a body (RFC 9112, 2.2).
            if head.trim_ascii().is_empty() {
                head = Bytes::new();
                stream.handle_pause();
                if !self.idle.await_request(stream.get_ref(), cancel).await {
                    return End::Idle;
                }
            } else if Instant::now() >= *head_deadline.get_or_insert(Instant::now() + self.limits.head_timeout) {
                break;
            }
        }
        End::Active
    }

    /// Answers requests, of which the first begins with `head`. None when the connection has ended. Errors are the
    /// client's, and it is told: they are not logged.
    async fn answer_until_pause(
        &self,
        stream: &mut MeteredStream,
        head: Bytes,
        cancel: &CancellationToken,
    ) -> Option<Pause> {
        let Self { routes, limits, .. } = self;
        let pause = if head.is_empty() { PAUSE } else { PAUSE_IN_HEAD };
        let mut socket = Socket::new(stream, head);
        let router = TowerToHyperService::new(routes.router.clone());
        let tunnel = Tunnel::default();
        let has_had_request = AtomicBool::new(false);
        let service = service_fn(|request: Request<Incoming>| {
            has_had_request.store(true, Ordering::Relaxed);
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
            Either::Right(Box::pin(async move {
                let mut response = match routed {
                    Routed::Shortcut(answering) => answering.await,
                    Routed::Router(request) => router.call(request).await?,
                };
                reading.announce_close(&mut response);
                response.extensions().get().into_iter().for_each(|far_end| tunnel.adopt(far_end));
                Ok(response)
            }))
        });
        let mut connection = builder(limits, pause).serve_connection(TokioIo::new(&mut socket), service);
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
                return Some(Pause { head, has_had_request: has_had_request.load(Ordering::Relaxed) });
            }
            Err(error) if error.is_parse_too_large() => format!(
                "a request has at most {} headers, and {} bytes of URL and headers: send what is longer in the body of \
                 a POST",
                limits.max_headers,
                max_head_bytes(limits)
            ),
            Err(error) => format!("this is no valid HTTP/1.1 request: {error}"),
            Ok(()) => "the request is not valid".to_owned(),
        };
        let _ = timeout(limits.head_timeout, socket.explain(&detail)).await;
        cancel.run_until_cancelled(tunnel.run(stream)).await;
        None
    }
}

fn builder(limits: &Limits, pause: Duration) -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(if limits.keep_alive { pause } else { limits.head_timeout })
        .keep_alive(limits.keep_alive)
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
