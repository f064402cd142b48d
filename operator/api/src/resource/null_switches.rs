//! Finds fields that `{}` turns on, and that a manifest names without a value, as in `rollout:`.
//!
//! That is null in YAML, and the API server drops it. So only the manifest shows the mistake, or kubectl's copy of it.

use kube::ResourceExt;
use serde_json::Value;

use super::spec::OverlayNode;

/// The annotation in which a client-side `kubectl apply` keeps the manifest.
pub const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// A field that is off because it is null.
#[derive(Clone, Copy, Debug)]
pub enum NullSwitch {
    /// `spec.networkPolicy`.
    NetworkPolicy,
    /// In the entry of `configMaps` with this index.
    Rollout(usize),
}

impl NullSwitch {
    /// What follows the field's name in a warning.
    pub(crate) const PROBLEM: &str = "has no value, so it is off";

    pub(crate) fn remedy(self) -> String {
        let smallest_value = match self {
            Self::NetworkPolicy => "{}",
            Self::Rollout(_) => "its newTemplates",
        };
        format!("write {smallest_value} to turn it on, or remove it")
    }

    /// Those in the manifest of an OverlayNode.
    pub(crate) fn in_manifest(manifest: &Value) -> Vec<Self> {
        let spec = &manifest["spec"];
        let mut found = Vec::new();
        if spec.get("networkPolicy").is_some_and(Value::is_null) {
            found.push(Self::NetworkPolicy);
        }
        for (index, entry) in spec["values"]["configMaps"].as_array().into_iter().flatten().enumerate() {
            if entry.get("rollout").is_some_and(Value::is_null) {
                found.push(Self::Rollout(index));
            }
        }
        found
    }

    /// Those that kubectl has last applied, unless somebody has turned them on since.
    pub fn last_applied(node: &OverlayNode) -> Vec<Self> {
        let manifest = node.annotations().get(LAST_APPLIED).and_then(|text| serde_json::from_str::<Value>(text).ok());
        manifest.iter().flat_map(Self::in_manifest).filter(|switch| switch.is_off(node)).collect()
    }

    pub(crate) fn field(self) -> String {
        match self {
            Self::NetworkPolicy => "spec.networkPolicy".to_owned(),
            Self::Rollout(index) => format!("spec.values.configMaps[{index}].rollout"),
        }
    }

    fn is_off(self, OverlayNode { spec, .. }: &OverlayNode) -> bool {
        match self {
            Self::NetworkPolicy => spec.network_policy.is_none(),
            Self::Rollout(index) => {
                let entry = spec.values.as_ref().and_then(|values| values.config_maps.get(index));
                entry.is_some_and(|entry| entry.rollout.is_none())
            }
        }
    }
}
