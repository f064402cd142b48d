//! Probes a daemon as a kubelet does: `/readyz` for its readiness, and `/metrics` for its sessions and objects.

use std::net::SocketAddr;
use std::time::Duration;

use hyper::StatusCode;
use overlay_api::daemon_admin::admin_client::get;
use overlay_api::daemon_admin::daemon_metrics::DaemonMetrics;
use overlay_protocol::report::{Readyz, metric_names};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};

use super::lifecycle::{FailedCondition, Gauges, ProbeResult};
use super::plan::FileHashes;

/// Time between two probes while a daemon is not ready.
const STARTING_INTERVAL: Duration = Duration::from_millis(200);
/// Time between two probes while it is ready.
const READY_INTERVAL: Duration = Duration::from_secs(1);
/// The same while all programs are ready, and no table shows their sessions. A probe costs a daemon more than an idle
/// second.
const CALM_INTERVAL: Duration = Duration::from_secs(5);
/// Average time between two probes of any programs, at least. Else those of a large mesh starve its handshakes.
const SPACING: Duration = Duration::from_millis(25);
/// Time for both responses together.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Size of one response in bytes.
const MAX_RESPONSE: usize = 4 << 20;
/// Failed conditions that are reported.
const MAX_FAILED: usize = 16;

/// What to ask for the readiness of a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Probe {
    /// A daemon's admin server.
    Daemon(SocketAddr),
    /// A sidecar, which is ready when it answers at all.
    Sidecar(SocketAddr),
}

/// One probe of one member.
pub(super) struct ProbeReport {
    pub(super) member: usize,
    pub(super) began_at: Instant,
    pub(super) result: ProbeResult,
    /// The files that a daemon runs, if it has answered.
    pub(super) running: Option<FileHashes>,
}

/// What a program has answered.
#[derive(Debug, PartialEq, Eq)]
struct Answer {
    result: ProbeResult,
    running: Option<FileHashes>,
}

/// Probes the program again and again, and sends the results. Ends when nobody receives them.
/// While `calm` is true, it asks seldom and only for readiness.
pub(super) async fn watch(
    member: usize,
    member_count: usize,
    target: Probe,
    mut calm: watch::Receiver<bool>,
    results: mpsc::Sender<ProbeReport>,
) {
    let min_interval = SPACING * u32::try_from(member_count).unwrap_or(u32::MAX);
    loop {
        let is_calm = *calm.borrow_and_update();
        let began_at = Instant::now();
        let answer = timeout(TIMEOUT, probe(target, !is_calm)).await.ok().flatten();
        let Answer { result, running } = answer.unwrap_or(Answer { result: ProbeResult::Unreachable, running: None });
        let interval = match result {
            ProbeResult::Ready { .. } if is_calm => CALM_INTERVAL,
            ProbeResult::Ready { .. } => READY_INTERVAL,
            ProbeResult::NotReady { .. } | ProbeResult::Unreachable => STARTING_INTERVAL,
        };
        if results.send(ProbeReport { member, began_at, result, running }).await.is_err() {
            return;
        }
        tokio::select! {
            () = sleep(interval.max(min_interval)) => {}
            Ok(()) = calm.changed(), if is_calm => {}
        }
    }
}

/// `None` if there is no HTTP response.
async fn probe(target: Probe, reads_metrics: bool) -> Option<Answer> {
    let admin = match target {
        Probe::Daemon(admin) => admin,
        Probe::Sidecar(listen) => {
            get(listen, "/healthz", MAX_RESPONSE).await?;
            return Some(Answer { result: ProbeResult::Ready { gauges: None }, running: None });
        }
    };
    let (status, body) = get(admin, "/readyz", MAX_RESPONSE).await?;
    let readyz: Option<Readyz> = serde_json::from_str(&body).ok();
    let running =
        readyz.as_ref().map(|readyz| FileHashes { config: readyz.config.clone(), peers: readyz.peers.clone() });
    let metrics = if reads_metrics { get(admin, "/metrics", MAX_RESPONSE).await } else { None };
    let metrics = metrics.filter(|(status, _)| *status == StatusCode::OK);
    let gauges = metrics.map(|(_, text)| gauges_of(DaemonMetrics(&text)));
    let result = match status {
        StatusCode::OK => ProbeResult::Ready { gauges },
        _ => ProbeResult::NotReady { failed: failed_conditions(readyz), gauges },
    };
    Some(Answer { result, running })
}

fn gauges_of(metrics: DaemonMetrics<'_>) -> Gauges {
    Gauges { sessions: metrics.sum(metric_names::SESSIONS_ACTIVE), unpaired_objects: metrics.unpaired_objects() }
}

fn failed_conditions(readyz: Option<Readyz>) -> Vec<FailedCondition> {
    let conditions = readyz.map(|readyz| readyz.conditions).unwrap_or_default();
    let failed = conditions.into_iter().filter(|condition| !condition.ok).take(MAX_FAILED);
    failed.map(|condition| FailedCondition { name: condition.name.into_owned(), reason: condition.reason }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::task::JoinSet;

    fn no_peers() -> Vec<FailedCondition> {
        vec![FailedCondition { name: "peers".into(), reason: "0 of 2".into() }]
    }

    #[test]
    fn failed_conditions_are_found() {
        let table = [
            (
                r#"{"ready":false,"config":"0","peers":"1","conditions":[{"name":"bus","ok":true,"reason":""},{"name":"peers","ok":false,"reason":"0 of 2"}]}"#,
                no_peers(),
            ),
            (r#"{"ready":true,"config":"0","peers":"1","conditions":[{"name":"bus","ok":true}]}"#, vec![]),
            ("{}", vec![]),
            ("Service Unavailable", vec![]),
        ];
        for (body, want) in table {
            assert_eq!(failed_conditions(serde_json::from_str(body).ok()), want, "{body}");
        }
    }

    /// A server that answers two requests, each on its own connection.
    fn serve(servers: &mut JoinSet<()>, readyz: &'static str) -> SocketAddr {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        listener.set_nonblocking(true).unwrap();
        let listener = TcpListener::from_std(listener).unwrap();
        let metrics = "HTTP/1.1 200 OK\r\n\r\noverlay_sessions_active 2\noverlay_objects_unpaired 3\n";
        servers.spawn(async move {
            for response in [readyz, metrics] {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut seen = [0; 1024];
                assert!(stream.read(&mut seen).await.unwrap() > 0);
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });
        address
    }

    #[tokio::test]
    async fn responses_become_a_probe_result() {
        let probe = async |target, reads_metrics| probe(target, reads_metrics).await.map(|answer| answer.result);
        let ok = "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";
        let no = "HTTP/1.1 503 Service Unavailable\r\n\r\n{\"config\":\"0\",\"peers\":\"1\",\"conditions\":[{\"name\":\"peers\",\"ok\":false,\"reason\":\"0 of 2\"}]}";
        let gauges = Some(Gauges { sessions: Some(2), unpaired_objects: 3 });
        let mut servers = JoinSet::new();
        assert_eq!(probe(Probe::Daemon(serve(&mut servers, ok)), true).await, Some(ProbeResult::Ready { gauges }));
        assert_eq!(
            probe(Probe::Daemon(serve(&mut servers, no)), true).await,
            Some(ProbeResult::NotReady { failed: no_peers(), gauges })
        );
        assert_eq!(probe(Probe::Daemon(serve(&mut servers, "SSH-2.0-x\r\n\r\n")), true).await, None, "not HTTP");
        let refusal = "HTTP/1.1 401 Unauthorized\r\n\r\n";
        let answered = Some(ProbeResult::Ready { gauges: None });
        assert_eq!(probe(Probe::Daemon(serve(&mut servers, ok)), false).await, answered, "without /metrics");
        assert_eq!(probe(Probe::Sidecar(serve(&mut servers, refusal)), true).await, answered);
        assert_eq!(probe(Probe::Daemon("127.0.0.1:1".parse().unwrap()), true).await, None, "nobody listens");
    }
}
