//! Asks the daemons of a mesh about their state, on the admin port of their pods.
//!
//! Kubernetes knows only whether a pod is ready. Sessions, objects, values and the configuration in use are known only
//! to the daemon. A pod may run any image, so every query is limited in time and in size, and only the parsed result of
//! a response is kept.
//!
//! A large value is stored as an object.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::StreamExt;
use hyper::StatusCode;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use kube::ResourceExt;
use overlay_api::build::{ADMIN_PORT, config_maps, names};
use overlay_api::daemon_admin::admin_client;
use overlay_api::daemon_admin::daemon_metrics::DaemonMetrics;
use overlay_api::daemon_admin::values::{ValueReport, restored_keys};
use overlay_api::resource::OverlayNode;
use overlay_protocol::report::metric_names;
use tokio::time::{Instant, timeout, timeout_at};

/// How many daemons are queried at the same time.
const CONCURRENCY: usize = 32;
/// The time limit for one daemon's response.
const DAEMON_TIMEOUT: Duration = Duration::from_secs(2);
/// The time limit for a whole query is this much for every `BATCH_SIZE` daemons, rounded up. Daemons are not queried in
/// batches: the two constants only scale the limit with the size of the mesh.
const BATCH_TIMEOUT: Duration = Duration::from_secs(4);
const BATCH_SIZE: usize = 250;
/// The size limit for `/metrics`, which is several times what a daemon sends.
const MAX_METRICS_BYTES: usize = 1 << 20;
/// The size limit for `/readyz`, which is ten times what a daemon sends.
pub(crate) const MAX_READYZ_BYTES: usize = 16 * 1024;

/// What a daemon's metrics say about its sessions, objects and values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Report {
    /// The number of peers with which the daemon has a session.
    pub sessions: usize,
    /// The number of peers in its configuration. That includes static peers, which are outside the OverlayNode.
    pub configured_peers: usize,
    /// The number of objects of which it is a keeper, without the former content of values.
    pub kept_objects: usize,
    /// How many of those objects have no other keeper, and would not be written again by the operator.
    pub only_copies: usize,
    pub values: ValueReport,
}

impl Report {
    /// The report of a daemon of `node`. The operator uses reports to decide whether stopping a daemon would lose data.
    /// So the counts of data at risk leave out what the operator would write again from ConfigMaps.
    ///
    /// None if a metric is missing, which counts as no answer. Taking it for 0 could hide the only copy of some data.
    pub(super) fn of_daemon(node: &OverlayNode, metrics: DaemonMetrics<'_>) -> Option<Self> {
        let count = |name| usize::try_from(metrics.value(name)?).ok();
        let sessions = count(metric_names::PEERS_CONNECTED)?;
        let configured_peers = count(metric_names::PEERS_CONFIGURED)?;
        // A *spare* object is only the content of a replaced or deleted value.
        let spare_objects = count(metric_names::OBJECTS_SPARE)?;
        let all_kept = metrics.value_with(metric_names::OBJECTS, metric_names::ROLE_LABEL, metric_names::KEPT_ROLE)?;
        let all_kept = usize::try_from(all_kept).ok()?;
        let kept_objects = all_kept.saturating_sub(spare_objects);
        let kept_for_values = count(metric_names::OBJECTS_KEPT_FOR_VALUES)?.saturating_sub(spare_objects);
        // An object is *unpaired* if it lacks its second keeper. Only a daemon that has peers counts such objects.
        let unpaired_objects = count(metric_names::OBJECTS_UNPAIRED)?;
        // A daemon counts a single key that the operator writes from a ConfigMap as a value without a source. Subtract
        // those keys from that count.
        let values = ValueReport::parse(metrics)?.with_restored_keys(restored_keys(node));

        // A daemon without peers has the only copy of its objects, but the operator can restore those that hold
        // ConfigMaps. Metrics count the objects that hold large values, but don't say which value an object belongs to.
        // So these objects are subtracted only if all values are the operator's.
        let is_operator_only_source =
            !config_maps(node).is_empty() && node.spec.values.iter().all(|values| values.sources.is_empty());
        let only_copies = if configured_peers > 0 {
            unpaired_objects
        } else if is_operator_only_source && !values.has_values_without_source() {
            kept_objects.saturating_sub(kept_for_values)
        } else {
            kept_objects
        };
        Some(Self { sessions, configured_peers, kept_objects, only_copies, values })
    }
}

/// The result of a query, by pod name. A pod has None if its daemon gave no usable response. A pod whose daemon has not
/// started is not asked, and is missing from the map.
pub(crate) type Responses<T> = BTreeMap<String, Option<T>>;

/// Gets `/metrics` from the daemons in `pods`, which belong to `node`.
pub(crate) async fn reports(node: &OverlayNode, pods: &[&Pod]) -> Responses<Report> {
    metrics(pods, |metrics| Report::of_daemon(node, metrics)).await
}

/// Gets `/metrics` from the daemons in `pods`, and keeps what `parse` returns.
pub(super) async fn metrics<T>(pods: &[&Pod], parse: impl Fn(DaemonMetrics<'_>) -> Option<T>) -> Responses<T> {
    let parse = |body: &str| parse(DaemonMetrics(body));
    query(pods, "/metrics", MAX_METRICS_BYTES, |_, status, body| (status == StatusCode::OK).then(|| parse(body))?).await
}

/// Gets `/readyz` from the daemons in `pods`, whether they are ready or not. `parse` is given the name of each pod and
/// the body of its response.
pub(crate) async fn readyz<T>(pods: &[&Pod], parse: impl Fn(&str, &str) -> Option<T>) -> Responses<T> {
    query(pods, "/readyz", MAX_READYZ_BYTES, |name, _, body| parse(name, body)).await
}

/// Gets `path` from each started daemon. `parse` is given the pod's name, and the status and body of the response.
async fn query<T>(
    pods: &[&Pod],
    path: &str,
    max_bytes: usize,
    parse: impl Fn(&str, StatusCode, &str) -> Option<T>,
) -> Responses<T> {
    // Every daemon starts as None, and stays so if the deadline passes before it responds.
    let mut responses = Responses::new();
    let mut addresses = Vec::new();
    for pod in pods {
        if let Some(address) = admin_address(pod) {
            responses.insert(pod.name_any(), None);
            addresses.push((pod.name_any(), address));
        }
    }

    let batches = u32::try_from(responses.len().div_ceil(BATCH_SIZE)).unwrap_or(1);
    let deadline = Instant::now() + BATCH_TIMEOUT * batches;
    let requests = futures::stream::iter(addresses).map(|(name, address)| async move {
        let response = timeout(DAEMON_TIMEOUT, admin_client::get(address, path, max_bytes)).await;
        (name, response.ok().flatten())
    });
    let mut requests = requests.buffer_unordered(CONCURRENCY);
    while let Ok(Some((name, response))) = timeout_at(deadline, requests.next()).await {
        let parsed = response.and_then(|(status, body)| parse(&name, status, &body));
        responses.insert(name, parsed);
    }
    responses
}

/// The address of the daemon's admin server. None until its container has started.
pub(crate) fn admin_address(pod: &Pod) -> Option<SocketAddr> {
    if container_status(pod)?.started != Some(true) {
        return None;
    }
    let ip: IpAddr = pod.status.as_ref()?.pod_ip.as_ref()?.parse().ok()?;
    Some(SocketAddr::new(ip, ADMIN_PORT))
}

/// The status of the container in which the daemon runs.
pub(crate) fn container_status(pod: &Pod) -> Option<&ContainerStatus> {
    let containers = pod.status.as_ref()?.container_statuses.as_ref()?;
    containers.iter().find(|container| container.name == names::CONTAINER)
}

#[cfg(test)]
mod tests {
    use overlay_api::resource::OverlayNodeStatus;
    use serde_json::json;

    use super::*;
    use crate::testing::IDLE_DAEMON;

    fn parse(text: &str) -> Option<Report> {
        Report::of_daemon(&OverlayNode::new("mesh", Default::default()), DaemonMetrics(text))
    }

    fn report_with_peers(peers: u32) -> Report {
        let text = r#"# TYPE overlay_objects gauge
overlay_objects{role="cached",amnesia="on"} 9
overlay_objects{role="kept",amnesia="on"} 5
overlay_objects_abandoned_total{amnesia="on"} 7
overlay_objects_unpaired{amnesia="on"} 1
overlay_peers_configured{amnesia="on"} PEERS
overlay_peers_connected{amnesia="on"} PEERS"#;
        parse(&format!("{}\n{IDLE_DAEMON}", text.replace("PEERS", &peers.to_string()))).unwrap()
    }

    #[test]
    fn a_report_has_the_sessions_and_objects_of_a_daemon() {
        let Report { sessions, configured_peers, kept_objects, only_copies, .. } = report_with_peers(2);
        assert_eq!([sessions, configured_peers, kept_objects, only_copies], [2, 2, 5, 1]);
    }

    #[test]
    fn a_daemon_that_lacks_a_metric_has_not_answered() {
        assert!(parse(IDLE_DAEMON).is_some());
        let is_about_data = |line: &&str| !line.contains("zone") && !line.contains("throttled");
        let required: Vec<&str> = IDLE_DAEMON.lines().filter(is_about_data).collect();
        assert_eq!(required.len(), 21);
        for line in required {
            assert_eq!(parse(&IDLE_DAEMON.replace(line, "")), None, "{line}");
        }
    }

    /// A mesh with one ConfigMap, whose status has these states.
    fn node(state: &str, rollout: Option<&str>) -> OverlayNode {
        let spec = json!({ "values": { "configMaps": [{ "name": "a", "key": "conf/a" }] } });
        let mut node = OverlayNode::new("mesh", serde_json::from_value(spec).unwrap());
        let rollout =
            rollout.map(|state| json!({ "state": state, "candidate": "b", "message": "why", "settings": {} }));
        let config_map =
            json!({ "name": "a", "target": "conf/a", "state": state, "message": "why", "rollout": rollout });
        let config_maps = vec![serde_json::from_value(config_map).unwrap()];
        node.status = Some(OverlayNodeStatus { config_maps, ..OverlayNodeStatus::default() });
        node
    }

    /// Whether a single daemon has values at risk, and how many objects. It has two targets and two large contents.
    /// Besides the `kept` objects, it has the contents of three deleted values.
    fn at_risk(node: &OverlayNode, without_source: u32, kept: u32) -> (bool, usize) {
        let kept = kept + 3;
        let text = format!(
            r#"overlay_objects{{role="kept"}} {kept}
overlay_objects_kept_for_values 5
overlay_objects_spare 3
overlay_peers_configured 0
overlay_values 9
overlay_values_without_source {without_source}
overlay_value_targets 2
overlay_value_keys_limit 100
overlay_value_bytes_limit 100
{IDLE_DAEMON}"#
        );
        let report = Report::of_daemon(node, DaemonMetrics(&text)).unwrap();
        (report.values.has_values_without_source(), report.only_copies)
    }

    #[test]
    fn a_single_daemon_with_only_config_maps_has_nothing_at_risk() {
        for node in [node("Written", None), node("Pending", Some("Observing")), node("Failed", Some("RolledBack"))] {
            assert_eq!(at_risk(&node, 3, 2), (false, 0));
            assert_eq!(at_risk(&node, 4, 2), (true, 2), "with an application's value");
            assert_eq!(at_risk(&node, 3, 3), (false, 1), "with an application's object");
        }
    }

    #[test]
    fn what_the_operator_may_not_write_again_stays_at_risk() {
        assert_eq!(at_risk(&node("Failed", None), 3, 2), (true, 2));
        let mut with_source = node("Written", None);
        with_source.spec.values.as_mut().unwrap().sources.push("models/*".parse().unwrap());
        assert_eq!(at_risk(&with_source, 3, 2), (false, 2));
    }

    #[test]
    fn a_daemon_without_peers_has_the_only_copy_of_all_that_it_keeps() {
        assert_eq!(report_with_peers(0).only_copies, 5);
    }
}
