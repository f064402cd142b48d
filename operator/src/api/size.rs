//! Sizes of memory, as Kubernetes quantities.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::quantity;

const MIN: &str = "8Mi";
const MAX: &str = "999Gi";
const MAX_BYTES: u64 = 999 << 30;

/// A size from `8Mi` to `999Gi`, such as `128Mi`, `500M` or `2Gi`.
///
/// Only the schema's rule checks it. An error in deserialisation would end the watch of all OverlayNodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Size(pub String);

impl Size {
    /// The size in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        quantity::units(&self.0).unwrap_or(MAX_BYTES).min(MAX_BYTES)
    }
}

impl JsonSchema for Size {
    fn inline_schema() -> bool {
        true
    }
    fn schema_name() -> Cow<'static, str> {
        "Size".into()
    }
    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        schema(MIN)
    }
}

/// The schema of a [`Size`] that may be smaller.
pub(super) fn from_one_mebibyte(_: &mut SchemaGenerator) -> Schema {
    schema("1Mi")
}

/// The schema of a [`Size`] of files.
pub(super) fn from_one_kibibyte(_: &mut SchemaGenerator) -> Schema {
    schema("1Ki")
}

fn schema(min: &str) -> Schema {
    json_schema!({
        "type": "string", "maxLength": 32,
        "x-kubernetes-validations": [{
            "rule": format!(
                "isQuantity(self) && quantity(self).compareTo(quantity('{min}')) >= 0 && quantity(self).compareTo(quantity('{MAX}')) <= 0"
            ),
            "message": format!("must be a size from {min} to {MAX}, such as 128Mi, 500M or 2Gi"),
        }],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_quantities() {
        for (text, want) in [
            (MIN, 8 << 20),
            ("8388608", 8 << 20),
            ("8192Ki", 8 << 20),
            ("128M", 128_000_000),
            ("1.5Gi", 3 << 29),
            ("1e9", 1_000_000_000),
            (MAX, MAX_BYTES),
            ("1Ti", MAX_BYTES),
            ("much", MAX_BYTES),
        ] {
            assert_eq!(Size(text.to_owned()).bytes(), want, "{text}");
        }
    }
}
