//! Records that objects may be lost, where that outlives their daemons: in the log, an event and a metric.

use kube::Resource;
use kube::runtime::events::EventType;

use super::{gate, survey};
use crate::api::OverlayNode;
use crate::build::names;
use crate::reconcile::context::Context;
use crate::reconcile::events::Notice;

pub(in crate::reconcile) async fn record(context: &Context, node: &OverlayNode, note: &str) {
    tracing::warn!(namespace = names::namespace(node), name = names::name(node), "{note}");
    context.metrics.object_losses.inc();
    let notice = Notice { type_: EventType::Warning, action: "Reconcile", reason: "ObjectsLost", note };
    context.writer.events.publish(&node.object_ref(&()), notice).await;
}

/// Records what is at risk if all daemons are stopped at once. A request that fails doesn't hold that up.
pub(in crate::reconcile) async fn record_all(context: &Context, node: &OverlayNode) {
    let members = survey::members(&context.reader, names::namespace(node), names::name(node), 0).await;
    if let Some(note) = gate::loss(&members.unwrap_or_default()) {
        record(context, node, &note).await;
    }
}
