//! Records that objects or values may be lost, where that outlives their daemons: in the log and in an event.

use kube::Resource;
use kube::runtime::events::EventType;

use super::gate::{self, Notes};
use super::keepers::{Capacity, Keepers};
use super::survey;
use crate::api::OverlayNode;
use crate::build::names;
use crate::reconcile::context::Context;
use crate::reconcile::events::Notice;

pub(in crate::reconcile) async fn record(context: &Context, node: &OverlayNode, notes: &Notes) {
    if notes.loss.is_some() {
        context.metrics.object_losses.inc();
    }
    for (reason, note) in [("ObjectsLost", &notes.loss), ("ValuesLost", &notes.value_loss)] {
        let Some(note) = note else { continue };
        tracing::warn!(namespace = names::namespace(node), name = names::name(node), "{note}");
        let notice = Notice { type_: EventType::Warning, action: "Reconcile", reason, note };
        context.writer.events.publish(&node.object_ref(&()), notice).await;
    }
}

/// Records what is at risk if all daemons are stopped at once. A request that fails doesn't hold that up.
pub(in crate::reconcile) async fn record_all(context: &Context, node: &OverlayNode) {
    let members = survey::members(&context.reader, names::namespace(node), names::name(node), 0).await;
    let members = members.unwrap_or_default();
    let keepers = Keepers { members: &members, replicas: members.len(), capacity: &Capacity::of(node) };
    let value_loss = keepers.check_stop(&(0..members.len())).as_ref().map(gate::value_loss);
    record(context, node, &Notes { loss: gate::loss(&members), value_loss, ..Notes::default() }).await;
}
