//! Scales a mesh up while its running daemons stay *current*: sure that they have missed no write.
//!
//! A running daemon can't tell a peer whose pod is still pending from one that accepts writes behind a partition. So the
//! peers files name the added daemons as *newcomers*. A newcomer accepts nothing before the running mesh has met it, and
//! the others therefore stay current however long its pod is pending. The running daemons stay connected to each other
//! until all newcomers are ready.
//!
//! The mesh has *met* a newcomer once a running daemon has reached it, and names it in the gossip about membership.
//!
//! An annotation of the StatefulSet holds the lowest ordinal of a newcomer, and is written together with the replicas.
//! When a mesh grows from three daemons to five, it is 3. It becomes 4 when the pod with ordinal 3 is ready, and is
//! removed when the last pod is ready too.

use std::collections::BTreeSet;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use overlay_api::build::{has_room_for_newcomers, names};
use overlay_api::k8s::pods::is_ready;
use overlay_api::resource::OverlayNode;

use crate::dereference::Reader;
use crate::mesh::daemons;
use crate::mesh::stateful_set;
use crate::problem::Problem;

/// The annotation of a StatefulSet with the lowest ordinal of a newcomer.
const FIRST_NEWCOMER: &str = "overlay.rustyonions.io/first-newcomer";

/// The lowest ordinal of a newcomer, if the mesh has any.
///
/// # Errors
/// The pods cannot be listed.
pub(crate) async fn first_newcomer(
    reader: &Reader,
    node: &OverlayNode,
    set: Option<&StatefulSet>,
) -> Result<Option<u32>, Problem> {
    // A new mesh has no running daemons to keep current.
    let Some(set) = set else { return Ok(None) };
    let current = u32::try_from(stateful_set::replicas(set)).unwrap_or(u32::MAX);
    let target = names::replicas(node);
    let annotated = stored_first_newcomer(set);
    let is_growing = annotated.is_some() || current < target;
    // Newcomers take room: their names in the peers files, and up to twice the peers for a daemon. A mesh that is too
    // large for that grows without naming them.
    if !is_growing || !has_room_for_newcomers(node) {
        return Ok(None);
    }

    let name = names::name(node);
    let pods = reader.pods(names::namespace(node), name).await?;
    // The growth is under way. Advance to the first pod that is not ready, or finish if there is none.
    if let Some(first) = annotated {
        let ready: BTreeSet<String> = pods.iter().filter(|pod| is_ready(pod)).map(Pod::name_any).collect();
        return Ok((first..target).find(|ordinal| !ready.contains(&format!("{name}-{ordinal}"))));
    }
    // The growth begins. If no daemon answers, there are no readers to keep current, and nobody could meet the newcomers.
    let asked: Vec<&Pod> = pods.iter().collect();
    let responses = daemons::readyz(&asked, |_, _| Some(())).await;
    let has_running_daemon = responses.values().any(Option::is_some);
    // Ordinals start at 0, so the first added daemon has the ordinal `current`.
    Ok(has_running_daemon.then_some(current))
}

/// Stores the lowest ordinal of a newcomer for the next reconciliation.
///
/// `set` is the newly built StatefulSet. With None it lacks the annotation, so server-side apply removes a stored one.
pub(crate) fn annotate(set: &mut StatefulSet, first: Option<u32>) {
    if let Some(first) = first {
        set.annotations_mut().insert(FIRST_NEWCOMER.to_owned(), first.to_string());
    }
}

/// What [`annotate`] has stored.
pub(super) fn stored_first_newcomer(set: &StatefulSet) -> Option<u32> {
    set.annotations().get(FIRST_NEWCOMER)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newcomers_are_named_only_if_their_names_and_the_earlier_peers_fit() {
        for (replicas, fanout, fits) in
            [(256, 16, true), (257, 6, false), (100, 32, true), (100, 34, false), (65, 64, true)]
        {
            let spec = serde_json::json!({ "replicas": replicas, "gossip": { "fanout": fanout } });
            let node = OverlayNode::new("mesh", serde_json::from_value(spec).unwrap());
            assert_eq!(has_room_for_newcomers(&node), fits, "{replicas} replicas with a fanout of {fanout}");
        }
    }
}
