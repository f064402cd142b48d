//! Describes how far a rotation is, for `trust status`.
//!
//! The operator's state says which keys should be trusted. A mesh that the operator can't reach still has others, so
//! the status of each mesh is read too, with the user's own permissions.

use kube::api::{Api, ApiResource, DynamicObject, ListParams};
use kube::{Client, ResourceExt};
use overlay_api::key_secrets::{DesiredKey, KeyKind, TrustState};
use overlay_api::resource::{KeyStatus, OverlayNode, RotationPhase, TrustStatus};
use serde::Deserialize;

use super::ONCE_REPLACED;

/// The keys that a mesh has.
pub(super) struct MeshKeys {
    /// NAMESPACE/NAME.
    id: String,
    trust: TrustStatus,
}

/// Reads only `status.trust`, so that a mesh with an invalid spec counts too.
pub(super) async fn meshes(client: &Client) -> kube::Result<Vec<MeshKeys>> {
    let api = Api::<DynamicObject>::all_with(client.clone(), &ApiResource::erase::<OverlayNode>(&()));
    let keys = |node: &DynamicObject| {
        let trust = TrustStatus::deserialize(&node.data["status"]["trust"]).ok()?;
        Some(MeshKeys { id: format!("{}/{}", node.namespace()?, node.name_any()), trust })
    };
    Ok(api.list(&ListParams::default()).await?.iter().filter_map(keys).collect())
}

/// One line about a key. `meshes` is None if they can't be listed.
pub(super) fn describe(desired: &DesiredKey, state: &TrustState, meshes: Option<&[MeshKeys]>) -> String {
    let status = state.status();
    let KeyStatus { phase, signing, trusted, until } = desired.kind.status(&status);
    let id = &desired.public.id;
    if !trusted.contains(id) || desired.is_urgent && trusted.len() > 1 {
        return format!(
            "Pending: the operator sees the change to {id} within seconds, if it runs and has an OverlayNode"
        );
    }
    let listed = meshes.unwrap_or_default();
    let with_dropped_key = names(listed, desired.kind, |keys| keys.iter().any(|key| state.dropped().contains(key)));
    let without_new_key = names(listed, desired.kind, |keys| keys.contains(signing) && !keys.contains(id));
    let is_unconfirmed = meshes.is_none() && !state.dropped().is_empty();
    let summary = match (phase, until) {
        (RotationPhase::Distributing, None) => {
            format!("Distributing: {signing} signs until every OverlayNode lists {id} in status.trust")
        }
        (RotationPhase::Distributing, Some(time)) => {
            format!("Distributing: {signing} signs until {}, then {id}", time.0)
        }
        (RotationPhase::Retiring, _) if desired.is_hurried && desired.kind == KeyKind::Ca => {
            format!("Retiring: {signing} signs, and the operator drops the old keys {ONCE_REPLACED}")
        }
        (RotationPhase::Retiring, Some(time)) => {
            format!("Retiring: {signing} signs, old keys are trusted until {}", time.0)
        }
        _ if with_dropped_key.is_some() => format!("Incomplete: {signing} signs"),
        _ if is_unconfirmed && state.unseen().is_some() => format!("Unknown: {signing} signs"),
        _ => format!("Stable: {signing} signs"),
    };
    let parts = [
        Some(summary),
        with_dropped_key.map(|names| format!("a dropped key is still trusted by {names}")),
        without_new_key.map(|names| format!("the new key has not reached {names}")),
        is_unconfirmed.then(|| "the meshes were not checked for dropped keys".to_owned()),
        state.unseen().map(|unseen| format!("the operator cannot read {unseen}: `overlay-operator check` says why")),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
}

/// Names the meshes whose trusted keys of this `kind` meet `condition`, if there are any.
fn names(meshes: &[MeshKeys], kind: KeyKind, condition: impl Fn(&[String]) -> bool) -> Option<String> {
    let found = meshes.iter().filter(|mesh| condition(&kind.status(&mesh.trust).trusted));
    let ids: Vec<&str> = found.map(|mesh| mesh.id.as_str()).collect();
    (!ids.is_empty()).then(|| ids.join(", "))
}
