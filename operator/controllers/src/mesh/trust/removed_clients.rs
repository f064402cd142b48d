//! Names the clients that were removed from a spec which is not applied. The daemons go on admitting them.

use std::collections::BTreeSet;

use overlay_api::build::{self, names};
use overlay_api::resource::{OverlayNode, Warning, WarningKind};
use overlay_api::short_list::short_list;
use overlay_protocol::identity::SpiffeId;

/// The most clients that the warning names.
const MAX_NAMES: usize = 8;

/// The warning for `status.warnings`. `admitted` are the identities in the daemons' stored configuration.
pub(crate) fn warning(node: &OverlayNode, admitted: &[SpiffeId], trust_domain: &str) -> Option<Warning> {
    let listed = build::accepted_clients(node, &names::identity(node, trust_domain).ok()?).ok()?;
    let listed: BTreeSet<_> = listed.iter().filter_map(|id| describe(node, id)).collect();
    let admitted: BTreeSet<_> = admitted.iter().filter_map(|id| describe(node, id)).collect();
    let removed: Vec<_> = admitted.difference(&listed).cloned().collect();
    if removed.is_empty() {
        return None;
    }
    let remedy = if node.spec.paused { "remove spec.paused" } else { "mend what the condition Stalled names" };
    let removed = short_list(&removed, MAX_NAMES);
    let problem = format!("the removal of {removed} is held back, so credentials stay usable until they expire");
    Some(Warning::new(WarningKind::RemovalHeld, problem, remedy))
}

/// What the spec calls the client with this identity. None for the operator itself, and for a client's second identity.
fn describe(node: &OverlayNode, id: &SpiffeId) -> Option<String> {
    let (_, client) = id.as_str().rsplit_once("/client/")?;
    let client = client.strip_prefix(names::name(node))?.strip_prefix('.')?;
    match client.splitn(3, '.').collect::<Vec<_>>()[..] {
        [names::OPERATOR_CLIENT] => None,
        [names::SIDECAR_CLIENT] => Some("the shared sidecar".to_owned()),
        [names::SIDECAR_CLIENT, namespace, account] => {
            Some(format!("application {}", names::application(names::namespace(node), namespace, account)))
        }
        _ => Some(format!("client {client}")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn node(spec: &Value) -> OverlayNode {
        serde_json::from_value(json!({ "metadata": { "namespace": "shop", "name": "mesh" }, "spec": spec })).unwrap()
    }

    #[test]
    fn each_removed_client_is_named_once() {
        let applications = json!([{ "serviceAccount": "cart" }, { "serviceAccount": "a.b", "namespace": "billing" }]);
        let before = node(&json!({
            "auth": { "clients": [{ "name": "vm" }, { "name": "stays" }] },
            "sidecar": { "publish": ["news"], "applications": applications },
        }));
        let admitted = build::accepted_clients(&before, &names::identity(&before, "a").unwrap()).unwrap();
        assert_eq!(warning(&before, &admitted, "another-domain"), None);

        let after = node(&json!({ "paused": true, "auth": { "clients": [{ "name": "stays" }, { "name": "new" }] } }));
        let warning = warning(&after, &admitted, "a").unwrap().to_string();
        let removed = "of application billing/a.b, application cart, client vm, the shared sidecar is";
        assert!(warning.contains(removed) && warning.ends_with(": remove spec.paused"), "{warning}");
    }
}
