//! The schema of `spec.auth.clients[].lifetime`, and the edits that it forbids.
//!
//! A token carries its permissions and its expiry, and daemons check only that its client is listed. So an edit can't
//! take anything away from a copy of the Secret. The API server refuses the edits that would seem to.

use schemars::{Schema, SchemaGenerator};
use serde_json::{Value, json};

use super::duration::{DAY_MS, within};

const REMEDY: &str = "give the client a new name, and copy its new Secret";

/// The minimum is the default. So adding the field never shortens a lifetime, or the time that the operator may be down.
pub(super) fn lifetime(generator: &mut SchemaGenerator) -> Schema {
    within::<DAY_MS, { 365 * DAY_MS }>(generator)
}

/// Adds the rules that compare a client with the stored one of its name. They are on the client, because a rule on a
/// field is skipped when that field is added or removed.
pub(super) fn protect_issued_credentials(client: &mut Schema) {
    let Some(Value::Array(rules)) = client.get_mut("x-kubernetes-validations") else { return };
    rules.push(json!({
        "rule": "!has(oldSelf.lifetime) || (has(self.lifetime) && duration(self.lifetime) >= duration(oldSelf.lifetime))",
        "fieldPath": ".lifetime",
        "message": format!("must not be shortened or removed, because copies of the Secret stay valid: {REMEDY}"),
    }));
    // An absent list equals an empty one. Sets are equal in any order, but `objects` is no set.
    for (field, permissions) in [
        (".publish", "has(self.publish) ? self.publish : []"),
        (".subscribe", "has(self.subscribe) ? self.subscribe : []"),
        (".objects", "has(self.objects) ? ['get' in self.objects, 'put' in self.objects] : [false, false]"),
        (".values.read", "has(self.values) && has(self.values.read) ? self.values.read : []"),
        (".values.write", "has(self.values) && has(self.values.write) ? self.values.write : []"),
    ] {
        let stored = permissions.replace("self", "oldSelf");
        rules.push(json!({
            "rule": format!("!has(oldSelf.lifetime) || ({permissions}) == ({stored})"),
            "fieldPath": field,
            "message": format!(
                "must not change in a client with a lifetime, because copies of its Secret keep their permissions: {REMEDY}"
            ),
        }));
    }
}
