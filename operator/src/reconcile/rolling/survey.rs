//! What the pods of a mesh are doing, and what their daemons say about sessions, objects and values.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::StreamExt;
use hyper::StatusCode;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use tokio::time::{Instant, timeout, timeout_at};

use crate::admin_client;
use crate::build::{ADMIN_PORT, labels, names};
use crate::daemon_metrics::DaemonMetrics;
use crate::reconcile::dereference::Reader;
use crate::reconcile::problem::Problem;
use crate::values::ValueReport;

/// How many daemons are queried at the same time.
const CONCURRENCY: usize = 32;
/// The time limit for one daemon's response.
const DAEMON_TIMEOUT: Duration = Duration::from_secs(2);
/// The time limit for the responses of all daemons, or of each [`DAEMONS_PER_TIMEOUT`] of a large mesh.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(4);
const DAEMONS_PER_TIMEOUT: usize = 250;
/// How many bytes of metrics are read: several times what a daemon sends.
const MAX_METRICS: usize = 1 << 20;
/// How long a pod is waited for, before it counts as one that doesn't become ready or end by itself. It is shorter than
/// the time for which a new daemon waits for its sessions.
const START_TIME: SignedDuration = SignedDuration::from_secs(60);

/// What a daemon's metrics say. Unlike its other answers, they have had the same names since version 0.2.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::reconcile) struct Report {
    /// With how many peers it has a session. Daemons of version 0.1 don't say that.
    pub sessions: Option<usize>,
    /// How many peers it is configured with.
    pub peers: usize,
    /// How many objects it keeps.
    pub kept: usize,
    /// How many of these have no other keeper.
    pub only_copies: usize,
    /// None if its version has no values.
    pub values: Option<ValueReport>,
}

impl Report {
    fn parse(text: &str) -> Self {
        let metrics = DaemonMetrics(text);
        let count = |value: Option<u64>| usize::try_from(value?).ok();
        let kept = count(metrics.value_with("overlay_objects", r#"role="kept""#)).unwrap_or(0);
        let unpaired = count(metrics.value("overlay_objects_unpaired")).unwrap_or(0);
        let peers = count(metrics.value("overlay_peers_configured"));
        Self {
            sessions: count(metrics.value("overlay_peers_connected")),
            peers: peers.unwrap_or(0),
            kept,
            only_copies: if peers == Some(0) { kept } else { unpaired },
            values: ValueReport::parse(metrics),
        }
    }
}

/// One ordinal of a StatefulSet.
#[derive(Clone, Debug, Default)]
pub(super) struct Member {
    pub name: String,
    /// None if there is no pod, or it is being deleted.
    pub pod: Option<Pod>,
    /// Its daemon runs, and may hold messages.
    pub is_running: bool,
    /// Its daemon is ready, which includes that it has the recent messages of its peers.
    pub is_ready: bool,
    /// It is stopping, or has just been created and is not ready yet.
    pub is_changing: bool,
    /// It should have ended a while ago, as on a lost node.
    pub is_overdue: bool,
    /// It is not ready, and its daemon has not run for long.
    pub is_starting: bool,
    /// Its daemon has been restarted in this pod.
    pub has_crashed: bool,
    /// Kubernetes has marked it as not ready, although its kubelet last said that it is. That happens on a lost node.
    pub is_lost: bool,
    /// None if its daemon has an address, and does not answer.
    pub report: Option<Report>,
}

impl Member {
    fn new(name: String, pod: Option<Pod>, now: Timestamp) -> Self {
        let is_recent = |at: Timestamp| now.duration_since(at) < START_TIME;
        let absent = Self { name, is_starting: true, report: Some(Report::default()), ..Self::default() };
        let Some(pod) = pod else { return absent };
        if let Some(due) = &pod.metadata.deletion_timestamp {
            return Self { is_changing: true, is_overdue: !is_recent(due.0), ..absent };
        }
        let is_ready = is_ready(&pod);
        let running = container(&pod).and_then(|daemon| daemon.state.as_ref()?.running.as_ref());
        Self {
            is_running: is_ready || running.is_some(),
            is_ready,
            has_crashed: container(&pod).is_some_and(|daemon| daemon.restart_count > 0),
            is_lost: !is_ready && container(&pod).is_some_and(|daemon| daemon.ready),
            is_changing: !is_ready && pod.creation_timestamp().is_some_and(|at| is_recent(at.0)),
            is_starting: !is_ready && running.and_then(|it| it.started_at.as_ref()).is_none_or(|at| is_recent(at.0)),
            pod: Some(pod),
            ..absent
        }
    }

    /// Whether its daemon takes part in the mesh. One on a lost node still counts as running in Kubernetes. One that
    /// is too busy to answer does take part.
    pub(super) fn is_alive(&self) -> bool {
        self.is_running && (!self.is_lost || self.report.is_some())
    }

    pub(super) fn sessions(&self) -> Option<usize> {
        self.report?.sessions
    }

    pub(super) fn values(&self) -> Option<ValueReport> {
        self.report?.values
    }

    /// Identifies the settings with which its daemon has started, and which it cannot change.
    pub(super) fn restart_hash(&self) -> Option<&String> {
        self.pod.as_ref()?.annotations().get(labels::RESTART_HASH)
    }
}

/// The members of the StatefulSet `name` by ordinal: `count` of them, and those beyond that still have a pod.
///
/// # Errors
/// The pods cannot be listed.
pub(super) async fn members(
    reader: &Reader,
    namespace: &str,
    name: &str,
    count: usize,
) -> Result<Vec<Member>, Problem> {
    let pods = reader.pods(namespace, name).await.map_err(|e| Problem::request_failed("StatefulSet", name, &e))?;
    // One that is stopping is asked only if it is the last.
    let asked: Vec<_> =
        pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none() || pods.len() == 1).collect();
    let mut reports = reports(&asked).await;
    let ordinal = |pod: &Pod| pod.name_any().strip_prefix(name)?.strip_prefix('-')?.parse::<u16>().ok();
    let mut pods: BTreeMap<usize, Pod> =
        pods.into_iter().filter_map(|pod| Some((ordinal(&pod)?.into(), pod))).collect();
    let end = pods.last_key_value().map_or(0, |(last, _)| last + 1).max(count);
    let now = Timestamp::now();
    let member = |ordinal| {
        let member = Member::new(format!("{name}-{ordinal}"), pods.remove(&ordinal), now);
        Member { report: reports.remove(&member.name).unwrap_or(member.report), ..member }
    };
    Ok((0..end).map(member).collect())
}

/// The reports of the daemons of all started pods, by their names. A daemon that does not answer has None.
pub(in crate::reconcile) async fn reports(pods: &[&Pod]) -> BTreeMap<String, Option<Report>> {
    query(pods, "/metrics", MAX_METRICS, |_, status, body| (status == StatusCode::OK).then(|| Report::parse(body)))
        .await
}

/// Gets `path` from the daemons of all started pods, by their names. `read` keeps what matters of a response, since a pod
/// may run any image. A daemon without a usable response has None.
pub(super) async fn query<T>(
    pods: &[&Pod],
    path: &str,
    max_bytes: usize,
    read: impl Fn(&str, StatusCode, &str) -> Option<T>,
) -> BTreeMap<String, Option<T>> {
    let running: Vec<_> = pods.iter().filter_map(|pod| Some((pod.name_any(), admin_address(pod)?))).collect();
    let mut answers: BTreeMap<_, _> = running.iter().map(|(name, _)| (name.clone(), None)).collect();
    let queries = futures::stream::iter(running).map(|(name, admin)| async move {
        (name, timeout(DAEMON_TIMEOUT, admin_client::get(admin, path, max_bytes)).await.ok().flatten())
    });
    let mut queries = queries.buffer_unordered(CONCURRENCY);
    let rounds = u32::try_from(answers.len().div_ceil(DAEMONS_PER_TIMEOUT)).unwrap_or(1);
    let deadline = Instant::now() + TOTAL_TIMEOUT * rounds;
    while let Ok(Some((name, response))) = timeout_at(deadline, queries.next()).await {
        let answer = response.and_then(|(status, body)| read(&name, status, &body));
        answers.insert(name, answer);
    }
    answers
}

pub(super) fn is_ready(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

fn container(pod: &Pod) -> Option<&ContainerStatus> {
    pod.status.as_ref()?.container_statuses.iter().flatten().find(|container| container.name == names::CONTAINER)
}

/// The address of the daemon's admin server, once its container has started.
pub(in crate::reconcile) fn admin_address(pod: &Pod) -> Option<SocketAddr> {
    let has_started = container(pod)?.started == Some(true);
    let ip: IpAddr = pod.status.as_ref()?.pod_ip.as_ref().filter(|_| has_started)?.parse().ok()?;
    Some(SocketAddr::new(ip, ADMIN_PORT))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A word for each member. Its letter says that it is ready, unready, starting, down, crashed, terminating, lost with its node,
    /// mute, or both unready and mute. Digits may follow for its sessions, its objects, and how many of these are only copies.
    /// What follows a colon describes its values.
    pub(in crate::reconcile::rolling) fn mesh(words: &str) -> Vec<Member> {
        let member = |(ordinal, word): (usize, &str)| {
            let (word, traits) = word.split_once(':').unwrap_or((word, ""));
            let (kind, restart_hash) = traits.split_once('+').unwrap_or((traits, ""));
            let mut pod = Pod::default();
            pod.annotations_mut().insert(labels::RESTART_HASH.to_owned(), restart_hash.to_owned());
            let is = |letters: &str| letters.contains(word.to_ascii_lowercase().chars().next().unwrap());
            let digit = |at| word.chars().nth(at).and_then(|it| it.to_digit(10)).map(|it| it as usize);
            let report = Report {
                sessions: digit(1),
                peers: 0,
                kept: digit(2).unwrap_or(0),
                only_copies: digit(3).unwrap_or(0),
                values: values(kind),
            };
            Member {
                name: format!("m-{ordinal}"),
                pod: (!is("t")).then_some(pod),
                is_running: !is("cdt"),
                is_ready: is("rm"),
                is_changing: is("st"),
                is_overdue: false,
                has_crashed: is("c"),
                is_lost: is("l"),
                is_starting: is("scdt"),
                report: (!is("lmb")).then_some(report),
            }
        };
        words.split_whitespace().enumerate().map(member).collect()
    }

    fn values(kind: &str) -> Option<ValueReport> {
        let healthy = ValueReport::healthy();
        let empty = ValueReport { values: 0, without_source: Some(0), ..healthy };
        Some(match kind {
            "" => return None,
            "values" => healthy,
            "old" => healthy.of_version_0_3(),
            "fewer" => ValueReport { values: 9, without_source: Some(9), ..healthy },
            "excess" => ValueReport { bytes: 4 * healthy.max_bytes, ..healthy },
            "sourced" => ValueReport { without_source: Some(0), ..healthy },
            "empty" => empty,
            "loading" => ValueReport { remembers_since: Some(0), is_current: false, ..empty },
            "stale" => ValueReport { is_current: false, ..healthy },
            "dropped" => ValueReport { has_dropped: true, ..healthy },
            other => panic!("{other}"),
        })
    }

    #[test]
    fn a_daemon_without_peers_has_the_only_copy_of_all_that_it_keeps() {
        let metrics = |peers: u32| {
            r#"# TYPE overlay_objects gauge
overlay_objects{role="cached",amnesia="on"} 9
overlay_objects{role="kept",amnesia="on"} 5
overlay_objects_abandoned_total{amnesia="on"} 7
overlay_objects_unpaired{amnesia="on"} 1
overlay_peers_configured{amnesia="on"} PEERS
overlay_peers_connected{amnesia="on"} PEERS"#
                .replace("PEERS", &peers.to_string())
        };
        assert_eq!(
            Report::parse(&metrics(2)),
            Report { sessions: Some(2), peers: 2, kept: 5, only_copies: 1, values: None }
        );
        assert_eq!(Report::parse(&metrics(0)).only_copies, 5);
        assert_eq!(Report::parse("overlay_peers_connected_other 3\n"), Report::default());
    }
}
