//! What a rotation demands of those who copy the Secrets of clients out of the cluster.

use super::names;
use crate::resource::{KeyStatus, OverlayNode, RotationPhase, TrustStatus, Warning, WarningKind};

/// The Secrets of a mesh's clients with a `lifetime`. The operator can't see their copies, so it names them all.
#[derive(Debug)]
pub struct CopiedSecrets {
    /// For a sentence, such as "the client vm (Secret mesh-client-vm)".
    clients: String,
}

impl CopiedSecrets {
    /// None if the mesh has no such client.
    #[must_use]
    pub fn of(node: &OverlayNode) -> Option<Self> {
        let with_lifetime = node.spec.auth.clients.iter().filter(|client| client.lifetime.is_some());
        let listed: Vec<&str> = with_lifetime.map(|client| client.name.as_str()).collect();
        let clients = match listed[..] {
            [] => return None,
            [name] => format!("the client {name} (Secret {})", names::client_secret(node, name)),
            _ => format!("the clients {} (Secrets {})", listed.join(", "), names::client_secret(node, "NAME")),
        };
        Some(Self { clients })
    }

    /// The request for a new copy, with `when` before the list of clients, whose end an event may cut off.
    #[must_use]
    pub fn request(&self, when: &str) -> String {
        format!("{when}, copy the credentials again for {}", self.clients)
    }

    /// A warning for each key that is being rotated. The Secrets must already have been written for `trust`.
    #[must_use]
    pub fn warnings(&self, trust: &TrustStatus) -> Vec<Warning> {
        let mut warnings = Vec::new();
        for (name, key) in [("CA", &trust.ca), ("token root", &trust.token_root)] {
            if key.phase != RotationPhase::Stable {
                let request = self.request(&deadline(key));
                let problem = format!("the rotation of the {name} is in phase {:?}", key.phase);
                warnings.push(Warning::new(WarningKind::NewCopyNeeded, problem, request));
            }
        }
        warnings
    }
}

fn deadline(key: &KeyStatus) -> String {
    match &key.until {
        // `until` is about the latest rotation only.
        _ if key.trusted.len() > 2 => "at once, since the key of an earlier rotation is about to be dropped".to_owned(),
        Some(time) => format!("before {}", time.0),
        None => "before it ends, which is trustPropagation after every mesh has the new key".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn only_clients_with_a_lifetime_are_named_with_the_deadline() {
        let copied = |clients| {
            let node = json!({ "metadata": { "name": "mesh" }, "spec": { "auth": { "clients": clients } } });
            CopiedSecrets::of(&from_value(node).unwrap())
        };
        assert!(copied(json!([{ "name": "pod" }])).is_none());
        let copied = copied(json!([{ "name": "pod" }, { "name": "vm", "lifetime": "720h" }])).unwrap();
        assert!(copied.warnings(&TrustStatus::default()).is_empty());

        let time = Some("2030-01-02T03:04:05Z");
        for (phase, keys, until, deadline) in [
            ("Distributing", 2, None, "trustPropagation"),
            ("Distributing", 2, time, "before 2030-01-02T03:04:05Z"),
            ("Retiring", 2, time, "before 2030-01-02T03:04:05Z"),
            ("Distributing", 3, time, "at once"),
        ] {
            let ca = json!({ "phase": phase, "signing": "a", "trusted": vec!["a"; keys], "until": until });
            let warnings = copied.warnings(&TrustStatus { ca: from_value(ca).unwrap(), ..TrustStatus::default() });
            let [warning] = &warnings[..] else { panic!("{warnings:?}") };
            for part in [phase, deadline, "the client vm (Secret mesh-client-vm)"] {
                assert!(warning.to_string().contains(part), "{warning}");
            }
        }
    }
}
