//! Settings that are probably mistakes. They are no errors, because released versions accept them.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::ResourceRequirements;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use overlay_protocol::freshness::{FRESH_MS, PING_MS};
use overlay_protocol::identity::TenantId;
use overlay_protocol::topology;

use super::config::{daemon_config, effective, min_peers, peer_count};
use super::files::{config_maps, file_mounts};
use super::layout::Layout;
use super::names;
use super::objects::pod_template;
use super::static_peers;
use super::storage::{DISK, volume_size};
use super::write_warnings::write_warnings;
use crate::resource::{
    FileMount, NullSwitch, OverlayNode, Rollout, ServiceType, TlsSource, Warning, WarningKind, equal_quantities,
    quantity_units,
};

const MIB: u64 = 1 << 20;
/// Memory that even a small daemon needs beside its budget: for its program, its stacks and its allocator.
const MIN_OVERHEAD_BYTES: u64 = 32 * MIB;
/// A mesh is current again within this time after the network is whole.
const RECOVERY_MS: u64 = 30_000;
/// Even a daemon without objects may need this long to hand over what it has.
const MIN_HANDOVER_MS: u64 = 1_000;

/// A warning for each such setting, with the field and the fix.
#[must_use]
pub fn warnings(node: &OverlayNode) -> Vec<Warning> {
    let max_hops =
        node.spec.gossip.max_hops.map(|_| doubtful("spec.gossip.maxHops has no effect any more", "remove it"));
    let regardless = node.spec.stop_regardless.then(|| {
        doubtful(
            "spec.stopRegardless lets restarts and scaling lose objects and values",
            "remove it once they are done",
        )
    });
    let found = [
        max_hops,
        regardless,
        memory(node),
        disk(node),
        shut_out(node),
        missing_tenant(node),
        too_few_peers(node),
        static_peers::readiness_warning(node),
        rounded_fanout(node),
    ];
    found
        .into_iter()
        .flatten()
        .chain(weakened_promises(node))
        .chain(short_idle_timeouts(node))
        .chain(unfollowed_rollouts(node))
        .chain(null_switches(node))
        .chain(decimal_modes(node))
        .chain(mistyped_keys(node))
        .chain(write_warnings(node))
        .chain(unset_new_templates(node))
        .collect()
}

fn doubtful(problem: impl Into<String>, remedy: impl Into<String>) -> Warning {
    Warning::new(WarningKind::DoubtfulSpec, problem, remedy)
}

/// Timers on which a promise depends. The daemons keep their promises with any value of the other timers.
fn weakened_promises(node: &OverlayNode) -> Vec<Warning> {
    let config = daemon_config(node, &Layout::pod(node, TlsSource::SelfManaged));
    let mut warnings = Vec::new();
    // TCP retransmits ever more rarely during a cut. Only a timeout replaces such a connection with one that works at once.
    for (field, timeout_ms, max_ms) in [
        ("spec.limits.timeouts.handshake", config.overlay.handshake_timeout_ms, RECOVERY_MS),
        ("spec.limits.timeouts.idle", config.overlay.idle_timeout_ms, RECOVERY_MS),
        ("spec.transports.tor.timeouts.idle", config.tor.idle_timeout_ms, 2 * RECOVERY_MS),
    ] {
        if timeout_ms > max_ms {
            let problem = format!(
                "{field} lets a connection outlast a network cut, so readiness may count lost peers, and the mesh may stay in doubt for long after it"
            );
            warnings.push(doubtful(problem, format!("set at most {}s", max_ms / 1_000)));
        }
    }
    if config.drain.timeout_ms < MIN_HANDOVER_MS {
        warnings.push(doubtful(
            "spec.drain.timeout leaves a daemon no time to hand over its messages, values and objects, so a restart is like a crash",
            "remove it",
        ));
    }
    warnings
}

/// Clients don't know the daemon's timeout, and ping at a fixed interval.
fn short_idle_timeouts(OverlayNode { spec, .. }: &OverlayNode) -> impl Iterator<Item = Warning> {
    let timeouts = [
        ("spec.limits.timeouts.idle", spec.limits.timeouts.idle.as_millis()),
        ("spec.transports.tor.timeouts.idle", spec.transports.tor.timeouts.idle.as_millis()),
    ];
    timeouts.into_iter().filter(|(_, timeout_ms)| *timeout_ms <= PING_MS).map(|(field, _)| {
        let problem = format!(
            "{field} closes healthy watches and subscriptions, which ping every {}s, and counts them as timeouts",
            PING_MS / 1_000,
        );
        doubtful(problem, format!("set at least {}s", FRESH_MS.div_ceil(1_000)))
    })
}

/// A key in `files` may have any writer. But one that is nearly the unfollowed key of a ConfigMap is probably meant to be that.
fn mistyped_keys(node: &OverlayNode) -> BTreeSet<Warning> {
    let sources = config_maps(node);
    let mut warnings = BTreeSet::new();
    for FileMount { key, .. } in file_mounts(node).filter(|file| !sources.iter().any(|source| source.covers(&file.key)))
    {
        let written = sources.iter().filter_map(|source| source.key.as_ref());
        let mut unfollowed = written.filter(|written| file_mounts(node).all(|file| file.key != **written));
        if let Some(meant) = unfollowed.find(|written| strsim::osa_distance(written.as_str(), key.as_str()) == 1) {
            warnings.insert(doubtful(
                format!("files has the key {key}, which no ConfigMap writes"),
                format!("did you mean {meant}?"),
            ));
        }
    }
    warnings
}

/// Only followers can try a new version.
fn unfollowed_rollouts(node: &OverlayNode) -> impl Iterator<Item = Warning> {
    let keys = config_maps(node).iter().filter(|source| source.rollout.is_some()).flat_map(|source| &source.key);
    keys.filter(|key| file_mounts(node).all(|file| file.key != **key)).map(|key| {
        doubtful(
            format!("no application has {key} in its files, so its rollout holds back every change"),
            "add it, or remove rollout",
        )
    })
}

/// Such a rollout was stored before the field was required, or created on Kubernetes 1.29. It keeps `Stable`, which can
/// break a release that a plain volume would pass.
fn unset_new_templates(node: &OverlayNode) -> impl Iterator<Item = Warning> {
    let is_unset = |rollout: &Rollout| rollout.new_templates.is_none();
    config_maps(node).iter().filter(move |source| source.rollout.as_ref().is_some_and(is_unset)).map(|source| {
        let problem = format!(
            "the rollout of ConfigMap {} has no newTemplates, so a release that changes both the pod template and the ConfigMap starts its pods with the old version",
            source.name,
        );
        let remedy = "set it to Latest to start them with the new one, as a plain volume does, or to Stable to keep a \
                      rolled back version from restarted workloads";
        doubtful(problem, remedy)
    })
}

fn null_switches(node: &OverlayNode) -> impl Iterator<Item = Warning> {
    let switches = NullSwitch::last_applied(node).into_iter();
    switches.map(|switch| doubtful(format!("{} {}", switch.field(), NullSwitch::PROBLEM), switch.remedy()))
}

/// These are the usual modes that are still valid without their leading zero. Nobody means the permissions that they then give.
fn decimal_modes(node: &OverlayNode) -> BTreeSet<Warning> {
    let decimal = file_mounts(node).filter_map(|file| file.mode).filter(|mode| [400, 440, 444, 500].contains(mode));
    decimal
        .map(|mode| {
            doubtful(format!("mode {mode} in files is a decimal number, and means 0{mode:o}"), format!("write 0{mode}"))
        })
        .collect()
}

/// The operator lowers `minPeers`, so the spec promises more than readiness checks.
fn too_few_peers(node: &OverlayNode) -> Option<Warning> {
    let wanted = node.spec.readiness.min_peers;
    let peers = peer_count(node);
    let in_force = min_peers(node);
    (wanted > in_force && names::replicas(node) > 0).then(|| {
        let problem = format!("spec.readiness.minPeers is {wanted}, but the number of each daemon's peers is {peers}, and a restart takes one away, so {in_force} is in force");
        doubtful(problem, "lower it, or raise spec.replicas or spec.gossip.fanout")
    })
}

/// An odd `fanout` is rounded. That a small mesh has fewer peers is no mistake: the default spec is such a mesh.
fn rounded_fanout(node: &OverlayNode) -> Option<Warning> {
    let wanted = node.spec.gossip.fanout;
    let replicas = names::replicas(node);
    let in_force = topology::degree(replicas, wanted);
    (in_force != wanted.min(replicas.saturating_sub(1))).then(|| {
        doubtful(
            format!("spec.gossip.fanout is {wanted}, but each daemon gets {in_force} replicas as peers"),
            "set an even number",
        )
    })
}

/// The spec opens a way into the mesh that its NetworkPolicy closes.
fn shut_out(OverlayNode { spec, .. }: &OverlayNode) -> Option<Warning> {
    spec.network_policy.as_ref().filter(|policy| policy.clients.is_empty())?;
    let is_exposed = spec.service.as_ref().is_some_and(|service| service.type_ != ServiceType::ClusterIP);
    let ways = [(is_exposed, "spec.service.type"), (spec.transports.tor.port.is_some(), "spec.transports.tor.port")];
    let (_, field) = ways.into_iter().find(|(is_open, _)| *is_open)?;
    Some(doubtful(
        format!("the NetworkPolicy admits nobody who comes through {field}"),
        "list them in spec.networkPolicy.clients",
    ))
}

/// HTTP has no way to name a tenant. Followers are given theirs, so a sidecar that serves only files works.
fn missing_tenant(OverlayNode { spec, .. }: &OverlayNode) -> Option<Warning> {
    let sidecar = spec.sidecar.as_ref()?;
    let has_requests =
        !sidecar.permissions.is_empty() || sidecar.applications.iter().any(|entry| !entry.permissions.is_empty());
    let problem =
        "spec.auth.tenants lacks 0, the tenant of all HTTP requests to a sidecar, so those and the libraries get 403";
    (has_requests && !spec.auth.tenants.contains(&TenantId(0))).then(|| doubtful(problem, "add \"0\" to it"))
}

fn memory(node: &OverlayNode) -> Option<Warning> {
    let limit = &node.spec.resources.as_ref()?.limits.get("memory")?.0;
    node.spec.check_sizes().ok()?;
    let budget = u64::try_from(effective(node, None).limits.memory_bytes).ok()?;
    let advice = memory_advice(limit, budget)?;
    let problem = format!(
        "spec.resources.limits.memory is {limit}, so the kernel kills a daemon under load before it rejects publishing"
    );
    Some(doubtful(problem, advice))
}

/// Says that the `limit` of a daemon's pod is too low.
#[must_use]
pub fn too_little_memory(pod: &str, limit: &str) -> String {
    format!("{pod} has a memory limit of {limit}, so the kernel kills it under load before it rejects publishing")
}

/// What to do if a container's memory `limit` is too low for a daemon with a `budget` in bytes.
#[must_use]
pub fn memory_advice(limit: &str, budget: u64) -> Option<String> {
    // The allocator's waste and what idle sockets hold both grow with the budget.
    let needed = budget + (budget / 8).max(MIN_OVERHEAD_BYTES);
    // To the kubelet, 0 is no limit.
    (quantity_units(limit)? < needed && !equal_quantities(limit, "0")).then(|| {
        format!("set at least {}Mi, or lower spec.limits.memory ({}Mi)", needed.div_ceil(MIB), budget.div_ceil(MIB))
    })
}

/// The pod's limit or request of the node's disk is below its emptyDir. Both are sums over the containers that have one,
/// so the limit of a container from `podOverrides` also bounds the daemon.
fn disk(node: &OverlayNode) -> Option<Warning> {
    let storage = node.spec.storage.as_ref().filter(|storage| storage.storage_class_name.is_none())?;
    let Quantity(size) = volume_size(storage)?;
    let source = TlsSource::SelfManaged;
    let config = daemon_config(node, &Layout::pod(node, source));
    let pod = pod_template(node, &config, "", None, source, false).ok()?.spec?;
    let sidecars = pod.init_containers.iter().flatten().filter(|container| container.restart_policy.is_some());
    let resources: Vec<_> = pod.containers.iter().chain(sidecars).filter_map(|c| c.resources.as_ref()).collect();
    let limit = resources.iter().filter_map(|resources| disk_limit(resources)).reduce(u64::saturating_add);
    let request = resources.iter().filter_map(|resources| disk_request(resources)).reduce(u64::saturating_add);
    let needed = quantity_units(&size)?;
    match (limit, request) {
        // The kubelet enforces the limit, so that warning comes first.
        (Some(limit), _) if limit < needed => Some(doubtful(
            format!(
                "the pods may use {}Mi of {DISK}, so the kubelet evicts a daemon before spec.storage is full",
                limit / MIB
            ),
            format!("set spec.resources.limits.{DISK} to at least {size}, or lower spec.storage.size"),
        )),
        // A request of 0 is for nodes that report no disk.
        (_, Some(request)) if request > 0 && request < needed => Some(doubtful(
            format!("the pods request {}Mi of {DISK}, so a node may lack room for spec.storage", request / MIB),
            format!("set spec.resources.requests.{DISK} to at least {size}, or remove it"),
        )),
        _ => None,
    }
}

fn disk_limit(resources: &ResourceRequirements) -> Option<u64> {
    disk_bytes(resources.limits.as_ref()?)
}

/// Kubernetes takes a container's limit for its request if it has none.
fn disk_request(resources: &ResourceRequirements) -> Option<u64> {
    let request = resources.requests.as_ref().and_then(disk_bytes);
    request.or_else(|| disk_limit(resources))
}

fn disk_bytes(quantities: &BTreeMap<String, Quantity>) -> Option<u64> {
    let Quantity(quantity) = quantities.get(DISK)?;
    quantity_units(quantity)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn messages(node: &OverlayNode) -> Vec<String> {
        warnings(node).iter().map(Warning::to_string).collect()
    }

    #[test]
    fn a_mode_without_its_leading_zero_is_noticed() {
        let warning = "mode 440 in files is a decimal number, and means 0670: write 0440";
        for (mode, expected) in [(440, vec![warning]), (0o440, vec![])] {
            let files = json!([{ "key": "a", "mountPath": "/a", "mode": mode }]);
            let spec = json!({ "sidecar": { "applications": [{ "serviceAccount": "b", "files": files }] } });
            assert_eq!(messages(&OverlayNode::new("mesh", serde_json::from_value(spec).unwrap())), expected);
        }
    }

    #[test]
    fn a_sidecar_for_requests_needs_tenant_0() {
        const OTHER: &str = "00000000-0000-0000-0000-000000000001";
        let application = |field: &str, value| json!({ "applications": [{ "serviceAccount": "b", field: value }] });
        for (tenants, sidecar, expected) in [
            (json!([OTHER]), json!({ "publish": ["a"] }), 1),
            (json!([OTHER]), application("subscribe", json!(["a"])), 1),
            (json!([OTHER]), application("files", json!([{ "key": "a", "mountPath": "/a" }])), 0),
            (json!([OTHER]), json!(null), 0),
            (json!([OTHER, "0"]), json!({ "publish": ["a"] }), 0),
        ] {
            let spec = json!({ "auth": { "tenants": tenants }, "sidecar": sidecar });
            let found = messages(&OverlayNode::new("mesh", serde_json::from_value(spec.clone()).unwrap()));
            assert_eq!(found.len(), expected, "{spec}: {found:?}");
            assert!(found.iter().all(|warning| warning.contains("tenants lacks 0")), "{found:?}");
        }
    }

    #[test]
    fn a_container_needs_more_memory_than_the_budget() {
        for (limit, budget, advice) in [
            ("48Mi", None, Some("at least 160Mi")),
            ("256m", None, Some("at least 160Mi")),
            ("128Mi", None, Some("at least 160Mi")),
            ("1G", Some("1Gi"), Some("at least 1152Mi")),
            ("1056Mi", Some("1Gi"), Some("at least 1152Mi")),
            ("288Mi", Some("256Mi"), None),
            ("160Mi", None, None),
            ("48Mi", Some("16Mi"), None),
            ("0", None, None),
        ] {
            let spec = json!({ "resources": { "limits": { "memory": limit } }, "limits": { "memory": budget } });
            let found = messages(&OverlayNode::new("mesh", serde_json::from_value(spec).unwrap()));
            assert_eq!(found.len(), usize::from(advice.is_some()), "{limit}: {found:?}");
            assert!(advice.is_none_or(|advice| found[0].contains(advice)), "{found:?}");
        }
    }

    #[test]
    fn a_timer_that_weakens_a_promise_is_named() {
        for (spec, field) in [
            (json!({ "limits": { "timeouts": { "handshake": "31s" } } }), Some("spec.limits.timeouts.handshake")),
            (json!({ "limits": { "timeouts": { "handshake": "30s", "idle": "30s" } } }), None),
            (json!({ "limits": { "timeouts": { "idle": "10m" } } }), Some("spec.limits.timeouts.idle")),
            (json!({ "drain": { "timeout": "0s" } }), Some("spec.drain.timeout")),
            (json!({ "drain": { "delay": "0s", "timeout": "1s" } }), None),
        ] {
            let found = messages(&OverlayNode::new("mesh", serde_json::from_value(spec.clone()).unwrap()));
            assert_eq!(found.len(), usize::from(field.is_some()), "{spec}: {found:?}");
            assert!(field.is_none_or(|field| found[0].starts_with(field)), "{found:?}");
        }
    }

    #[test]
    fn an_idle_timeout_must_outlast_the_pings_of_clients() {
        for (idle, expected) in [("300ms", 2), ("5s", 2), ("6s", 0)] {
            let section = json!({ "timeouts": { "idle": idle } });
            let spec = json!({ "limits": section, "transports": { "tor": section } });
            let found = messages(&OverlayNode::new("mesh", serde_json::from_value(spec).unwrap()));
            assert_eq!(found.len(), expected, "{idle}: {found:?}");
            assert!(found.iter().all(|warning| warning.contains("timeouts.idle closes healthy")), "{found:?}");
        }
    }

    #[test]
    fn a_pod_needs_as_much_disk_as_its_volume() {
        let own = |list: &str, amount: &str| json!({ "resources": { list: { DISK: amount } } });
        let other = json!({ "name": "other", "resources": { "limits": { DISK: "100Mi" } } });
        let claimed = json!({ "size": "1Gi", "storageClassName": "fast" });
        for (mut spec, advice) in [
            (json!({}), None),
            (own("limits", "1Gi"), Some("limits.ephemeral-storage to at least 1159Mi")),
            (own("limits", "1159Mi"), None),
            (own("requests", "50Mi"), Some("requests.ephemeral-storage to at least 1159Mi")),
            (own("requests", "0"), None),
            (json!({ "podOverrides": { "spec": { "containers": [other] } } }), Some("may use 100Mi")),
            (json!({ "storage": claimed, "resources": { "limits": { DISK: "50Mi" } } }), None),
        ] {
            spec.as_object_mut().unwrap().entry("storage").or_insert(json!({ "size": "1Gi" }));
            let found = messages(&OverlayNode::new("mesh", serde_json::from_value(spec.clone()).unwrap()));
            assert_eq!(found.len(), usize::from(advice.is_some()), "{spec}: {found:?}");
            assert!(advice.is_none_or(|advice| found[0].contains(advice)), "{found:?}");
        }
    }

    #[test]
    fn min_peers_must_be_within_reach() {
        for (replicas, fanout, min_peers, expected) in
            [(3, 6, 5, 1), (3, 6, 2, 1), (3, 6, 1, 0), (9, 2, 3, 1), (0, 6, 1, 0)]
        {
            let spec =
                json!({ "replicas": replicas, "gossip": { "fanout": fanout }, "readiness": { "minPeers": min_peers } });
            let found = messages(&OverlayNode::new("mesh", serde_json::from_value(spec.clone()).unwrap()));
            assert_eq!(found.len(), expected, "{spec}: {found:?}");
        }
    }

    #[test]
    fn a_fanout_that_is_rounded_is_named() {
        for (replicas, fanout, expected) in
            [(9, 5, 1), (4, 3, 1), (3, 1, 1), (9, 4, 0), (3, 5, 0), (2, 1, 0), (0, 1, 0)]
        {
            let spec = json!({ "replicas": replicas, "gossip": { "fanout": fanout } });
            let found = messages(&OverlayNode::new("mesh", serde_json::from_value(spec.clone()).unwrap()));
            assert_eq!(found.len(), expected, "{spec}: {found:?}");
        }
    }

    #[test]
    fn a_rollout_must_choose_how_new_templates_start() {
        for (choice, expected) in [(None, Some("has no newTemplates")), (Some("Latest"), None), (Some("Stable"), None)]
        {
            let spec = json!({
                "values": { "configMaps": [{ "name": "a", "key": "a", "rollout": { "newTemplates": choice } }] },
                "sidecar": { "applications": [{ "serviceAccount": "b", "files": [{ "key": "a" }] }] },
            });
            let found = messages(&OverlayNode::new("mesh", serde_json::from_value(spec).unwrap()));
            assert_eq!(found.len(), usize::from(expected.is_some()), "{choice:?}: {found:?}");
            assert!(expected.is_none_or(|text| found[0].contains(text)), "{found:?}");
        }
    }
}
