//! Lets a server-side apply remove the last field of an object, as in a change from `image: {tag: a}` to `image: {}`.
//!
//! Kubernetes turns such an object into null, and refuses that unless the object has a default. So objects that mean the
//! same whether they are empty or absent get one.
//!
//! Objects in lists get none. A client-side apply compares whole lists, and would take the default for a change each time.

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{JSON, JSONSchemaProps};
use serde::{Deserialize, Deserializer};

/// An empty `networkPolicy`, `affinity` or `sidecar.resources` differs from an absent one, and so is not listed.
const EMPTY_BY_DEFAULT: &[&str] = &[
    ".spec.cache",
    ".spec.image",
    ".spec.nodeSelector",
    ".spec.podMetadata",
    ".spec.podMetadata.annotations",
    ".spec.podMetadata.labels",
    ".spec.resources",
    ".spec.resources.limits",
    ".spec.resources.requests",
    ".spec.service",
    ".spec.service.annotations",
    ".spec.sidecar.resources.limits",
    ".spec.sidecar.resources.requests",
    ".spec.sidecar.values",
    ".spec.values",
];

/// Gives the listed objects at or below `path` a default, which consists of the defaults of their fields.
pub(super) fn add_defaults(schema: &mut JSONSchemaProps, path: &str) {
    for (name, field) in schema.properties.iter_mut().flatten() {
        add_defaults(field, &format!("{path}.{name}"));
    }
    if EMPTY_BY_DEFAULT.contains(&path) {
        let fields = schema.properties.iter().flatten();
        let defaults = fields.filter_map(|(name, field)| Some((name.clone(), field.default.clone()?.0)));
        schema.default = Some(JSON(defaults.collect()));
    }
}

/// Reads an object that has only its defaults as absent, so that these defaults change nothing that is built.
pub(super) fn none_if_default<'de, D, T>(deserializer: D) -> Result<Option<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Default + PartialEq,
{
    Ok(Option::<T>::deserialize(deserializer)?.filter(|object| *object != T::default()))
}
