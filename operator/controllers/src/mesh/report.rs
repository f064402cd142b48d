//! The last step of a reconciliation: writes the status, and publishes an event for each piece of news in it.
//!
//! News is a difference from the previous status. But the cached OverlayNode may lack the operator's own last write, and
//! the same event would then be published twice. So the cache only decides whether anything may have changed. The new
//! status and the events are derived from a live read.

use k8s_openapi::jiff::Timestamp;
use kube::Resource;
use kube::runtime::events::EventType;
use overlay_api::build::{self, CopiedSecrets, names};
use overlay_api::resource::{FindingKind, OverlayNode, OverlayNodeStatus, Upgrade, Warning, WarningKind};

use super::conditions::{new_troubles, transition};
use super::context::Context;
use super::facts::{DaemonFacts, Facts, TrustFacts, Warnings};
use super::poll::Answers;
use super::rolling::upgrade;
use super::status::status;
use super::values::{self, ValueState};
use crate::events::{Events, Notice};
use crate::files::FilesStatus;
use crate::k8s::time::whole_seconds;

/// The most warnings in the status about invalid items of an application's `files`.
const MAX_NAMED_FILES: usize = 16;
/// How the API server refuses an apply with a member that the CRD lacks. The response has no other sign of that.
const UNDECLARED_FIELD: &str = "field not declared in schema";

/// Writes the status if it differs from the stored one, and then publishes the events.
///
/// `cached` is everything that the new status is computed from. Its `previous` status comes from the cached `node`.
/// `answers` is what the daemons last said about their key-value store.
///
/// # Errors
/// The OverlayNode cannot be read, or its status cannot be written.
pub(super) async fn write_status(
    context: &Context,
    node: &OverlayNode,
    cached: Facts<'_>,
    answers: &Answers,
) -> Result<(), kube::Error> {
    if node.status.as_ref() == Some(&status(&cached)) {
        return Ok(());
    }

    let live = context.reader.get::<OverlayNode>(names::namespace(node), names::name(node)).await?;
    // An OverlayNode that was deleted meanwhile needs no status.
    let Some(live) = live else { return Ok(()) };
    // A newer spec, or a new OverlayNode with this name, triggers its own reconciliation.
    if live.metadata.uid != node.metadata.uid || live.metadata.generation != node.metadata.generation {
        return Ok(());
    }
    let facts = Facts {
        // The API server gives a new OverlayNode the CRD's default status. That placeholder stands for no status.
        previous: live.status.as_ref().filter(|status| !status.is_placeholder()),
        // `values::state` detects that the mesh has lost its values by comparison with the previous status. So it must
        // run again, with the live status.
        values: value_state(node, &live, answers, cached.now),
        ..cached
    };
    let status = status(&facts);
    // Only the cache was behind: the live status is already the right one.
    if live.status.as_ref() == Some(&status) {
        return Ok(());
    }

    apply_status(context, node, &status).await?;
    publish_news(&context.writer.events, node, &facts, &status).await;
    Ok(())
}

/// Writes `status`, without its kinds if the CRD is that of 0.12, as during a rollback. Otherwise the status would stop
/// changing just when the mesh is in trouble.
async fn apply_status(context: &Context, node: &OverlayNode, status: &OverlayNodeStatus) -> Result<(), kube::Error> {
    match context.writer.apply_status(node, status).await {
        Err(kube::Error::Api(refusal)) if refusal.message.contains(UNDECLARED_FIELD) => {
            let mut status = status.clone();
            status.remove_kinds();
            context.writer.apply_status(node, &status).await
        }
        other => other,
    }
}

/// The reason of the event and the message of each warning that gets an event whenever its message is new.
fn warning_events(status: &OverlayNodeStatus) -> Vec<(&'static str, String)> {
    let mut events = Vec::new();
    for warning in &status.warning_details {
        let reason = if warning.kind == WarningKind::NewCopyNeeded { "NewCopyNeeded" } else { "DoubtfulSpec" };
        events.push((reason, warning.to_string()));
    }
    for finding in &status.findings {
        let reason = match finding.kind {
            FindingKind::ZoneWeakness => "DoubtfulSpec",
            FindingKind::ZoneProtectionEnded | FindingKind::DoubtfulEntries => finding.kind.as_str(),
            // A trouble of links or values gets one event, even if its message changes.
            _ => continue,
        };
        events.push((reason, finding.to_string()));
    }
    events
}

/// Publishes new warnings, new troubles of links and values, news about files, and a change of the condition `Ready`.
async fn publish_news(events: &Events, node: &OverlayNode, facts: &Facts<'_>, status: &OverlayNodeStatus) {
    let object = node.object_ref(&());
    for finding in facts.link_troubles().into_values() {
        if facts.previous.is_none_or(|previous| previous.finding(finding.kind).is_none()) {
            events.publish(&object, notice(EventType::Warning, finding.kind.as_str(), &finding.to_string())).await;
        }
    }
    for (reason, message) in warning_events(status) {
        if facts.previous.is_none_or(|previous| !previous.warnings.contains(&message)) {
            events.publish(&object, notice(EventType::Warning, reason, &message)).await;
        }
    }
    for trouble in new_troubles(facts) {
        let finding = trouble.finding();
        events.publish(&object, notice(EventType::Warning, finding.kind.as_str(), &finding.to_string())).await;
    }
    for event in facts.files.status.events_since(&FilesStatus::of(facts.previous)) {
        events.publish(&object, notice(event.type_, event.reason, &event.note)).await;
    }
    if let Some((reason, message)) = transition(facts) {
        let type_ = if reason.is_warning() { EventType::Warning } else { EventType::Normal };
        events.publish(&object, notice(type_, reason.as_str(), &message)).await;
    }
}

fn notice<'a>(type_: EventType, reason: &'a str, note: &'a str) -> Notice<'a> {
    Notice { type_, action: "Reconcile", reason, note }
}

/// Collects the warnings about the spec and the pods.
///
/// `stored` is the spec as the user wrote it, including the invalid items of `files` that the other steps don't see.
/// `about_pods` are the warnings that follow from the daemons' pods.
pub(super) fn warnings(stored: &OverlayNode, about_pods: Vec<Warning>) -> Warnings {
    let mut general = build::warnings(stored);
    general.extend(about_pods);
    let invalid_files = build::invalid_files(stored).take(MAX_NAMED_FILES).map(|file| file.warning()).collect();
    Warnings { general, new_copies: Vec::new(), invalid_files }
}

/// Asks for new copies of the clients' Secrets, by the keys that `status.trust` is going to name.
pub(super) fn rotation_warnings(node: &OverlayNode, facts: &TrustFacts) -> Vec<Warning> {
    let written = facts.distributed.as_ref().map(|distributed| &distributed.trust);
    let trust = written.or_else(|| node.status.as_ref()?.trust.as_ref());
    match (CopiedSecrets::of(node), trust) {
        (Some(copied), Some(trust)) => copied.warnings(trust),
        _ => Vec::new(),
    }
}

/// Completes `status.upgrade` with the time since which the mesh's restart is blocked.
///
/// That time, `heldSince`, lets the other meshes pass such a mesh in the queue.
pub(super) fn upgrade_status(node: &OverlayNode, upgrade: Upgrade, daemons: &DaemonFacts, now: Timestamp) -> Upgrade {
    let held_since = upgrade::held_since(node, &daemons.gate, daemons.pods, whole_seconds(now));
    Upgrade { held_since, ..upgrade }
}

/// The state of the values of `node`, compared with the status of `previous`. None if it is unknown.
pub(super) fn value_state(
    node: &OverlayNode,
    previous: &OverlayNode,
    answers: &Answers,
    now: Timestamp,
) -> Option<ValueState> {
    if !answers.are_pods_known {
        return None;
    }
    let stored = previous.status.as_ref().and_then(|status| status.values.as_ref());
    values::state(node, stored, &answers.reports, now)
}
