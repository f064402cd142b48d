//! Tells the user that objects or values may be lost, when daemons are stopped without the gate's consent.
//!
//! A stopped daemon can't report what was lost with it. So the operator works that out beforehand, and records it in its
//! own log and in an event.
//!
//! Scaling and restarting put the warnings into their `Notes`, and the apply step passes those to `record`.

use std::ops::Range;

use kube::Resource;
use kube::runtime::events::EventType;
use overlay_api::build::names;
use overlay_api::resource::OverlayNode;

use super::notes::Notes;
use super::survey::{self, Member};
use super::value_gate::{Risk, ValueGate, ValueSettings};
use crate::dereference::Reader;
use crate::events::Notice;
use crate::log_target;
use crate::telemetry::metrics::Metrics;
use crate::writer::Writer;

/// The warnings for stopping the daemons with these ordinals at once and for good. A scale-down needs them with
/// `spec.stopRegardless`, and when it goes to zero replicas.
pub(super) fn of_stopping(value_gate: &ValueGate<'_>, ordinals: Range<usize>) -> Notes {
    let value_loss = value_gate.check_stop(&ordinals).as_ref().map(value_warning);
    let object_loss = value_gate.members.get(ordinals).and_then(object_warning);
    Notes { object_loss, value_loss, ..Notes::default() }
}

/// The warning about objects if these daemons are stopped at once. It names the daemon with the most objects at risk, and
/// is None if no object is.
pub(super) fn object_warning(stopping: &[Member]) -> Option<String> {
    let keepers = stopping.iter().filter(|member| member.keeps_objects()).count();
    let objects_at_risk = |member: &Member| match member.report {
        // Both keepers of any object may be among the stopping daemons.
        Some(report) if keepers > 1 => report.kept_objects,
        // At most one keeper stops, so only objects without a second keeper are at risk.
        Some(report) => report.only_copies,
        // The daemon has not answered, so its objects are unknown.
        None => 0,
    };
    let worst = stopping.iter().max_by_key(|member| objects_at_risk(member))?;
    let name = &worst.name;
    let count = objects_at_risk(worst);
    if count == 0 {
        return None;
    }
    Some(format!(
        "objects may be lost: {name} is stopped, although {count} of those that it keeps may have no other copy"
    ))
}

/// The warning about values if daemons are stopped in spite of `risk`.
pub(super) fn value_warning(risk: &Risk) -> String {
    format!("values may be lost: daemons are stopped, although {}", risk.cause())
}

/// Records the losses in `notes`, if there are any.
pub(crate) async fn record(writer: &Writer, metrics: &Metrics, node: &OverlayNode, notes: &Notes) {
    if let Some(warning) = &notes.object_loss {
        metrics.object_losses.inc();
        warn(writer, node, "ObjectsLost", warning).await;
    }
    if let Some(warning) = &notes.value_loss {
        warn(writer, node, "ValuesLost", warning).await;
    }
}

/// Records what may be lost because all daemons are about to be stopped at once. If the pods cannot be listed, nothing is
/// recorded, so that the caller can go on.
///
/// `trust/distribution.rs` calls this before it deletes the pods that may have a certificate from a revoked CA.
pub(crate) async fn record_all(reader: &Reader, writer: &Writer, metrics: &Metrics, node: &OverlayNode) {
    // The survey ends at the highest pod that exists, whatever the spec says.
    let min_members = 0;
    let members = survey::members(reader, node, min_members).await;
    let members = members.unwrap_or_default();
    let settings = ValueSettings::of(node);
    let value_gate = ValueGate { members: &members, replicas: members.len(), settings: &settings };
    let notes = of_stopping(&value_gate, 0..members.len());
    record(writer, metrics, node, &notes).await;
}

async fn warn(writer: &Writer, node: &OverlayNode, reason: &'static str, note: &str) {
    tracing::warn!(target: log_target::ROLLING_LOSS, namespace = names::namespace(node), name = names::name(node), "{note}");
    let notice = Notice { type_: EventType::Warning, action: "Reconcile", reason, note };
    writer.events.publish(&node.object_ref(&()), notice).await;
}
