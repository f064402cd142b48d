//! Sizes of memory, as Kubernetes quantities.

use std::borrow::Cow;

use overlay_process::quantity;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

const MIN: &str = "8Mi";
const MAX: &str = "999Gi";
const MAX_BYTES: u64 = 999 << 30;

/// A size from `8Mi` to `999Gi`, such as `128Mi`, `500M` or `2Gi`.
///
/// Any text deserialises, because an error would end the watch of all OverlayNodes. A spec is applied only after
/// [`check_sizes`](super::OverlayNodeSpec::check_sizes).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Size(pub String);

impl Size {
    /// The size in bytes, rounded down. None if it is unreadable or too large.
    #[must_use]
    pub fn bytes(&self) -> Option<u64> {
        quantity::units(&self.0).filter(|bytes| *bytes <= MAX_BYTES)
    }
}

/// A field of a spec whose size is unreadable or too large.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {}", Self::RULE)]
pub struct InvalidSize {
    /// The field, such as `spec.limits.memory`.
    pub field: String,
}

impl InvalidSize {
    /// What the field needs.
    pub const RULE: &str = "must be a size of at most 999Gi, written like 128Mi, 500M or 1.5Gi";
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
            ("+08388608", 8 << 20),
            ("8192Ki", 8 << 20),
            ("9000k", 9_000_000),
            ("128M", 128_000_000),
            ("2G", 2_000_000_000),
            ("1T", 1_000_000_000_000),
            ("0.001P", 1_000_000_000_000),
            ("0.000001E", 1_000_000_000_000),
            ("1.5Gi", 3 << 29),
            (".5Gi", 1 << 29),
            ("1.Gi", 1 << 30),
            ("0.5Ti", 1 << 39),
            ("0.00048828125Pi", 1 << 39),
            ("0.0000001Ei", 115_292_150_460),
            ("1.1Gi", 1_181_116_006),
            ("1181116006400m", 1_181_116_006),
            ("9000000000000u", 9_000_000),
            ("9000000000000000n", 9_000_000),
            ("1e9", 1_000_000_000),
            ("1.5E+9", 1_500_000_000),
            ("90000000e-1", 9_000_000),
            (MAX, MAX_BYTES),
        ] {
            assert_eq!(Size(text.to_owned()).bytes(), Some(want), "{text}");
        }
    }

    #[test]
    fn a_bad_size_deserialises_but_has_no_value() {
        for text in ["much", "", "128MB", "-8Mi", "1Ti", "1e99"] {
            let size: Size = serde_json::from_value(text.into()).unwrap();
            assert_eq!(size.bytes(), None, "{text}");
        }
    }
}
