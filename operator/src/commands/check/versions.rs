//! Compares the versions of this program, the operator and the daemons, and reports unfinished upgrades.
//!
//! *This program* is the binary that runs the check, and *the operator* is the one in the cluster. An operator works
//! with daemons up to its own minor version. So versions are compared by `minor_version`, which is the pair of major
//! and minor number.

use std::collections::BTreeSet;

use overlay_api::build::names;
use overlay_api::resource::{OverlayNode, UpgradePhase, Versions, minor_version};

use super::facts::{PodFacts, Workloads};
use super::report::{Report, short_list};

/// Warns if this program and the operator differ in their minor versions, or a daemon does not fit the operator.
pub(super) fn versions(workloads: &Workloads, report: &mut Report) {
    // This program is a build of the operator too, so its own version is in the field `operator`.
    let own = Versions::current().operator;
    // The operator writes its version into the status of every mesh, so any mesh will do.
    let reported = workloads.nodes().find_map(|node| node.status.as_ref()?.versions.as_ref());
    let Some(Versions { operator, compatible }) = reported else {
        return report.skipped("no mesh has status.versions yet");
    };
    if minor_version(operator) == minor_version(&own) {
        report.ok(format!("operator {operator}, which works with daemons and sidecars {compatible}"));
    } else {
        report
            .warning(format!("the operator has version {operator}, this program {own}"), "check with the same version");
    }
    // A pod's version comes from its daemon's metrics, so a pod whose metrics could not be read is left out.
    let daemons = || workloads.daemons.iter().flatten();
    for version in daemons().filter_map(PodFacts::version).collect::<BTreeSet<_>>() {
        let pods: Vec<_> = daemons().filter(|pod| pod.version() == Some(version)).map(PodFacts::id).collect();
        if minor_version(version) > minor_version(operator) {
            let message = format!("{} run version {version}, which is newer than the operator", short_list(&pods));
            report.warning(message, "upgrade the operator, or change spec.image");
        } else if Versions::is_too_old(version) {
            let message = format!("{} run version {version}, which is too old", short_list(&pods));
            report.error(message, format!("upgrade to {} first", Versions::oldest_supported()));
        } else {
            report.ok(format!("daemons of version {version}: {}", pods.len()));
        }
    }
    upgrades(workloads, report);
}

/// Reports the meshes that don't run the operator's default image yet. The controllers' `mesh::rolling::upgrade` explains
/// how they take turns.
fn upgrades(workloads: &Workloads, report: &mut Report) {
    let rolling = meshes_in_phase(workloads, UpgradePhase::Rolling);
    if !rolling.is_empty() {
        report.warning(
            format!("changing to a new default image: {}", short_list(&rolling)),
            "wait; if that doesn't end, correct daemonImage, mend the mesh, or set its spec.paused",
        );
    }
    let waiting = meshes_in_phase(workloads, UpgradePhase::Waiting);
    if !waiting.is_empty() {
        report.warning(
            format!("waiting for a new default image: {}", short_list(&waiting)),
            "wait for the meshes before them, or raise upgrades.maxConcurrent",
        );
    }
}

/// The meshes whose `status.upgrade` is in `phase`, as `NAMESPACE/NAME`.
fn meshes_in_phase(workloads: &Workloads, phase: UpgradePhase) -> Vec<String> {
    let phase_of = |node: &OverlayNode| Some(node.status.as_ref()?.upgrade.as_ref()?.phase);
    workloads.nodes().filter(|node| phase_of(node) == Some(phase)).map(names::mesh_id).collect()
}
