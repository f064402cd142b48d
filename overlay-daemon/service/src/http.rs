//! An HTTP/1.1 server that stays available under hostile or broken clients: connections, header
//! sizes, body sizes and times are all bounded by [`Limits`].

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::ready;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::extract::{DefaultBodyLimit, Request};
use axum::http::request::Parts;
use axum::response::Response;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;

mod invalid_head;
mod tunnel;
mod unread_body;

use invalid_head::Socket;
pub use tunnel::Tunnel;

/// The pause after a failed accept. The usual cause is a lack of file descriptors, and an
/// immediate retry would fail too.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// How long a client may go on sending after its last answer while the server stops.
const LAST_LINGER: Duration = Duration::from_millis(200);

/// How many headers hyper accepts by default.
const HYPER_MAX_HEADERS: usize = 100;

/// The smallest read buffer that hyper accepts.
const MIN_HEAD_BYTES: usize = 8 * 1_024;

/// What happens to a new connection while there are [`Limits::max_connections`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhenFull {
    /// The oldest one is closed for it. Probes are answered within milliseconds, so the oldest is an idle one.
    CloseOldest,
    /// It waits until another one ends.
    Wait,
}

/// What a server accepts from its clients. The default suits health probes and metrics scrapes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Open connections.
    pub max_connections: usize,
    /// What happens when one more arrives.
    pub when_full: WhenFull,
    /// Whether a connection may carry several requests, one after the other.
    pub keep_alive: bool,
    /// From the accept, or the last response, to the end of a request's head.
    pub head_timeout: Duration,
    /// From the accept to the end of the response; `None` for responses that stream without end.
    pub total_timeout: Option<Duration>,
    /// Header fields of a request. Beyond it: 431.
    pub max_headers: usize,
    /// Bytes of a request's head, at least 8 KiB. Beyond it: 431.
    pub max_head_bytes: usize,
    /// Bytes of a request's body, for handlers that read it with an extractor of axum. Beyond it:
    /// 413.
    pub max_body_bytes: usize,
    /// How long a client may go on sending after its last answer. Without that time, it may see a reset instead.
    pub linger: Option<Duration>,
    /// How long requests that have begun may take to be answered when the server stops.
    pub drain: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_connections: 128,
            when_full: WhenFull::CloseOldest,
            keep_alive: false,
            head_timeout: Duration::from_secs(5),
            total_timeout: Some(Duration::from_secs(10)),
            max_headers: 64,
            max_head_bytes: 16 * 1_024,
            max_body_bytes: 64 * 1_024,
            linger: None,
            drain: Duration::ZERO,
        }
    }
}

/// Answers frequent requests before the router and its middleware, which take longer than a simple answer does.
pub trait Shortcut: Send + Sync {
    /// Answers a request without a body at once, or leaves it to the others.
    fn answer(&self, request: &Parts) -> Option<Response>;

    /// Begins to answer a request, or gives it back for the router.
    fn begin(&self, request: Request) -> Routed<'_>;
}

/// Who answers a request.
#[allow(clippy::large_enum_variant, reason = "it is matched as soon as it is returned")]
pub enum Routed<'a> {
    /// The shortcut does, with this future.
    Shortcut(Pin<Box<dyn Future<Output = Response> + Send + 'a>>),
    /// The router does.
    Router(Request),
}

/// What answers the requests of a server.
#[derive(Clone)]
pub struct Routes {
    router: Router,
    shortcut: Option<Arc<dyn Shortcut>>,
}

impl Routes {
    /// Only those requests reach the router that `shortcut` does not answer.
    pub fn with_shortcut(router: Router, shortcut: impl Shortcut + 'static) -> Self {
        Self { router, shortcut: Some(Arc::new(shortcut)) }
    }
}

impl From<Router> for Routes {
    fn from(router: Router) -> Self {
        Self { router, shortcut: None }
    }
}

/// Serves `routes` until `cancel` is triggered, and then closes every connection: idle ones at once, and the others after
/// their answer or [`Limits::drain`]. `on_accept_error` is called for each failed accept.
pub async fn serve(
    listener: TcpListener,
    routes: impl Into<Routes>,
    limits: Limits,
    on_accept_error: impl Fn(&io::Error),
    cancel: CancellationToken,
) {
    let routes = routes.into();
    let mut connections = JoinSet::new();
    let mut oldest_first: VecDeque<AbortHandle> = VecDeque::new();
    loop {
        let must_wait = limits.when_full == WhenFull::Wait && connections.len() >= limits.max_connections;
        let accepted = tokio::select! {
            () = cancel.cancelled() => break,
            // Frees the results of finished connections.
            Some(_) = connections.join_next() => continue,
            accepted = listener.accept(), if !must_wait => accepted,
        };
        let stream = match accepted {
            Ok((stream, _)) => stream,
            Err(error) => {
                on_accept_error(&error);
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        oldest_first.retain(|connection| !connection.is_finished());
        while oldest_first.len() >= limits.max_connections.max(1) {
            oldest_first.pop_front().inspect(AbortHandle::abort);
        }
        oldest_first.push_back(connections.spawn(serve_connection(
            stream,
            routes.clone(),
            limits,
            cancel.child_token(),
        )));
    }
    drop(listener);
    let _ = tokio::time::timeout(limits.drain, async { while connections.join_next().await.is_some() {} }).await;
    connections.shutdown().await;
}

async fn serve_connection(mut stream: TcpStream, routes: Routes, limits: Limits, cancel: CancellationToken) {
    // The parts of a streamed response must not wait for each other.
    let _ = stream.set_nodelay(true);
    let answering = answer_requests(&mut stream, routes, limits, &cancel);
    match limits.total_timeout {
        Some(total) => tokio::time::timeout(total, answering).await.unwrap_or(()),
        None => answering.await,
    }
    if let Some(linger) = limits.linger {
        let mut lingering = pin!(tokio::time::timeout(linger, unread_body::linger(&mut stream)));
        if cancel.run_until_cancelled(&mut lingering).await.is_none() {
            let _ = tokio::time::timeout(LAST_LINGER, lingering).await;
        }
    }
}

/// Answers the requests of a connection. Errors are the client's, and it is told: they are not logged.
async fn answer_requests(stream: &mut TcpStream, routes: Routes, limits: Limits, cancel: &CancellationToken) {
    let max_headers = limits.max_headers;
    let max_bytes = limits.max_head_bytes.max(MIN_HEAD_BYTES);
    let mut socket = Socket::new(stream);
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(limits.head_timeout)
        .keep_alive(limits.keep_alive)
        .max_buf_size(max_bytes);
    // With any limit but its own, hyper allocates the headers of each request.
    if max_headers != HYPER_MAX_HEADERS {
        builder.max_headers(max_headers);
    }
    let router = TowerToHyperService::new(routes.router);
    let tunnel = Tunnel::default();
    let service = service_fn(|request: Request<Incoming>| {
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
    let served = {
        let mut connection = pin!(builder.serve_connection(TokioIo::new(&mut socket), service));
        tokio::select! {
            // A request that has arrived is begun first.
            biased;
            served = &mut connection => served,
            () = cancel.cancelled() => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        }
    };
    let detail = match served {
        Err(error) if error.is_parse_too_large() => format!(
            "a request has at most {max_headers} headers, and {max_bytes} bytes of URL and headers: send what is \
             longer in the body of a POST"
        ),
        Err(error) => format!("this is no valid HTTP/1.1 request: {error}"),
        Ok(()) => "the request is not valid".to_owned(),
    };
    let _ = tokio::time::timeout(limits.head_timeout, socket.explain(&detail)).await;
    cancel.run_until_cancelled(tunnel.run(stream)).await;
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use axum::routing::{get, post};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    struct Server {
        address: SocketAddr,
        cancel: CancellationToken,
        tasks: JoinSet<()>,
    }

    impl Server {
        async fn start(limits: Limits) -> Self {
            let router = Router::new()
                .route("/", get(async || "hello"))
                .route("/length", post(async |body: String| body.len().to_string()))
                .route("/hang", get(std::future::pending::<()>));
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let cancel = CancellationToken::new();
            let mut tasks = JoinSet::new();
            tasks.spawn(serve(listener, router, limits, |error| panic!("{error}"), cancel.clone()));
            Self { address, cancel, tasks }
        }

        /// Sends `request` and returns all that comes back until the server closes.
        async fn exchange(&self, request: &str) -> String {
            let mut stream = TcpStream::connect(self.address).await.unwrap();
            stream.write_all(request.as_bytes()).await.unwrap();
            let mut response = Vec::new();
            // A server that rejects a request may reset the connection after its response.
            let _ = stream.read_to_end(&mut response).await;
            String::from_utf8(response).unwrap()
        }
    }

    /// I-10: idle connections do not keep a probe out.
    #[tokio::test]
    async fn a_full_server_closes_the_oldest_connection() {
        let server = Server::start(Limits { max_connections: 8, ..Limits::default() }).await;
        let mut idle = Vec::new();
        for _ in 0..=8 {
            idle.push(TcpStream::connect(server.address).await.unwrap());
        }
        assert!(server.exchange("GET / HTTP/1.1\r\nhost: a\r\n\r\n").await.ends_with("hello"));
        assert_eq!(idle[0].read(&mut [0]).await.unwrap_or(0), 0);
    }

    #[tokio::test]
    async fn a_request_that_has_begun_is_answered_after_the_stop() {
        let server = Server::start(Limits { drain: Duration::from_secs(300), ..Limits::default() }).await;
        let mut stream = TcpStream::connect(server.address).await.unwrap();
        let head = "POST /length HTTP/1.1\r\nhost: a\r\nexpect: 100-continue\r\ncontent-length: 2\r\n\r\n";
        stream.write_all(head.as_bytes()).await.unwrap();
        stream.read_exact(&mut [0; "HTTP/1.1 100 Continue\r\n\r\n".len()]).await.unwrap();
        server.cancel.cancel();
        while TcpStream::connect(server.address).await.is_ok() {}
        stream.write_all(b"ab").await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 200 ") && response.ends_with('2'), "{response}");
    }

    #[tokio::test]
    async fn requests_beyond_a_limit_are_rejected() {
        let server = Server::start(Limits { max_body_bytes: 10, ..Limits::default() }).await;
        let headers = "x: y\r\n".repeat(64);
        let long_value = "y".repeat(17_000);
        let cases = [
            (format!("GET / HTTP/1.1\r\nhost: a\r\n{headers}\r\n"), "431"),
            (format!("GET / HTTP/1.1\r\nx: {long_value}\r\n\r\n"), "431"),
            ("POST /length HTTP/1.1\r\nhost: a\r\ncontent-length: 10\r\n\r\n0123456789".to_owned(), "200"),
            ("POST /length HTTP/1.1\r\nhost: a\r\ncontent-length: 11\r\n\r\n0123456789a".to_owned(), "413"),
        ];
        for (request, status) in cases {
            let response = server.exchange(&request).await;
            assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{request:.60}: {response:.200}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_ends_at_the_total_timeout() {
        let server = Server::start(Limits::default()).await;
        assert_eq!(server.exchange("GET /hang HTTP/1.1\r\nhost: a\r\n\r\n").await, "");
    }

    #[tokio::test]
    async fn cancelling_closes_open_connections() {
        let mut server = Server::start(Limits { total_timeout: None, ..Limits::default() }).await;
        let mut open = TcpStream::connect(server.address).await.unwrap();
        open.write_all(b"GET /hang HTTP/1.1\r\nhost: a\r\n\r\n").await.unwrap();
        server.cancel.cancel();
        server.tasks.join_next().await.unwrap().unwrap();
        assert_eq!(open.read(&mut [0]).await.unwrap_or(0), 0);
    }
}
