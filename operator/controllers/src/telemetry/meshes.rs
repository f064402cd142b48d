//! The status of each OverlayNode as metrics.
//!
//! Each gauge has a series for each OverlayNode, which is the "it" of the help texts.

use std::sync::Arc;

use overlay_api::build::names;
use overlay_api::resource::{
    ConfigMapState, OverlayNode, OverlayNodeStatus, RolloutState, UpgradePhase, ZoneProtection,
};
use prometheus::{IntGaugeVec, Opts, Registry};

/// The end of a metric's name, its help, and its value. A mesh without a value has no series.
type Gauge = (&'static str, &'static str, fn(&OverlayNodeStatus) -> Option<i64>);

const GAUGES: [Gauge; 18] = [
    ("ready", "1 if the condition Ready of an OverlayNode is true, else 0.", |status| Some(status.is("Ready").into())),
    ("trust_ready", "1 if the condition TrustReady of an OverlayNode is true, else 0.", |status| {
        Some(status.is("TrustReady").into())
    }),
    ("paused", "1 while spec.paused is true, else 0.", |status| Some(is_paused(status).into())),
    ("ready_replicas", "Daemons that are ready.", |status| Some(status.ready_replicas.into())),
    ("sidecars", "Running pods with the sidecar.", |status| Some(status.sidecar.as_ref()?.pods.into())),
    ("sidecars_outdated", "Running pods with an older sidecar.", |status| {
        Some(status.sidecar.as_ref()?.outdated_pods.into())
    }),
    ("sidecars_missing", "Running pods with the label but no sidecar.", |status| {
        Some(status.sidecar.as_ref()?.missing_pods.into())
    }),
    ("upgrade_waiting", "1 while it waits for a new default image.", |status| {
        in_upgrade_phase(status, UpgradePhase::Waiting)
    }),
    ("upgrade_queued", "1 while it waits for a new default image, and is neither paused nor stalled.", |status| {
        if is_paused(status) || status.is("Stalled") {
            Some(0)
        } else {
            in_upgrade_phase(status, UpgradePhase::Waiting)
        }
    }),
    ("upgrade_rolling", "1 while it changes to a new default image.", |status| {
        in_upgrade_phase(status, UpgradePhase::Rolling)
    }),
    ("values_lost_timestamp_seconds", "When it last lost values without a source; 0 if it never has.", |status| {
        let lost_at = status.values.as_ref().and_then(|values| values.lost_at.as_ref());
        Some(lost_at.map_or(0, |time| time.0.as_second()))
    }),
    (
        "config_maps_unwritten",
        "Entries of spec.values.configMaps that the operator can't write to the mesh.",
        |status| {
            let unwritten = status.config_maps.iter().filter(|config_map| config_map.state != ConfigMapState::Written);
            // A rollout holds its version back on purpose, and has gauges of its own.
            let unwritten = unwritten.filter(|config_map| config_map.trial().is_none());
            // A mesh that is scaled to zero is not meant to have anything.
            if status.replicas == 0 { Some(0) } else { i64::try_from(unwritten.count()).ok() }
        },
    ),
    ("files_expected", "Running pods that should have a key as files, summed over the keys.", |status| {
        Some(status.files.iter().map(|file| i64::from(file.pods)).sum())
    }),
    ("files_applied", "Those of them that have applied the key's present content.", |status| {
        Some(status.files.iter().map(|file| i64::from(file.applied)).sum())
    }),
    ("files_refused", "Those of them that have refused it.", |status| {
        Some(status.files.iter().map(|file| i64::from(file.refused)).sum())
    }),
    ("rollouts_observing", "ConfigMaps whose new content some pods are trying.", |status| {
        count_rollouts(status, RolloutState::Observing)
    }),
    ("rollouts_waiting", "ConfigMaps whose rollout waits for pods or for the mesh.", |status| {
        count_rollouts(status, RolloutState::Waiting)
    }),
    ("rollouts_failed", "ConfigMaps whose content was rolled back.", |status| {
        count_rollouts(status, RolloutState::RolledBack)
    }),
];

fn count_rollouts(status: &OverlayNodeStatus, state: RolloutState) -> Option<i64> {
    status.config_maps.iter().filter(|config_map| config_map.trial_state() == Some(state)).count().try_into().ok()
}

fn is_paused(status: &OverlayNodeStatus) -> bool {
    status.condition("Reconciling").is_some_and(|condition| condition.reason == "Paused")
}

fn in_upgrade_phase(status: &OverlayNodeStatus, phase: UpgradePhase) -> Option<i64> {
    Some(status.upgrade.as_ref().is_some_and(|upgrade| upgrade.phase == phase).into())
}

/// Makes the gauges for one scrape, so that the series of a deleted OverlayNode disappear.
pub(crate) fn gauges(nodes: &[Arc<OverlayNode>]) -> Result<Registry, prometheus::Error> {
    let registry = Registry::new();
    let empty_status = OverlayNodeStatus::default();
    for (name, help, value) in GAUGES {
        let options = Opts::new(format!("overlay_operator_overlaynode_{name}"), help);
        let gauges = IntGaugeVec::new(options, &["namespace", "name"])?;
        for node in nodes {
            if let Some(value) = value(node.status.as_ref().unwrap_or(&empty_status)) {
                gauges.with_label_values(&[names::namespace(node), names::name(node)]).set(value);
            }
        }
        registry.register(Box::new(gauges))?;
    }
    registry.register(Box::new(zone_protection(nodes)?))?;
    Ok(registry)
}

fn zone_protection(nodes: &[Arc<OverlayNode>]) -> Result<IntGaugeVec, prometheus::Error> {
    const STATES: [(ZoneProtection, &str); 3] = [
        (ZoneProtection::Protected, "protected"),
        (ZoneProtection::Unprotected, "unprotected"),
        (ZoneProtection::Unknown, "unknown"),
    ];
    let help = "1 for the state that says whether it would survive the loss of a zone, and 0 for the others.";
    let options = Opts::new("overlay_operator_overlaynode_zone_protection", help);
    let gauges = IntGaugeVec::new(options, &["namespace", "name", "state"])?;
    for node in nodes {
        let Some(zones) = node.status.as_ref().and_then(|status| status.zones.as_ref()) else { continue };
        for (state, label) in STATES {
            let labels = [names::namespace(node), names::name(node), label];
            gauges.with_label_values(&labels).set((zones.protection == state).into());
        }
    }
    Ok(gauges)
}
