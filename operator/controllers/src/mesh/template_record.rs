//! The operator's record of the pod template that it wrote.
//!
//! An admission policy may store another template, for example with the image of a mirror. So only this record tells
//! whether a template is applied already. It is in annotations of the StatefulSet, which are written in the same request
//! as the template, and restart no pod.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::PodTemplateSpec;
use kube::ResourceExt;
use overlay_api::build::names;
use serde_json::json;

use crate::diff::{self, is_subset};
use crate::k8s::foreign_fields::is_edit_of_pods;

/// The annotation with the digest of the template.
const DIGEST: &str = "overlay.rustyonions.io/template";
/// The annotation with that digest, a space, and the daemon's image. Earlier operators update only [`DIGEST`], so the
/// two digests differ if a rollback has outdated the image.
const IMAGE: &str = "overlay.rustyonions.io/template-image";

/// Records the template of a newly built StatefulSet.
pub(super) fn annotate(set: &mut StatefulSet) {
    let Some(spec) = &set.spec else { return };
    let digest = diff::digest(&json!(spec.template));
    let image = format!("{digest} {}", image_in_template(set).unwrap_or_default());
    set.annotations_mut().extend([(DIGEST.to_owned(), digest), (IMAGE.to_owned(), image)]);
}

/// The digest of the template that the operator wrote. Version 0.1 has recorded none.
pub(super) fn digest(set: &StatefulSet) -> Option<&str> {
    set.annotations().get(DIGEST).map(String::as_str)
}

/// The daemon's image as the operator wrote it. Without a valid record, it is the stored image.
pub(super) fn image(set: &StatefulSet) -> Option<&str> {
    match set.annotations().get(IMAGE).and_then(|record| record.split_once(' ')) {
        Some((digest, image)) if is_in_force(set, digest) => Some(image),
        _ => image_in_template(set),
    }
}

/// Whether applying `template` would leave the pods of `set` as they are.
pub(super) fn has_template(set: &StatefulSet, template: &PodTemplateSpec) -> bool {
    let desired = json!(template);
    // Another digest may still result in the same pods, because the API server adds defaults.
    is_in_force(set, &diff::digest(&desired))
        || set.spec.as_ref().is_none_or(|spec| is_subset(&desired, &json!(spec.template)))
}

/// Whether the operator last wrote the template with this digest, and nobody has edited it since.
fn is_in_force(set: &StatefulSet, template_digest: &str) -> bool {
    digest(set) == Some(template_digest) && !set.managed_fields().iter().any(is_edit_of_pods)
}

fn image_in_template(set: &StatefulSet) -> Option<&str> {
    let pod = set.spec.as_ref()?.template.spec.as_ref()?;
    let daemon = pod.containers.iter().find(|container| container.name == names::CONTAINER)?;
    daemon.image.as_deref()
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;

    fn template(image: &str) -> PodTemplateSpec {
        from_value(json!({ "spec": { "containers": [{ "name": names::CONTAINER, "image": image }] } })).unwrap()
    }

    #[test]
    fn the_record_counts_until_somebody_else_writes_the_template() {
        let mut admitted: StatefulSet = from_value(json!({ "spec": { "template": template("written") } })).unwrap();
        annotate(&mut admitted);
        admitted.spec.as_mut().unwrap().template = template("stored");
        assert_eq!(image(&admitted), Some("written"));
        assert!(has_template(&admitted, &template("written")));
        assert!(!has_template(&admitted, &template("newer")));

        let mut unrecorded = admitted.clone();
        unrecorded.annotations_mut().clear();
        let mut rolled_back = admitted.clone();
        rolled_back.annotations_mut().insert(DIGEST.to_owned(), "other".to_owned());
        let mut edited = admitted;
        let edit = json!({ "manager": "kubectl", "fieldsV1": { "f:spec": { "f:template": { "f:spec": {} } } } });
        edited.managed_fields_mut().push(from_value(edit).unwrap());
        for set in [unrecorded, rolled_back, edited] {
            assert_eq!(image(&set), Some("stored"));
            assert!(!has_template(&set, &template("written")));
        }
    }
}
