//! An HTTP/1.1 server that stays available under hostile or broken clients: connections, header
//! sizes, body sizes and times are all bounded by [`Limits`].

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::response::Response;
use rustix::io::Errno;
use tokio::net::TcpListener;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::budget::Budget;

mod pool;
mod metered;
mod head;
mod tunnel;
mod unread_body;
mod idle;
mod connection;

use idle::IdleConnections;
use metered::MeteredStream;
use pool::{Account, Pool};
pub use pool::{HYPER_BUFFER_BYTES, RECEIVE_BUFFER_BYTES, SERVED_BYTES, SPARES};
pub use tunnel::Tunnel;

/// The pause after a failed accept. The usual cause is a lack of file descriptors, and an
/// immediate retry would fail too.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// How often a connection that waits for room looks whether the budget has some.
const ROOM_INTERVAL: Duration = Duration::from_millis(100);

/// What happens to a new connection while there are [`Limits::max_connections`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhenFull {
    /// The oldest one is closed for it. Probes are answered within milliseconds, so the oldest is an idle one.
    CloseOldest,
    /// The one that has been idle for longest is closed for it. Without an idle one, it waits until another one ends.
    Wait,
}

/// What a server accepts from its clients. The default suits health probes and metrics scrapes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Open connections. With [`WhenFull::Wait`], a small budget lowers this.
    pub max_connections: usize,
    /// What happens when one more arrives.
    pub when_full: WhenFull,
    /// Whether a connection may carry several requests, one after the other. It may then be idle for any time.
    pub keep_alive: bool,
    /// From the accept to the end of a request's head. With `keep_alive`, it counts from the head's first bytes.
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
    budget: Arc<Budget>,
}

impl Routes {
    /// Only those requests reach the router that `shortcut` does not answer.
    pub fn with_shortcut(router: Router, shortcut: impl Shortcut + 'static) -> Self {
        Self { router, shortcut: Some(Arc::new(shortcut)), budget: Arc::default() }
    }

    /// Counts the memory of connections in `budget`. Refusing requests is up to the routes.
    #[must_use]
    pub fn with_budget(self, budget: Arc<Budget>) -> Self {
        Self { budget, ..self }
    }
}

impl From<Router> for Routes {
    fn from(router: Router) -> Self {
        Self { router, shortcut: None, budget: Arc::default() }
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
    let pool = Pool::new(Arc::clone(&routes.budget), !metered::has_low_water(&listener));
    let mut is_limited = false;
    let server = Arc::new(connection::Server { routes, limits, idle: IdleConnections::new() });
    let mut connections = JoinSet::new();
    let mut oldest_first: VecDeque<AbortHandle> = VecDeque::new();
    loop {
        if !is_limited && pool.budget.limit().is_some() {
            metered::limit_new_sockets(&listener);
            is_limited = true;
        }
        let accepted = tokio::select! {
            biased;
            () = cancel.cancelled() => break,
            // Frees the results of finished connections.
            Some(_) = connections.join_next() => continue,
            accepted = listener.accept() => accepted,
        };
        let stream = match accepted {
            Ok((stream, _)) => stream,
            Err(error) => {
                on_accept_error(&error);
                if lacks_descriptors(&error) && !connections.is_empty() {
                    let _ = timeout(ACCEPT_RETRY_DELAY, server.idle.make_room(&mut connections)).await;
                } else {
                    sleep(ACCEPT_RETRY_DELAY).await;
                }
                continue;
            }
        };
        let account = tokio::select! {
            biased;
            account = await_room(&server, &pool, &mut connections) => account,
            () = cancel.cancelled() => break,
        };
        let stream = MeteredStream::new(stream, account, is_limited);
        let connection = connections.spawn(Arc::clone(&server).serve(stream, cancel.child_token()));
        if limits.when_full == WhenFull::CloseOldest {
            oldest_first.retain(|connection| !connection.is_finished());
            while oldest_first.len() >= limits.max_connections.max(1) {
                oldest_first.pop_front().inspect(AbortHandle::abort);
            }
            oldest_first.push_back(connection);
        }
    }
    drop(listener);
    let _ = timeout(limits.drain, async { while connections.join_next().await.is_some() {} }).await;
    connections.shutdown().await;
}

/// Waits until a further connection has a slot and its memory. Connections without a request make way for it.
async fn await_room(server: &connection::Server, pool: &Arc<Pool>, connections: &mut JoinSet<()>) -> Account {
    loop {
        let slots = server.limits.max_connections.min(pool.max_connections()).max(1);
        let has_slot = server.limits.when_full == WhenFull::CloseOldest || connections.len() < slots;
        if has_slot && let Some(account) = pool.open_account() {
            return account;
        }
        let _ = timeout(ROOM_INTERVAL, server.idle.make_room(connections)).await;
    }
}

fn lacks_descriptors(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use axum::routing::{get, post};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;

    struct Server {
        address: SocketAddr,
        cancel: CancellationToken,
        tasks: JoinSet<()>,
    }

    impl Server {
        async fn start(limits: Limits) -> Self {
            Self::start_in(Arc::default(), limits).await
        }

        async fn start_in(budget: Arc<Budget>, limits: Limits) -> Self {
            let router = Router::new()
                .route("/", get(async || "hello"))
                .route("/length", post(async |body: String| body.len().to_string()))
                .route("/hang", get(std::future::pending::<()>));
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let cancel = CancellationToken::new();
            let mut tasks = JoinSet::new();
            let routes = Routes::from(router).with_budget(budget);
            tasks.spawn(serve(listener, routes, limits, |error| panic!("{error}"), cancel.clone()));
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

    const REQUEST: &str = "GET / HTTP/1.1\r\nhost: a\r\n\r\n";
    const KEPT: Limits = Limits {
        max_connections: 4,
        when_full: WhenFull::Wait,
        keep_alive: true,
        head_timeout: Duration::from_secs(2),
        total_timeout: None,
        max_headers: 64,
        max_head_bytes: 8_192,
        max_body_bytes: 0,
        linger: None,
        drain: Duration::ZERO,
    };

    impl Server {
        async fn send(&self, bytes: &str) -> TcpStream {
            let mut stream = TcpStream::connect(self.address).await.unwrap();
            stream.write_all(bytes.as_bytes()).await.unwrap();
            stream
        }

        async fn answered_connection(&self) -> TcpStream {
            let mut stream = self.send("").await;
            assert!(is_answered(&mut stream, REQUEST).await);
            stream
        }

        /// Returns when a head that begins now has timed out.
        async fn outlast_the_head_timeout(&self) {
            assert_eq!(self.exchange("GET / HT").await, "");
        }
    }

    async fn is_answered(stream: &mut TcpStream, request: &str) -> bool {
        let _ = stream.write_all(request.as_bytes()).await;
        let mut response = Vec::new();
        while !response.ends_with(b"hello") {
            let Ok(1..) = stream.read_buf(&mut response).await else { return false };
        }
        true
    }

    #[tokio::test]
    async fn only_a_head_that_has_begun_has_a_time_limit() {
        let server = Server::start(KEPT).await;
        let mut kept = server.answered_connection().await;
        let mut unused = server.send("").await;
        server.outlast_the_head_timeout().await;
        assert!(is_answered(&mut kept, REQUEST).await && is_answered(&mut unused, REQUEST).await);
    }

    #[tokio::test]
    async fn a_head_may_arrive_in_parts_with_pauses() {
        let server = Server::start(Limits { head_timeout: Duration::from_secs(300), ..KEPT }).await;
        let clock = Server::start(KEPT).await;
        let (first, rest) = REQUEST.split_at(9);
        let mut slow = server.send(first).await;
        clock.outlast_the_head_timeout().await;
        assert!(is_answered(&mut slow, rest).await);
    }

    #[tokio::test]
    async fn a_new_connection_takes_the_slot_of_the_longest_idle_one() {
        let server = Server::start(KEPT).await;
        let busy = server.send("GET /hang HTTP/1.1\r\nhost: a\r\n\r\n").await;
        let mut used_again = server.answered_connection().await;
        let mut longest_idle = server.answered_connection().await;
        server.outlast_the_head_timeout().await;
        assert!(is_answered(&mut used_again, REQUEST).await);
        server.outlast_the_head_timeout().await;

        let _new = [server.answered_connection().await, server.answered_connection().await];
        assert!(!is_answered(&mut longest_idle, REQUEST).await);
        assert!(is_answered(&mut used_again, REQUEST).await);
        assert_eq!(busy.try_read(&mut [0]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
    }

    #[tokio::test]
    async fn an_unfinished_head_makes_way_before_an_idle_connection() {
        let server = Server::start(Limits { max_connections: 2, head_timeout: Duration::from_secs(300), ..KEPT }).await;
        let clock = Server::start(KEPT).await;
        let mut idle = server.answered_connection().await;
        let mut unfinished = server.send("GET / HT").await;
        clock.outlast_the_head_timeout().await;

        let _new = server.answered_connection().await;
        assert_eq!(unfinished.read(&mut [0]).await.unwrap_or(0), 0);
        assert!(is_answered(&mut idle, REQUEST).await);
    }

    #[tokio::test]
    async fn a_full_budget_answers_short_heads_and_refuses_long_ones() {
        let budget = Arc::new(Budget::fixed(overlay_shared_state::ByteCounter::default(), 8 << 20, ()));
        let limits = Limits { max_connections: 200, max_head_bytes: 64 << 10, linger: Some(Duration::MAX), ..KEPT };
        let server = Server::start_in(Arc::clone(&budget), limits).await;
        let long_request = |length| format!("GET / HTTP/1.1\r\nconnection: close\r\nx: {}\r\n\r\n", "y".repeat(length));
        assert!(server.exchange(&long_request(40_000)).await.ends_with("hello"));
        let mut kept = Vec::new();
        for _ in 0..2 * SPARES {
            kept.push(server.answered_connection().await);
        }

        let _others = budget.count(8 << 20);
        for stream in &mut kept {
            assert!(is_answered(stream, REQUEST).await && is_answered(stream, REQUEST).await);
        }
        // The first two reads bring the shorter head whole.
        for length in [9_000, 40_000] {
            let refusal = server.exchange(&long_request(length)).await;
            assert!(refusal.starts_with("HTTP/1.1 503 ") && refusal.contains("retry-after: 1"), "{refusal}");
        }
    }

    #[tokio::test]
    async fn a_connection_beyond_the_budget_makes_way_with_its_answer() {
        let budget = Arc::new(Budget::fixed(overlay_shared_state::ByteCounter::default(), 8 << 20, ()));
        let server = Server::start_in(Arc::clone(&budget), KEPT).await;
        let _others = budget.count(8 << 20);
        let mut stream = server.send(REQUEST).await;
        let mut response = Vec::new();
        while !response.ends_with(b"hello") {
            assert_ne!(stream.read_buf(&mut response).await.unwrap(), 0);
        }
        assert!(String::from_utf8(response).unwrap().contains("connection: close"));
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
