//! Judges meshes. It looks at their pods too, because a status stays as it is while no operator runs.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::facts::{Facts, Member, Workloads, minor_version};
use super::report::{Report, some_of};
use crate::api::{OverlayNode, OverlayNodeStatus, RotationPhase, UpgradePhase, Versions, equal_quantities};
use crate::build::{client_secret_names, labels, memory_advice, names};
use crate::daemon_admin::values::{self, ValueReport};
use crate::trust::LEAF_LIFETIME;

/// Credentials are renewed after a third of their lifetime. In the last third, that is overdue.
const OVERDUE_SECONDS: i64 = LEAF_LIFETIME.as_secs() as i64 / 3;
/// A mesh that is not ready for so long is stuck, even if its status reports progress.
const MAX_PROGRESS: SignedDuration = SignedDuration::from_hours(1);
/// A large mesh gets so long for each pod instead, since they restart one at a time.
const MAX_PROGRESS_PER_POD: SignedDuration = SignedDuration::from_secs(30);

fn id(node: &OverlayNode) -> String {
    format!("{}/{}", names::namespace(node), names::name(node))
}

/// The operator doesn't watch Secrets, so no status reports a deleted one.
pub(super) fn secrets(workloads: &Workloads, report: &mut Report) {
    let Some(existing) = report.known("list the Secrets of meshes", &workloads.secrets) else { return };
    for node in workloads.nodes() {
        let Some(tls) = node.status.as_ref().and_then(|status| status.tls.as_ref()) else { continue };
        let is_applied = !node.spec.paused && node.status.as_ref().is_some_and(|status| status.is("Ready"));
        let mut missing = if is_applied { client_secret_names(node) } else { Vec::new() };
        missing.extend(tls.secret_name.iter().cloned().chain([names::token_secret(node)]));
        missing.retain(|name| !existing.iter().any(|found| found.0 == names::namespace(node) && found.1 == *name));
        if !missing.is_empty() {
            let message = format!("Secrets that new pods of {} need are missing: {}", id(node), some_of(&missing));
            report.warning(message, "wait: a running operator issues them again within five minutes");
        }
    }
}

pub(super) fn rotation(workloads: &Workloads, report: &mut Report) {
    let trusts = workloads.nodes().filter_map(|node| node.status.as_ref()?.trust.as_ref());
    let keys = trusts.flat_map(|trust| [("CA", trust.ca.phase), ("token root", trust.token_root.phase)]);
    for (key, phase) in keys.filter(|(_, phase)| *phase != RotationPhase::Stable).collect::<BTreeMap<_, _>>() {
        report.ok(format!("the {key} is in phase {phase:?} of a rotation: see `overlay-operator trust status`"));
    }
}

pub(super) fn expiry(facts: &Facts, workloads: &Workloads, report: &mut Report) {
    let running: Vec<&Member> = workloads.daemons.iter().flatten().filter(|pod| pod.is_running).collect();
    let shared =
        |node: &OverlayNode| Some((id(node), node.status.as_ref()?.tls.as_ref()?.not_after.as_ref()?.0.as_second()));
    for (kind, mut ends) in [("certificate", workloads.nodes().filter_map(shared).collect()), ("token", Vec::new())] {
        let metric = format!("overlay_{kind}_expiry_timestamp_seconds");
        ends.extend(running.iter().filter_map(|pod| Some((pod.id(), pod.gauge(&metric)?))));
        let left = |end: i64| end.saturating_sub(facts.now.as_second());
        let Some(least) = ends.iter().map(|(_, end)| left(*end)).min() else { continue };
        let overdue: Vec<_> =
            ends.into_iter().filter(|(_, end)| left(*end) < OVERDUE_SECONDS).map(|(id, _)| id).collect();
        if overdue.is_empty() {
            report.ok(format!("the daemons' {kind}s are valid for {} more hours", least / 3_600));
        } else {
            let when = if least > 0 { format!("expires in {} minutes", least / 60) } else { "has expired".to_owned() };
            report.error(
                format!("the {kind}s of {} were not renewed, and the first {when}", some_of(&overdue)),
                "mend the operator or its keys, which renews them; if both are well, read the pods' logs and delete them",
            );
        }
    }
    let unknown = running.iter().filter(|pod| pod.metrics.is_none()).count();
    if unknown > 0 {
        report.skipped(format!(
            "expiry, version, peers and values of {unknown} daemons: that needs `get pods/proxy` or, behind a NetworkPolicy, `get` and `create` on pods/portforward; and --namespace if they are hundreds"
        ));
    }
}

pub(super) fn versions(workloads: &Workloads, report: &mut Report) {
    let own = Versions::current().operator;
    let reported = workloads.nodes().find_map(|node| node.status.as_ref()?.versions.as_ref());
    let Some(Versions { operator, compatible }) = reported else {
        return report.skipped("no mesh has status.versions, which operators write from version 0.2 on");
    };
    if minor_version(operator) == minor_version(&own) {
        report.ok(format!("operator {operator}, which works with daemons and sidecars {compatible}"));
    } else {
        report
            .warning(format!("the operator has version {operator}, this program {own}"), "check with the same version");
    }
    let daemons = || workloads.daemons.iter().flatten();
    for version in daemons().filter_map(Member::version).collect::<BTreeSet<_>>() {
        let pods: Vec<_> = daemons().filter(|pod| pod.version() == Some(version)).map(Member::id).collect();
        if minor_version(version) > minor_version(operator) {
            let message = format!("{} run version {version}, which is newer than the operator", some_of(&pods));
            report.warning(message, "upgrade the operator, or change spec.image");
        } else {
            report.ok(format!("daemons of version {version}: {}", pods.len()));
        }
    }
    let in_phase = |phase| {
        let is_in =
            |node: &&OverlayNode| node.status.iter().flat_map(|s| &s.upgrade).any(|upgrade| upgrade.phase == phase);
        workloads.nodes().filter(is_in).map(id).collect::<Vec<_>>()
    };
    for (meshes, state, remedy) in [
        (
            in_phase(UpgradePhase::Rolling),
            "changing to",
            "wait; if that doesn't end, correct daemonImage, mend the mesh, or set its spec.paused",
        ),
        (
            in_phase(UpgradePhase::Waiting),
            "waiting for",
            "wait for the meshes before them, or raise upgrades.maxConcurrent",
        ),
    ] {
        if !meshes.is_empty() {
            report.warning(format!("{state} a new default image: {}", some_of(&meshes)), remedy);
        }
    }
}

pub(super) fn meshes(facts: &Facts, workloads: &Workloads, report: &mut Report) {
    let place = workloads.namespace.as_ref().map_or("all namespaces".to_owned(), |name| format!("namespace {name}"));
    let Some(all) = report.known(&format!("list OverlayNodes in {place}"), &workloads.meshes) else { return };
    let daemons = report.known("list the pods of daemons", &workloads.daemons);
    let mut healthy = 0;
    for node in all {
        let before = report.findings().len();
        match node {
            Ok(node) => mesh(facts, node, daemons, report),
            Err(why) => report.error(why, "correct that field; until then, the operator ignores the spec"),
        }
        healthy += usize::from(report.findings().len() == before);
    }
    let orphans = daemons.into_iter().flatten().filter(|pod| !workloads.nodes().any(|node| pod.belongs_to(node)));
    let orphans: Vec<_> = orphans.map(Member::id).collect();
    if !orphans.is_empty() {
        let remedy = "apply or restore their OverlayNode, or delete their StatefulSet";
        report.warning(format!("daemons without an OverlayNode get no certificates: {}", some_of(&orphans)), remedy);
    }
    if all.is_empty() {
        report.skipped(format!("found no OverlayNode in {place}"));
    } else if healthy > 0 {
        report.ok(format!("{healthy} of {} meshes in {place} are healthy", all.len()));
    }
}

fn mesh(facts: &Facts, node: &OverlayNode, daemons: Option<&Vec<Member>>, report: &mut Report) {
    let id = id(node);
    let namespace = names::namespace(node);
    let manages = |managed: &[String]| managed.is_empty() || managed.iter().any(|name| name == namespace);
    if facts.operators.as_ref().is_ok_and(|all| !all.is_empty() && !all.iter().any(|one| manages(&one.managed))) {
        if facts.ignores_other_installations {
            return report.skipped(format!("{id} is in a namespace that this installation does not manage"));
        }
        let remedy = format!("add {namespace} to the chart's value namespaces");
        return report.error(format!("{id} is in a namespace that the operator does not manage"), remedy);
    }
    let Some(status) = node.status.as_ref().filter(|s| s.observed_generation == node.metadata.generation) else {
        let remedy = "if that lasts, the operator is down, lacks permissions, or does not manage this namespace";
        return report.error(format!("no operator has seen the latest spec of {id}"), remedy);
    };
    conditions(node, status, facts.now, report);
    let own: Vec<&Member> = daemons.into_iter().flatten().filter(|pod| pod.belongs_to(node)).collect();
    value_troubles(node, status, &own, facts.now, report);
    if daemons.is_none() {
        return;
    }
    memory(node, status, &own, report);
    if !status.is("Ready") {
        return;
    }
    let ready: Vec<_> = own.into_iter().filter(|pod| pod.is_ready).collect();
    let cut_off = ready.iter().find(|pod| pod.lacks_peers());
    if ready.len() < usize::try_from(status.ready_replicas).unwrap_or(0) {
        let message =
            format!("{id} has {} ready daemons, although its status says {}", ready.len(), status.ready_replicas);
        report.error(message, "start the operator, which then reports why");
    } else if let Some(Member { name, .. }) = cut_off {
        report.warning(
            format!("{id} may be in parts: {name} has no session with some of its peers"),
            format!("`kubectl exec -n {namespace} {name} -- overlay-daemon status` names them; check DNS and network policies"),
        );
    }
}

/// Daemons that answer know better than the status, but only the status remembers a loss.
fn value_troubles(
    node: &OverlayNode,
    status: &OverlayNodeStatus,
    pods: &[&Member],
    now: Timestamp,
    report: &mut Report,
) {
    let reports: Vec<ValueReport> = pods.iter().filter_map(|pod| pod.values()).collect();
    if reports.iter().any(ValueReport::has_loaded) {
        let lost_at = status.values.as_ref().and_then(|values| Some(values.lost_at.as_ref()?.0));
        for trouble in values::troubles(node, &reports, lost_at, now) {
            report.warning(format!("{}: {}: {}", id(node), trouble.reason(), trouble.effect()), trouble.remedy());
        }
    } else if let Some(condition) = status.condition(values::CONDITION).filter(|condition| condition.status != "True") {
        let message = format!("{}: {}: {}", id(node), condition.reason, condition.message);
        report.warning(message, remedy(node, &condition.reason));
    }
}

/// A LimitRange, a webhook or an autoscaler may give the pods another limit than the spec.
fn memory(node: &OverlayNode, status: &OverlayNodeStatus, pods: &[&Member], report: &mut Report) {
    let budget = status.effective.as_ref().and_then(|effective| u64::try_from(effective.limits.memory_bytes).ok());
    let of_spec = node.spec.resources.as_ref().and_then(|resources| resources.limits.get("memory"));
    let too_low = |pod: &&Member| {
        // The status warns of the spec's own limit.
        let limit =
            pod.memory_limit.as_ref().filter(|limit| of_spec.is_none_or(|own| !equal_quantities(&own.0, limit)))?;
        Some((pod.id(), limit.clone(), memory_advice(limit, budget?)?))
    };
    let killed: Vec<_> = pods.iter().filter(|pod| pod.was_out_of_memory).map(|pod| pod.id()).collect();
    if let Some((pod, limit, advice)) = pods.iter().find_map(too_low) {
        report.warning(
            format!(
                "{pod} has a memory limit of {limit}, so the kernel kills it under load before it rejects publishing"
            ),
            format!("see whether the namespace has a LimitRange; in spec.resources.limits.memory, {advice}"),
        );
    } else if !killed.is_empty() {
        report.warning(
            format!("the daemons of {} were killed for lack of memory", some_of(&killed)),
            "raise spec.resources.limits.memory and spec.resources.requests.memory, or lower spec.limits.memory",
        );
    }
}

fn conditions(node: &OverlayNode, status: &OverlayNodeStatus, now: Timestamp, report: &mut Report) {
    let conditions = ["Ready", "TrustReady"].into_iter().filter_map(|kind| status.condition(kind));
    let mut notable: Vec<_> = conditions.filter(|c| c.status != "True" || c.reason == "Paused").collect();
    notable.dedup_by_key(|condition| condition.reason.clone());
    for condition in notable {
        let reason = condition.reason.as_str();
        let message = format!("{}: {reason}: {}", id(node), condition.message);
        let timeout = MAX_PROGRESS.max(MAX_PROGRESS_PER_POD.saturating_mul(node.spec.replicas));
        match reason {
            "Paused" => report.warning(message, "remove spec.paused when the repair is done"),
            "Progressing" | "ConfigPending" | "WaitingForMesh"
                if now.duration_since(condition.last_transition_time.0) > timeout =>
            {
                report.error(format!("{message}; not ready for over an hour"), remedy(node, reason));
            }
            "WaitingForMesh" => report.warning(message, format!("wait, or {}", remedy(node, reason))),
            "Progressing" | "ConfigPending" | "AwaitingCollection" => report.warning(message, "wait, and check again"),
            _ => report.error(message, remedy(node, reason)),
        }
    }
    for warning in &status.warnings {
        let (what, remedy) = warning.rsplit_once(": ").unwrap_or((warning, "change the spec"));
        report.warning(format!("{}: {what}", id(node)), remedy);
    }
}

fn remedy(node: &OverlayNode, reason: &str) -> String {
    let namespace = names::namespace(node);
    let pods = format!("-n {namespace} -l {}={}", labels::NAME, names::name(node));
    match reason {
        "ImagePullFailed" => "correct spec.image, the chart's daemonImage or spec.imagePullSecrets".to_owned(),
        "QuotaExceeded" => {
            format!("raise what `kubectl describe quota -n {namespace}` shows, or change spec.resources")
        }
        "Unschedulable" if node.spec.storage.as_ref().is_some_and(|storage| storage.storage_class_name.is_some()) => {
            format!("`kubectl describe pvc -n {namespace}` shows whether spec.storage gets volumes; if so, add nodes")
        }
        "Unschedulable" => {
            "uncordon or add nodes, or ask for less in spec.resources, nodeSelector and affinity".to_owned()
        }
        "WaitingForMesh" => {
            "for objects add a replica or capacity, or remove some; for values do what the message says; for sessions check the network"
                .to_owned()
        }
        "CrashLooping" => format!("`kubectl logs {pods} --previous` shows the error"),
        "NotReady" => format!("`kubectl logs {pods}` names the failed condition"),
        "Progressing" | "DaemonsNotReady" | "VolumeNotMounted" | "ContainerNotCreated" => {
            format!("`kubectl describe pods {pods}` shows why")
        }
        _ => format!("mend what the message names: see {reason} in charts/overlay-operator/docs/troubleshooting.md"),
    }
}
