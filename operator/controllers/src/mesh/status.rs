//! Derives the status of an OverlayNode from the facts of a reconciliation. Performs no I/O.
//!
//! The new status starts as a copy of the previous status, and a field changes only if the facts know better. For
//! example, after an invalid edit `configHash` still names the configuration that the daemons run. The same facts always
//! give the same status, so a mesh that stays as it is causes no writes.

use overlay_api::resource::{Finding, FindingKind, OverlayNodeStatus, Versions, Warning};

use super::facts::{Built, DaemonFacts, Facts, SpecState, TrustFacts, Warnings};
use super::trust::distributed::Distributed;
use super::{conditions, degradation, zones};
use crate::k8s::foreign_text::clean_messages;

/// The status that results from `facts`.
#[must_use]
pub(super) fn status(facts: &Facts<'_>) -> OverlayNodeStatus {
    let mut status = facts.previous.cloned().unwrap_or_default();
    status.observed_generation = facts.generation;
    status.versions = Some(Versions::current());
    status.conditions = conditions::of_mesh(facts);
    status.summary = summary(&status);
    status.upgrade.clone_from(&facts.upgrade);
    if let Some(values) = &facts.values {
        status.values = Some(values.status.clone());
    }
    set_daemons(&mut status, &facts.daemons);
    let zone_finding = set_availability(&mut status, facts);
    set_trust(&mut status, &facts.trust);
    set_spec(&mut status, facts);
    set_files(&mut status, facts);
    status.findings = facts.link_troubles().into_values().cloned().collect();
    status.findings.extend(zone_finding);
    status.findings.extend(facts.files.status.doubtful_entries.clone());
    status.findings.extend(facts.value_findings());
    set_warnings(&mut status, facts);
    // Messages quote pods and specs, whose text may have characters that YAML forbids or a terminal obeys.
    clean_messages(&mut status);
    status
}

/// Sets the warnings, in both forms. Must run after the findings, some of which are warnings too.
fn set_warnings(status: &mut OverlayNodeStatus, facts: &Facts<'_>) {
    let Warnings { general, new_copies, invalid_files } = &facts.warnings;
    let about_exports = facts.trust.distributed.iter().flat_map(|distributed| &distributed.exported.warnings);
    status.warning_details =
        general.iter().chain(new_copies).chain(invalid_files).chain(about_exports).cloned().collect();

    // A condition reports the other findings.
    let is_warning = |finding: &&Finding| finding.kind != FindingKind::Partitioned && !finding.kind.is_about_values();
    status.warnings = status.warning_details.iter().map(Warning::to_string).collect();
    status.warnings.extend(status.findings.iter().filter(is_warning).map(Finding::to_string));
}

/// The state in one word. All daemons of a partitioned mesh are ready, so the reason of `Ready` alone would hide that.
fn summary(status: &OverlayNodeStatus) -> Option<String> {
    let ready = status.condition("Ready")?;
    let degraded = status.condition("Degraded")?;
    let shown = if ready.status == "True" && degraded.status == "True" { degraded } else { ready };
    Some(shown.reason.clone())
}

/// Sets the counts of pods.
fn set_daemons(status: &mut OverlayNodeStatus, daemons: &DaemonFacts) {
    status.replicas = daemons.pods.existing;
    status.ready_replicas = daemons.pods.ready;
    status.updated_replicas = daemons.pods.updated;
}

/// Sets what is lost, and whether the loss of a zone would be survived. Must run after the conditions.
///
/// Returns the finding about zones.
fn set_availability(status: &mut OverlayNodeStatus, facts: &Facts<'_>) -> Option<Finding> {
    status.established_replicas = Some(degradation::established_replicas(facts));
    status.loss = degradation::loss(facts);
    // The verdict rests on the spec, so the daemons must run that spec.
    let runs_spec = status.is("Ready") && facts.spec.paused().is_none();
    let zones = if runs_spec { facts.zones.clone() } else { facts.zones.clone().in_transition(status.replicas) };
    zones::update_status(status, facts.previous, &zones, facts.now)
}

/// Sets the state of certificates and tokens.
fn set_trust(status: &mut OverlayNodeStatus, facts: &TrustFacts) {
    if let Some(Distributed { trust, exported, .. }) = facts.distributed.clone() {
        status.trust = Some(trust);
        status.exported_secrets = exported.secrets.into_iter().collect();
    }
    // The daemons' shared certificate is renewed even if the spec is not applied. `set_spec` then leaves `tls` alone,
    // so the new expiry is set here.
    if let (Some(tls), Some(time)) = (&mut status.tls, &facts.renewed_until) {
        tls.not_after = Some(time.clone());
    }
}

/// Sets the fields that follow from the spec. The hashes and the certificate describe the running daemons, so they
/// change here only if the spec is applied.
fn set_spec(status: &mut OverlayNodeStatus, facts: &Facts<'_>) {
    match &facts.spec {
        SpecState::Applied(applied) => {
            let built = &applied.built;
            set_settings(status, built);
            status.applied_generation = facts.generation;
            status.config_hash = Some(built.config_hash.clone());
            // `runningHash` names the configuration that all daemons run, so it is unset while only some have the new
            // one. `config_progress` is None if the previous status already confirms that all have it.
            let runs_everywhere = facts.daemons.config_progress.as_ref().is_none_or(|progress| progress.is_complete());
            status.running_hash = runs_everywhere.then(|| built.running_hash.clone());
            status.tls = Some(built.tls.clone());
            status.sidecar.clone_from(&applied.sidecar);
        }
        // A held mesh keeps the previous sidecar, and only its counts are updated.
        SpecState::Held(held) => status.sidecar.clone_from(&held.sidecar),
        // The failure came after the settings were built, so the status can show them.
        SpecState::Failed { built: Some(built), .. } => set_settings(status, built),
        SpecState::Failed { built: None, .. } => {}
    }
}

/// Sets the label selector of the daemons' pods, and `effective`: the spec's settings with their defaults filled in.
fn set_settings(status: &mut OverlayNodeStatus, built: &Built) {
    status.selector = Some(built.selector.clone());
    status.effective = Some(built.effective.clone());
}

/// Sets the state of ConfigMaps and files, and adds the condition `FilesApplied`.
///
/// Must run after `set_spec`: the condition depends on whether this generation of the spec is applied.
fn set_files(status: &mut OverlayNodeStatus, facts: &Facts<'_>) {
    status.config_maps.clone_from(&facts.files.status.config_maps);
    status.files.clone_from(&facts.files.status.files);
    match conditions::files_applied(facts, status.applied_generation) {
        Some(condition) => {
            status.conditions.push(condition);
            status.operator_lease.clone_from(&facts.files.lease);
        }
        // The mesh has no ConfigMaps and no files.
        None => status.operator_lease = None,
    }
}

#[cfg(test)]
mod tests;
