//! The CRD's rules on a whole OverlayNode.
//!
//! Only there can a rule read the name. The API server can't attribute such a rule to the field that it is about, so
//! the message begins with that field.

use kube::core::{Reason, Rule};

/// A rule on the whole object.
pub(crate) struct ObjectRule {
    /// In CEL.
    expression: &'static str,
    /// The field that breaks the rule.
    pub(crate) field: &'static str,
    /// What that field must be.
    pub(crate) message: &'static str,
}

pub(super) const NAME_LENGTH: ObjectRule = ObjectRule {
    expression: "size(self.metadata.name) <= 48",
    field: "metadata.name",
    message: "must be at most 48 characters",
};

pub(super) const NAME_CHARACTERS: ObjectRule = ObjectRule {
    expression: "self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')",
    field: "metadata.name",
    message: "must be lowercase letters, digits and '-', start with a letter and end with a letter or digit",
};

pub(super) const PEER_NAMES: ObjectRule = ObjectRule {
    expression: "!has(self.spec.peers.static) || !self.spec.peers.static.exists(peer, peer.name.matches('-[0-9]+$') && \
                 peer.name.substring(0, peer.name.lastIndexOf('-')) == self.metadata.name)",
    field: "spec.peers.static",
    message: "a peer must not be named like a replica, which is the OverlayNode's name, '-' and a number",
};

impl ObjectRule {
    /// The rule with this CEL expression.
    pub(crate) fn find(expression: &str) -> Option<Self> {
        [NAME_LENGTH, NAME_CHARACTERS, PEER_NAMES].into_iter().find(|rule| rule.expression == expression)
    }

    /// The rule as the CRD has it.
    pub(super) fn in_crd(&self) -> Rule {
        let message = format!("{}: {}", self.field, self.message);
        Rule::new(self.expression).message(message.as_str()).reason(Reason::FieldValueInvalid)
    }
}
