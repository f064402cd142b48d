//! The JSON that tells the follower which volumes of its pod it takes over. It is the value of `OVERLAY_TAKEOVERS`.
//!
//! `overlay-operator inject` sets that environment variable. Where the cluster injects the sidecar, the admission
//! policy in `charts/overlay-operator/templates/_takeover.tpl` does. Both must write the same text, so the order of the
//! fields matters: change both.
//!
//! The *user's volume* is the ConfigMap volume that the pod's mounts named before the takeover.

use serde::Serialize;
use serde_json::Value;

/// The settings for one item of `files`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct TakeoverSettings<'a> {
    /// The index of the item in `files`.
    pub(super) entry: usize,
    /// Whether any of the user's containers mounts the follower's files.
    /// If none does, the pod may start without these files, and the follower does not ask the program to reload.
    pub(super) is_mounted: bool,
    /// None if no volume is taken over, and the pod does not mount the ConfigMap with `subPath` either.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) volume: Option<VolumeSettings<'a>>,
}

/// Where the follower finds the ConfigMap at its start, and how the user's volume lays out the files.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct VolumeSettings<'a> {
    /// Where the follower mounts `config_map`.
    pub(super) path: String,
    /// The user's ConfigMap or, with a rollout, the operator's copy of the stable version.
    pub(super) config_map: &'a str,
    /// Whether the follower may start without the ConfigMap: the user's volume is optional, or is not taken over.
    pub(super) optional: bool,
    /// The `defaultMode` of the user's volume.
    pub(super) default_mode: u64,
    /// The `items` of the user's volume, which select and rename keys. If empty, each key becomes a file.
    pub(super) items: Vec<Item<'a>>,
    /// The relative paths at which other volumes are mounted within the user's volume. The follower creates them,
    /// since the program's mount is read-only.
    pub(super) mount_points: Vec<String>,
    /// None unless the ConfigMap's rollout has `newTemplates: Latest`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) latest: Option<LatestSettings>,
}

/// One of the `items` of the user's volume. Key and path are copied unchecked: the API server validates that volume.
#[derive(Serialize)]
pub(super) struct Item<'a> {
    pub(super) key: &'a Value,
    pub(super) path: &'a Value,
    /// The item's own `mode`, or else the volume's `defaultMode`.
    pub(super) mode: u64,
}

/// The additional settings for `rollout.newTemplates: Latest`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct LatestSettings {
    /// Where the follower mounts the user's ConfigMap.
    pub(super) path: String,
    /// Where the follower mounts the template list.
    pub(super) template_list: String,
    /// Whether the pod has a volume with a Secret or a ConfigMap that the follower does not take over.
    pub(super) has_other_inputs: bool,
}

/// Returns the value of the variable. Kubernetes expands `$(NAME)` in variables, so each `$` is doubled.
pub(super) fn encode(settings: &[TakeoverSettings<'_>]) -> Result<String, serde_json::Error> {
    Ok(serde_json::to_string(settings)?.replace('$', "$$"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fields_are_in_the_order_of_the_admission_policy() {
        let name = Value::from("$a");
        let volume = VolumeSettings {
            path: "/p".into(),
            config_map: "c",
            optional: false,
            default_mode: 420,
            items: vec![Item { key: &name, path: &name, mode: 256 }],
            mount_points: vec!["m/".into()],
            latest: Some(LatestSettings { path: "/l".into(), template_list: "/t".into(), has_other_inputs: true }),
        };
        let settings = [
            TakeoverSettings { entry: 0, is_mounted: false, volume: None },
            TakeoverSettings { entry: 1, is_mounted: true, volume: Some(volume) },
        ];
        let expected = concat!(
            r#"[{"entry":0,"isMounted":false},{"entry":1,"isMounted":true,"volume":{"path":"/p","configMap":"c","#,
            r#""optional":false,"defaultMode":420,"items":[{"key":"$$a","path":"$$a","mode":256}],"#,
            r#""mountPoints":["m/"],"latest":{"path":"/l","templateList":"/t","hasOtherInputs":true}}}]"#,
        );
        assert_eq!(encode(&settings).unwrap(), expected);
    }
}
