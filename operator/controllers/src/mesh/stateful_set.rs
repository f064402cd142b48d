//! Reads a mesh's StatefulSet, and the fields that Kubernetes nests in several optional structs.

use k8s_openapi::api::apps::v1::StatefulSet;
use overlay_api::build::names;
use overlay_api::resource::OverlayNode;

use crate::dereference::Reader;
use crate::problem::Problem;

/// Gets the StatefulSet of `node` from the API server, or None if it does not exist. A decision to stop a daemon can't
/// rely on the cache, which may not show the operator's previous step yet.
pub(super) async fn get_live(reader: &Reader, node: &OverlayNode) -> Result<Option<StatefulSet>, Problem> {
    let name = names::name(node);
    let set = reader.get(names::namespace(node), name).await;
    set.map_err(|error| Problem::request_failed("StatefulSet", name, &error))
}

pub(super) fn replicas(set: &StatefulSet) -> usize {
    let replicas = set.spec.as_ref().and_then(|spec| spec.replicas);
    usize::try_from(replicas.unwrap_or(0)).unwrap_or(0)
}

/// The partition of the rolling update.
pub(super) fn partition(set: &StatefulSet) -> usize {
    let strategy = set.spec.as_ref().and_then(|spec| spec.update_strategy.as_ref());
    let partition = strategy.and_then(|strategy| strategy.rolling_update.as_ref()?.partition);
    usize::try_from(partition.unwrap_or(0)).unwrap_or(0)
}

/// The revision of the pod template, by which a restart tells outdated pods from updated ones.
///
/// None until the StatefulSet's controller has seen the latest spec, because `updateRevision` may still name the
/// previous template until then.
pub(super) fn latest_revision(set: &StatefulSet) -> Option<&str> {
    let status = set.status.as_ref()?;
    if status.observed_generation < set.metadata.generation {
        return None;
    }
    status.update_revision.as_deref()
}
