//! Checks the health of each mesh.
//!
//! The status of an OverlayNode is not enough, because it stays as it is while no operator runs. For example, it may
//! say `Ready` after two daemons have crashed. So these checks also use the daemons' pods and metrics.

use k8s_openapi::jiff::Timestamp;
use overlay_api::build::{memory_advice, names, too_little_memory};
use overlay_api::daemon_admin::values::{self, Trouble, ValueReport};
use overlay_api::reason::Reason;
use overlay_api::resource::{Finding, OverlayNode, OverlayNodeStatus, Warning, WarningKind, equal_quantities};

use super::conditions::{FREE_STUCK_PODS, conditions, findings};
use super::facts::{Facts, PodFacts, Workloads};
use super::report::{Report, short_list};

/// Checks every mesh, and reports the daemons that belong to none.
pub(super) fn meshes(facts: &Facts, workloads: &Workloads, report: &mut Report) {
    let scope = workloads.namespace.as_ref().map_or("all namespaces".to_owned(), |name| format!("namespace {name}"));
    let Some(all) = report.value_or_finding(&format!("list OverlayNodes in {scope}"), &workloads.meshes) else {
        return;
    };
    let daemons = report.value_or_finding("list the pods of daemons", &workloads.daemons);
    let mut healthy = 0;
    for node in all {
        let findings_before = report.findings().len();
        match node {
            Ok(node) => {
                mesh(facts, node, daemons, report);
                stuck_pods(node, &workloads.stuck_daemons, report);
            }
            Err(why) => report.error(why, "correct that field; until then, the operator ignores the spec"),
        }
        // A healthy mesh adds no finding of its own. One line at the end counts these meshes.
        if report.findings().len() == findings_before {
            healthy += 1;
        }
    }
    let orphans = daemons.into_iter().flatten().filter(|pod| !workloads.nodes().any(|node| pod.belongs_to(node)));
    let orphans: Vec<_> = orphans.map(PodFacts::id).collect();
    // The pods may belong to an OverlayNode that can't be parsed.
    if !orphans.is_empty() && all.iter().all(Result::is_ok) {
        let remedy = "apply or restore their OverlayNode, or delete their StatefulSet";
        report.warning(format!("daemons without an OverlayNode get no certificates: {}", short_list(&orphans)), remedy);
    }
    if all.is_empty() {
        report.skipped(format!("found no OverlayNode in {scope}"));
    } else if healthy > 0 {
        report.ok(format!("{healthy} of {} meshes in {scope} are healthy", all.len()));
    }
}

/// Checks one mesh. `daemons` are the pods of all meshes, or None if they could not be listed.
fn mesh(facts: &Facts, node: &OverlayNode, daemons: Option<&Vec<PodFacts>>, report: &mut Report) {
    let id = names::mesh_id(node);
    let namespace = names::namespace(node);

    // If no operator works on the mesh, then its status is stale, and further findings would mislead. If no operator
    // was found, or the user may not see all of them, then the managed namespaces are unknown.
    let operators = facts.operators.as_deref().unwrap_or_default();
    let are_operators_known = !operators.is_empty() && !facts.may_lack_operators;
    if are_operators_known && !operators.iter().any(|operator| operator.manages(namespace)) {
        // `--operator-namespace` has limited the search, so another installation may manage this mesh.
        if facts.ignores_other_installations {
            return report.skipped(format!("{id} is in a namespace that this installation does not manage"));
        }
        let remedy = format!("add {namespace} to the chart's value namespaces");
        return report.error(format!("{id} is in a namespace that the operator does not manage"), remedy);
    }
    if !node.is_spec_observed() {
        let remedy = "if that lasts, the operator is down, lacks permissions, or does not manage this namespace";
        return report.error(format!("no operator has seen the latest spec of {id}"), remedy);
    }
    // An observed spec implies a status.
    let Some(status) = &node.status else { return };

    conditions(node, status, facts.now, report);
    findings(node, status, report);
    for Warning { problem, remedy, .. } in &status.warning_details {
        report.warning(format!("{id}: {problem}"), remedy.as_deref().unwrap_or("change the spec"));
    }

    let pods: Vec<&PodFacts> = daemons.into_iter().flatten().filter(|pod| pod.belongs_to(node)).collect();
    value_troubles(node, status, &pods, facts.now, report);
    // The remaining checks need the pods. Without the list, every daemon would seem to be missing.
    if daemons.is_none() {
        return;
    }
    memory(node, status, &pods, report);
    // If the status does not say `Ready`, then `conditions` has reported why.
    if status.is("Ready") {
        confirm_readiness(node, status, &pods, report);
    }
}

/// Reports the daemons that are stuck in Terminating, unless the status already does. The status may miss them, because
/// the operator may have run on the same failed node.
fn stuck_pods(node: &OverlayNode, stuck: &[PodFacts], report: &mut Report) {
    let ready = node.status.as_ref().and_then(|status| status.condition("Ready"));
    let is_reported =
        node.is_spec_observed() && ready.is_some_and(|ready| ready.reason == Reason::StuckTerminating.as_str());
    let pods: Vec<_> = stuck.iter().filter(|pod| pod.belongs_to(node)).map(PodFacts::id_with_placement).collect();
    if !pods.is_empty() && !is_reported {
        report.error(format!("daemons are stuck in Terminating: {}", short_list(&pods)), FREE_STUCK_PODS);
    }
}

/// Checks that a mesh whose status says `Ready` really has its daemons, and that these are connected.
fn confirm_readiness(node: &OverlayNode, status: &OverlayNodeStatus, pods: &[&PodFacts], report: &mut Report) {
    let id = names::mesh_id(node);
    let namespace = names::namespace(node);
    let ready: Vec<_> = pods.iter().filter(|pod| pod.is_ready).collect();
    let lacking_peers = ready.iter().find(|pod| pod.lacks_peers());
    // A running operator would have corrected the status. With enough ready daemons, the mesh may still be partitioned,
    // because a daemon can be ready without some of its peers.
    if ready.len() < usize::try_from(status.ready_replicas).unwrap_or(0) {
        let message =
            format!("{id} has {} ready daemons, although its status says {}", ready.len(), status.ready_replicas);
        report.error(message, "start the operator, which then reports why");
    } else if let Some(PodFacts { name, .. }) = lacking_peers {
        report.warning(
            format!("{id} may be in parts: {name} has no session with some of its peers"),
            format!("`kubectl exec -n {namespace} {name} -- overlay-daemon status` names them; check DNS and network policies"),
        );
    }
}

/// Reports problems of the mesh's key-value store, such as a lack of capacity.
///
/// The daemons' metrics are more recent than the status, so they count if any daemon has *loaded* its values, that is,
/// has got those of its peers since it started. Otherwise the findings of the status count. Only the status has
/// the time of a past loss.
fn value_troubles(
    node: &OverlayNode,
    status: &OverlayNodeStatus,
    pods: &[&PodFacts],
    now: Timestamp,
    report: &mut Report,
) {
    let reports: Vec<ValueReport> = pods.iter().filter_map(|pod| pod.values()).collect();
    let findings: Vec<Finding> = if reports.iter().any(ValueReport::has_loaded) {
        let lost_at = status.values.as_ref().and_then(|values| Some(values.lost_at.as_ref()?.0));
        values::troubles(node, &reports, lost_at, now).into_iter().map(Trouble::finding).collect()
    } else {
        status.findings.iter().filter(|finding| finding.kind.is_about_values()).cloned().collect()
    };
    for Finding { kind, problem, remedy } in findings {
        report.warning(format!("{}: {}: {problem}", names::mesh_id(node), kind.as_str()), remedy.unwrap_or_default());
    }
}

/// Reports daemons with too little memory. A LimitRange, a webhook or an autoscaler may give pods another limit than
/// the spec.
///
/// A daemon rejects requests to stay within its memory *budget*, which `status.effective` shows. The container's limit
/// must exceed that budget by some overhead, or the kernel kills the daemon first.
fn memory(node: &OverlayNode, status: &OverlayNodeStatus, pods: &[&PodFacts], report: &mut Report) {
    let budget = status.effective.as_ref().and_then(|effective| u64::try_from(effective.limits.memory_bytes).ok());
    let spec_limit = node.spec.resources.as_ref().and_then(|resources| resources.limits.get("memory"));
    // Returns the pod's id, its limit and the advice, if that limit is too low for the budget.
    let too_low = |pod: &&PodFacts| {
        let limit = pod.memory_limit.as_ref()?;
        // The status already has a warning if the spec's own limit is too low.
        if spec_limit.is_some_and(|spec_limit| equal_quantities(&spec_limit.0, limit)) {
            return None;
        }
        Some((pod.id(), limit.clone(), memory_advice(limit, budget?)?))
    };
    let killed: Vec<_> = pods.iter().filter(|pod| pod.was_out_of_memory).map(|pod| pod.id()).collect();
    // Don't repeat a warning that `mesh` has reported from the status. The operator warns only about the limit of a
    // container, so a limit on the whole pod is found only here.
    let is_in_status = status.warning_details.iter().any(|warning| warning.kind == WarningKind::LowMemoryLimit);
    if is_in_status && pods.iter().any(|pod| too_low(pod).is_some()) {
        return;
    }
    // A limit that is too low also explains any killed daemons, so only one of the two is reported.
    if let Some((pod, limit, advice)) = pods.iter().find_map(too_low) {
        report.warning(
            too_little_memory(&pod, &limit),
            format!("see whether the namespace has a LimitRange; in spec.resources.limits.memory, {advice}"),
        );
    } else if !killed.is_empty() {
        report.warning(
            format!("the daemons of {} were killed for lack of memory", short_list(&killed)),
            "raise spec.resources.limits.memory and spec.resources.requests.memory, or lower spec.limits.memory",
        );
    }
}
