//! Requests over real connections.

use std::net::SocketAddr;
use std::time::Duration;

use overlay_protocol::report::Condition;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::*;

struct Server {
    address: SocketAddr,
    report: watch::Sender<ReadinessReport>,
    metrics: Arc<Metrics>,
    cancel: CancellationToken,
    tasks: JoinSet<()>,
}

async fn start() -> Server {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let metrics = Arc::new(Metrics::new(true, "0123456789abcdef").unwrap());
    metrics.inflight(Some("mesh-1")).set(0);
    let (report, receiver) = watch::channel(ReadinessReport::default());
    let admin = Admin {
        metrics: Arc::clone(&metrics),
        check_readiness: Box::new(move || receiver.borrow().clone()),
        heartbeat: watch::channel(Heartbeat::default()).1,
        draining: watch::channel(false).1,
        running: watch::channel(RunningConfig { config: "0123456789abcdef".into(), peers: "fedcba98".into() }).1,
        clock: Clock::start(),
    };
    let cancel = CancellationToken::new();
    let mut tasks = JoinSet::new();
    tasks.spawn(serve(listener, admin, cancel.clone()));
    Server { address, report, metrics, cancel, tasks }
}

impl Server {
    /// Sends `request`, and returns all of the response.
    async fn exchange(&self, request: &str) -> String {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer).await;
        String::from_utf8(answer).unwrap()
    }

    async fn get(&self, path: &str) -> String {
        self.exchange(&format!("GET {path} HTTP/1.1\r\nhost: admin\r\n\r\n")).await
    }
}

/// A2, I-10, G-8
#[tokio::test]
async fn a2_only_four_paths_exist() {
    let server = start().await;
    let ok = "HTTP/1.1 200 OK";
    assert!(server.get("/healthz").await.starts_with(ok));
    let version = server.get("/version").await;
    assert!(version.starts_with(ok) && version.contains("{\"name\":\"overlay-daemon\",\"version\":\""), "{version}");
    let metrics = server.get("/metrics").await;
    assert!(metrics.contains("content-type: text/plain; version=0.0.4"), "{metrics}");
    assert!(metrics.contains("\noverlay_inflight{peer=\"mesh-1\",amnesia=\"on\"} 0\n"), "{metrics}");
    assert!(metrics.contains("request_latency_seconds_count{route=\"admin_version\",amnesia=\"on\"} 1\n"), "{metrics}");
    let long = format!("GET /{} HTTP/1.1\r\nhost: a\r\n\r\n", "a".repeat(20_000));
    let headers = format!("GET /healthz HTTP/1.1\r\nhost: a\r\n{}\r\n", "x: y\r\n".repeat(64));
    let heavy = format!("GET /healthz HTTP/1.1\r\nx: {}\r\n\r\n", "y".repeat(17_000));
    for (request, want) in [
        ("GET /sessions HTTP/1.1\r\nhost: a\r\n\r\n", "404"),
        ("GET / HTTP/1.1\r\nhost: a\r\n\r\n", "404"),
        ("GET /../metrics HTTP/1.1\r\nhost: a\r\n\r\n", "404"),
        ("GET /metrics/ HTTP/1.1\r\nhost: a\r\n\r\n", "404"),
        ("POST /metrics HTTP/1.1\r\nhost: a\r\n\r\n", "405"),
        ("TRACE /healthz HTTP/1.1\r\nhost: a\r\n\r\n", "405"),
        ("CONNECT a:1 HTTP/1.1\r\nhost: a:1\r\n\r\n", "4"),
        ("GET /\0 HTTP/1.1\r\nhost: a\r\n\r\n", "400"),
        (&headers, "431"),
        (&heavy, "431"),
    ] {
        let answer = server.exchange(request).await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {want}")), "{request:.60}: {answer:.200}");
    }
    // HTTP/2 is not supported.
    let answer = server.exchange("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await;
    assert!(answer.is_empty() || answer.starts_with("HTTP/1.1 4"), "{answer:.200}");
    let answer = server.exchange(&long).await;
    assert!(answer.starts_with("HTTP/1.1 4"), "{answer:.200}");
}

/// I-6: `/readyz` shows the current report.
#[tokio::test]
async fn readyz_shows_the_report() {
    let server = start().await;
    let condition = |name: &'static str, ok, reason: &str| Condition {
        name: name.into(),
        ok,
        reason: reason.into(),
        since_ms: 7,
        peers: None,
    };
    let peers = "0 of 2 peers";
    server.report.send_replace(ReadinessReport {
        ready: false,
        has_joined: false,
        conditions: vec![condition("bus", true, ""), condition("peers", false, peers)],
    });
    let answer = server.get("/readyz").await;
    assert!(answer.starts_with("HTTP/1.1 503 ") && answer.contains("\r\nretry-after: 1\r\n"), "{answer}");
    let body = "{\"ready\":false,\"config\":\"0123456789abcdef\",\"peers\":\"fedcba98\",\"conditions\":[{\"name\":\"bus\",\"ok\":true,\"reason\":\"\",\"since_ms\":7},{\"name\":\"peers\",\"ok\":false,\"reason\":\"0 of 2 peers\",\"since_ms\":7}]";
    let body = format!("{body},\"version\":\"{}\",\"joined\":false}}", env!("CARGO_PKG_VERSION"));
    assert!(answer.ends_with(&body), "{answer}");

    server.report.send_replace(ReadinessReport {
        ready: true,
        has_joined: false,
        conditions: vec![condition("bus", true, "")],
    });
    assert!(server.get("/readyz?joined").await.starts_with("HTTP/1.1 503 "));
    server.report.send_modify(|report| report.has_joined = true);
    assert!(server.get("/readyz?joined").await.starts_with("HTTP/1.1 200 "));
    server.report.send_modify(|report| report.has_joined = false);
    let answer = server.get("/readyz").await;
    assert!(answer.starts_with("HTTP/1.1 200 ") && !answer.contains("retry-after"), "{answer}");
}

/// A1: a probe is answered although more clients than allowed are sending incomplete requests.
#[tokio::test]
async fn a1_slow_heads_do_not_keep_probes_out() {
    let server = start().await;
    let mut slow = Vec::new();
    for _ in 0..=MAX_CONNECTIONS {
        let mut stream = TcpStream::connect(server.address).await.unwrap();
        stream.write_all(b"GET /healthz HTTP/1.1\r\n").await.unwrap();
        slow.push(stream);
    }
    assert!(server.get("/healthz").await.ends_with("ok\n"));
    assert_eq!(slow[0].read(&mut [0; 64]).await.unwrap_or(0), 0, "the oldest connection is closed");
    assert!(server.metrics.render().is_ok());
}

#[tokio::test(start_paused = true)]
async fn a1_an_incomplete_request_times_out() {
    let server = start().await;
    let mut stream = TcpStream::connect(server.address).await.unwrap();
    stream.write_all(b"GET /healthz HTTP/1.1\r\n").await.unwrap();
    let from = tokio::time::Instant::now();
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer).await;
    assert!(from.elapsed() <= Limits::default().head_timeout + Duration::from_millis(10), "{:?}", from.elapsed());
    assert!(answer.is_empty() || answer.starts_with(b"HTTP/1.1 4"));
}

#[tokio::test]
async fn cancelling_stops_the_server() {
    let mut server = start().await;
    let _open = TcpStream::connect(server.address).await.unwrap();
    server.cancel.cancel();
    server.tasks.join_next().await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn healthz_fails_only_if_a_running_hub_hangs() {
    let running = Heartbeat { at: Clock::start().now(), ..Heartbeat::default() };
    for (case, heartbeat, is_draining, seconds, status) in [
        ("slow", running, false, 119, 200),
        ("hanging", running, false, 122, 503),
        ("overloaded", Heartbeat { at: running.at.after(590_000), queue_utilization: 100, ..running }, false, 600, 200),
        ("before its first turn", Heartbeat::default(), false, 600, 200),
        ("starting", Heartbeat { is_starting: true, ..running }, false, 600, 200),
        ("draining", running, true, 600, 200),
    ] {
        let admin = Admin {
            metrics: Arc::new(Metrics::new(true, "0").unwrap()),
            check_readiness: Box::new(ReadinessReport::default),
            heartbeat: watch::channel(heartbeat).1,
            draining: watch::channel(is_draining).1,
            running: watch::channel(RunningConfig { config: "0".into(), peers: "0".into() }).1,
            clock: Clock::start(),
        };
        tokio::time::advance(Duration::from_secs(seconds)).await;
        assert_eq!(healthz(State(Arc::new(admin))).await.0, status, "{case}");
    }
}
