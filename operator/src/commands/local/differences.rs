//! Tells the user which fields of a manifest work differently here than in a cluster.

use overlay_api::build;
use overlay_api::resource::{Drain, OverlayNode, OverlayNodeSpec, Transports};

use super::plan::MAX_DRAIN_DELAY_MS;

/// The notes for one mesh. A field that has its default gets none.
pub(super) fn notes(node: &OverlayNode) -> Vec<String> {
    let spec = &node.spec;
    let delay_ms = spec.drain.delay.as_millis();
    let mut notes = Vec::new();
    if build::config_maps(node).iter().any(|source| source.rollout.is_some()) {
        notes.push("rollout needs pods, so changes are applied at once here".to_owned());
    }
    if build::file_mounts(node).any(|file| file.signal.is_some()) {
        notes.push("no signal is sent here, since a process with that name may be any of yours".to_owned());
    }
    if !spec.auth.clients.is_empty() {
        notes.push("auth.clients get no credentials here: use a sidecar or a daemon's socket".to_owned());
    }
    if !spec.peers.static_peers.is_empty() {
        notes.push("peers.static are dialed, but the daemons trust only the CA of this run".to_owned());
    }
    if delay_ms > MAX_DRAIN_DELAY_MS && delay_ms != Drain::default().delay.as_millis() {
        notes.push(format!("drain.delay is at most {MAX_DRAIN_DELAY_MS}ms here"));
    }
    notes.extend(replaced_ports(spec));
    notes.extend(ignored_fields(spec));
    notes
}

fn replaced_ports(spec: &OverlayNodeSpec) -> Option<String> {
    let defaults = Transports::default();
    let sidecar = spec.sidecar.as_ref();
    let default_sidecar = serde_json::from_str::<overlay_api::resource::Sidecar>("{}").ok();
    let fields = [
        ("transports.tcp.port", spec.transports.tcp.port != defaults.tcp.port),
        ("transports.quic.port", spec.transports.quic.port != defaults.quic.port),
        ("sidecar.port", sidecar.zip(default_sidecar).is_some_and(|(sidecar, default)| sidecar.port != default.port)),
        ("sidecar.metricsPort", sidecar.is_some_and(|sidecar| sidecar.metrics_port.is_some())),
    ];
    list("all programs share this machine, so they get free ports in place of", &fields)
}

fn ignored_fields(spec: &OverlayNodeSpec) -> Option<String> {
    // The pattern names every field, so that a new one does not compile without a decision here.
    let OverlayNodeSpec {
        profile: _,
        amnesia: _,
        replicas: _,
        tls: _,
        auth: _,
        peers: _,
        limits: _,
        gossip: _,
        cache: _,
        values: _,
        readiness: _,
        drain: _,
        logging: _,
        paused,
        stop_regardless,
        image,
        image_pull_secrets,
        transports,
        service,
        sidecar,
        network_policy,
        storage,
        resources,
        node_selector,
        tolerations,
        affinity,
        topology_spread_constraints,
        priority_class_name,
        pod_metadata,
        pod_overrides,
    } = spec;
    let fields = [
        ("paused", *paused),
        ("stopRegardless", *stop_regardless),
        ("image", image.is_some()),
        ("imagePullSecrets", !image_pull_secrets.is_empty()),
        ("transports.tor.port", transports.tor.port.is_some()),
        ("service", service.is_some()),
        ("sidecar.resources", sidecar.as_ref().is_some_and(|sidecar| sidecar.resources.is_some())),
        ("networkPolicy", network_policy.is_some()),
        ("storage.storageClassName", storage.as_ref().is_some_and(|storage| storage.storage_class_name.is_some())),
        ("resources", resources.is_some()),
        ("nodeSelector", !node_selector.is_empty()),
        ("tolerations", !tolerations.is_empty()),
        ("affinity", affinity.is_some()),
        ("topologySpreadConstraints", topology_spread_constraints.is_some()),
        ("priorityClassName", priority_class_name.is_some()),
        ("podMetadata", pod_metadata.is_some()),
        ("podOverrides", pod_overrides.is_some()),
    ];
    list("only a cluster applies", &fields)
}

/// A sentence that ends with the fields that are set, if any is.
fn list(beginning: &str, fields: &[(&str, bool)]) -> Option<String> {
    let names: Vec<&str> = fields.iter().filter(|(_, is_set)| *is_set).map(|(name, _)| *name).collect();
    (!names.is_empty()).then(|| format!("{beginning} {}", names.join(", ")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_field_that_works_differently_gets_one_note_unless_it_has_its_default() {
        let notes_for = |spec| notes(&OverlayNode::new("mesh", serde_json::from_value(spec).unwrap()));
        assert!(notes_for(json!({"sidecar": {"port": 9580}, "transports": {"tcp": {"port": 9500}}})).is_empty());
        for (spec, part) in [
            (json!({"paused": true, "networkPolicy": {}}), "only a cluster applies paused, networkPolicy"),
            (json!({"transports": {"tor": {"port": 9501}}}), "transports.tor.port"),
            (json!({"sidecar": {"port": 9000, "metricsPort": 9001}}), "of sidecar.port, sidecar.metricsPort"),
            (json!({"auth": {"clients": [{"name": "a"}]}}), "auth.clients"),
            (json!({"drain": {"delay": "17s"}}), "drain.delay"),
        ] {
            let notes = notes_for(spec);
            assert!(notes.len() == 1 && notes[0].contains(part), "{part}: {notes:?}");
        }
    }
}
