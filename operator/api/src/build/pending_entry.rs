//! Decides whether the status still lacks the latest change of a pod's entry in `spec.sidecar`.
//!
//! A pod keeps the sidecar with which it was created. One commit may list an application and deploy it, so its pods can
//! come before the operator has updated the status. They would get no follower, and a Secret that the edit deletes.
//!
//! Only the parts of an entry that shape a pod count, and the names of the ConfigMaps whose volumes its files take over.
//! Permissions and quotas reach running pods. Settings of the whole mesh, such as `port`, don't count either: an edit of
//! them must not stop every application while no operator runs.
//!
//! charts/overlay-operator/templates/_pending.tpl does the same for the admission policy: change both.

use super::clients::sidecar_users;
use super::files::source_of;
use super::invalid_files::invalid_keys;
use super::sidecar::sidecar_variables;
use crate::resource::{
    Application, ApplicationFiles, ApplicationStatus, OverlayNode, SidecarStatus, Takeover, equal_quantities,
};

/// Whether a pod would get another sidecar than `offered` once the spec of `node` is applied, because its entry is new,
/// changed or removed. `application` is the name that an entry for the pod's ServiceAccount has, or would have.
#[must_use]
pub fn is_entry_pending(node: &OverlayNode, offered: &SidecarStatus, application: &str) -> bool {
    let user = sidecar_users(node).find(|user| user.name().as_deref() == Some(application));
    let applied = offered.applications.iter().find(|applied| applied.name == application);
    match (user.and_then(|user| user.application), applied) {
        (Some(entry), Some(applied)) => {
            let files = applied.files.as_ref();
            let is_entry_applied = is_octet_stream_applied(entry, applied, offered)
                && are_files_applied(node, entry, files)
                && files.is_none_or(|files| are_resources_applied(entry, files));
            !is_entry_applied
        }
        (Some(_), None) | (None, Some(_)) => true,
        // Only pods in the mesh's namespace get the shared credentials.
        (None, None) => {
            let is_in_other_namespace = application.contains('/');
            let spec_has_shared = sidecar_users(node).any(|user| user.application.is_none());
            let status_has_shared = !offered.volumes.is_empty();
            !is_in_other_namespace && spec_has_shared != status_has_shared
        }
    }
}

fn is_octet_stream_applied(entry: &Application, applied: &ApplicationStatus, offered: &SidecarStatus) -> bool {
    if entry.octet_stream.is_none() {
        return applied.sidecar.is_none();
    }
    let env = match &applied.sidecar {
        Some(own) => own.env.as_slice(),
        None => offered.container.env.as_deref().unwrap_or_default(),
    };
    let is_set = |(name, value)| env.iter().any(|set| set.name == name && set.value.as_deref() == Some(value));
    sidecar_variables(entry.octet_stream).into_iter().all(is_set)
}

fn are_files_applied(node: &OverlayNode, entry: &Application, applied: Option<&ApplicationFiles>) -> bool {
    let invalid_count = invalid_keys(node, entry).len();
    let Some(applied) = applied else {
        // An application without previous files gets its valid items.
        let has_valid_files = entry.files.len() > invalid_count;
        return !has_valid_files;
    };
    // The application keeps its previous files, so there is nothing to wait for.
    if invalid_count > 0 {
        return true;
    }
    let is_list_applied = applied.recorded_list().map_or(!entry.files.is_empty(), |list| list == entry.files);
    is_list_applied && applied.takeovers.iter().all(|takeover| has_same_source(node, entry, takeover))
}

/// Whether the key of the item that `takeover` belongs to still comes from the same ConfigMap.
fn has_same_source(node: &OverlayNode, entry: &Application, takeover: &Takeover) -> bool {
    let source = entry.files.get(takeover.entry).and_then(|file| source_of(node, file));
    source.is_some_and(|source| source.name == takeover.config_map)
}

/// Whether the follower has the entry's `followerResources`, and the sidecar has enough for the entry's permissions.
fn are_resources_applied(entry: &Application, applied: &ApplicationFiles) -> bool {
    let chosen = entry.follower_resources.clone().unwrap_or_default();
    let given = applied.container.resources.clone().unwrap_or_default();
    let limits = given.limits.unwrap_or_default();
    let requests = given.requests.unwrap_or_default();
    let has_amounts = [(&chosen.limits, &limits), (&chosen.requests, &requests)].into_iter().all(|(chosen, given)| {
        chosen.iter().all(|(name, amount)| given.get(name).is_some_and(|given| equal_quantities(&given.0, &amount.0)))
    });
    // The operator adds default requests, so a request that is not chosen shows nothing.
    let has_no_others =
        limits.len() == chosen.limits.len() && applied.has_chosen_resources == chosen.has_cpu_or_memory();
    let is_sidecar_too_small = applied.sidecar_resources.is_some() && !entry.permissions.is_empty();
    has_amounts && has_no_others && !is_sidecar_too_small
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::build::invalid_files::with_last_valid_files;
    use crate::build::{names, sidecar};

    /// The test of the admission policy reads the same table.
    const EDITS: &str = include_str!("../../../../tests/api_server/control_plane/entry_edits.yaml");

    fn node(sidecar: &Value, config_map: &str) -> OverlayNode {
        let values = json!({ "configMaps": [{ "name": config_map, "key": "conf" }] });
        let spec = json!({ "sidecar": sidecar, "values": values });
        serde_json::from_value(json!({ "metadata": { "namespace": "shop", "name": "mesh" }, "spec": spec })).unwrap()
    }

    fn offer(node: &OverlayNode) -> SidecarStatus {
        let node = &*with_last_valid_files(node);
        let identity = names::identity(node, "overlay.local").unwrap();
        sidecar(node, node.spec.sidecar.as_ref().unwrap(), &identity, "daemon:1", None, false).unwrap()
    }

    #[test]
    fn only_an_edit_that_shapes_the_pod_is_pending() {
        let edits: Vec<Value> = serde_saphyr::from_str(EDITS).unwrap();
        assert!(edits.len() > 20);
        for edit in edits {
            let before = node(&edit["before"], "app");
            let after = node(&edit["after"], edit["newConfigMap"].as_str().unwrap_or("app"));
            assert_eq!(is_entry_pending(&after, &offer(&before), "app"), edit["waits"], "{}", edit["name"]);
            assert!(!is_entry_pending(&before, &offer(&before), "app"), "{}", edit["name"]);
        }
    }
}
