//! Finds a bad size in a spec. The CRD's rules refuse nearly all of them, but a cluster may have another CRD.

use super::size::{InvalidSize, Size};
use super::spec::OverlayNodeSpec;

impl OverlayNodeSpec {
    /// Checks that each size has a value. Nothing that is built from the spec may be applied otherwise, since it lacks
    /// that setting.
    ///
    /// # Errors
    /// A size is unreadable or too large. The error names the first one.
    pub fn check_sizes(&self) -> Result<(), InvalidSize> {
        check("spec.limits.memory", self.limits.memory.as_ref())?;
        if let Some(cache) = &self.cache {
            check("spec.cache.memory", cache.memory.as_ref())?;
            check("spec.cache.maxObjectSize", cache.max_object_size.as_ref())?;
            check("spec.cache.rate", cache.rate.as_ref())?;
        }
        check("spec.storage.size", self.storage.as_ref().map(|storage| &storage.size))?;
        check("spec.values.memory", self.values.as_ref().and_then(|values| values.memory.as_ref()))?;
        let applications = self.sidecar.iter().flat_map(|sidecar| &sidecar.applications);
        for (index, application) in applications.enumerate() {
            for (item, file) in application.files.iter().enumerate() {
                check(&format!("spec.sidecar.applications[{index}].files[{item}].maxSize"), file.max_size.as_ref())?;
            }
        }
        Ok(())
    }
}

fn check(field: &str, size: Option<&Size>) -> Result<(), InvalidSize> {
    match size {
        Some(size) if size.bytes().is_none() => Err(InvalidSize { field: field.to_owned() }),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::resource::crd_schema;

    /// The paths of all sizes in `schema`, with the first item of each list.
    fn size_fields(schema: &Value, path: &str) -> Vec<String> {
        if schema["x-kubernetes-validations"][0]["message"].as_str().is_some_and(|it| it.starts_with("must be a size"))
        {
            return vec![path.to_owned()];
        }
        let mut fields = Vec::new();
        for (name, property) in schema["properties"].as_object().into_iter().flatten() {
            fields.extend(size_fields(property, &format!("{path}.{name}")));
        }
        if let Some(items) = schema.get("items") {
            fields.extend(size_fields(items, &format!("{path}[0]")));
        }
        fields
    }

    #[test]
    fn each_size_of_the_schema_is_checked_and_named() {
        let valid = json!({ "spec": {
            "limits": { "memory": "1Gi" },
            "cache": { "memory": "8Mi", "maxObjectSize": "8Mi", "rate": "8Mi" },
            "storage": { "size": "8Mi" },
            "values": { "memory": "8Mi" },
            "sidecar": { "applications": [{ "serviceAccount": "a", "files": [{ "key": "a", "maxSize": "8Mi" }] }] },
        } });
        let check =
            |node: &Value| serde_json::from_value::<OverlayNodeSpec>(node["spec"].clone()).unwrap().check_sizes();
        assert_eq!(check(&valid), Ok(()));
        let fields = size_fields(&crd_schema().unwrap()["properties"]["spec"], "spec");
        assert_eq!(fields.len(), 7, "{fields:?}");
        for field in fields {
            let mut node = valid.clone();
            *node.pointer_mut(&format!("/{}", field.replace(['.', '['], "/").replace(']', ""))).unwrap() =
                "much".into();
            assert_eq!(check(&node), Err(InvalidSize { field }));
        }
    }
}
