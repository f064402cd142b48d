//! Points a pod's own mounts of a ConfigMap at the follower's files, and lets the follower signal the program.
//! `charts/overlay-operator/templates/_takeover.tpl` does the same: change both.
//!
//! The pod's volume stays, for its mounts with `subPath`. The follower gets a volume of its own with all entries, which it
//! can read whatever their modes are. With a template list, it gets the stable copy, the user's ConfigMap and the list, and
//! chooses between the first two when it starts.

use serde_json::{Value, json};

use super::pod::{Position, for_each_container, put, replace_config_map};
use super::undo::{TEMPLATE_HASHES, Undo};
use crate::api::{ApplicationFiles, SignalSender, Takeover};
use crate::build::{LIVE, SIDECAR_VOLUMES, TAKEOVERS, files_volume, labels, latest_volume, original_volume};
use crate::k8s::pod_json::{ConfigMapVolume, containers, folder, has_sub_path, list, mounts, sources, text};

/// Where our containers are in a pod.
const SIDECAR: &str = "/spec/initContainers/0";
const FOLLOWER: &str = "/spec/initContainers/1";
/// The name of the volume with the ServiceAccount's token begins with this.
const SERVICE_ACCOUNT_VOLUME: &str = "kube-api-access";

/// What one entry does with the volumes of a pod.
pub(super) struct Claim<'a> {
    takeover: &'a Takeover,
    /// The volume whose whole mounts get the follower's files.
    taken: Option<ConfigMapVolume<'a>>,
    /// Whether any volume of the ConfigMap has a mount with `subPath`.
    has_sub_path: bool,
}

impl<'a> Claim<'a> {
    /// None if the entry has a `mountPath`, at which the pod has no such volume. It then gets a folder of its own.
    pub(super) fn find(pod: &'a Value, takeover: &'a Takeover) -> Option<Self> {
        let volumes = list(&pod["spec"]["volumes"]).iter().filter_map(ConfigMapVolume::of);
        let volumes: Vec<_> = volumes.filter(|volume| volume.source["name"] == takeover.config_map).collect();
        let is_at_path =
            |mount: &Value| takeover.mount_path.as_ref().is_none_or(|path| folder(mount) == format!("{path}/"));
        let taken = volumes.iter().copied().find(|volume| {
            volume.stays_readable(pod) && mounts(pod).any(|mount| is_whole(mount, volume.name) && is_at_path(mount))
        });
        if taken.is_none() && takeover.mount_path.is_some() {
            return None;
        }
        let is_pinned =
            |mount: &Value| has_sub_path(mount) && volumes.iter().any(|volume| mount["name"] == volume.name);
        Some(Self { takeover, taken, has_sub_path: mounts(pod).any(is_pinned) })
    }

    /// The name of the follower's volume.
    pub(super) fn volume(&self) -> String {
        files_volume(self.takeover.entry)
    }

    fn has_original(&self) -> bool {
        self.taken.is_some() || self.has_sub_path
    }

    fn is_optional(&self) -> bool {
        self.taken.is_none_or(|volume| volume.source["optional"] == true)
    }

    fn original_path(&self) -> String {
        format!("/originals/{}", self.takeover.entry)
    }

    fn latest_path(&self) -> String {
        format!("/latest/{}", self.takeover.entry)
    }

    fn template_list_path(&self) -> String {
        format!("/templates/{}", self.takeover.entry)
    }

    /// What the follower is told. The members are in the order in which admission writes them.
    fn settings(&self, pod: &Value, claims: &[Claim<'_>]) -> String {
        let head = format!(r#""entry":{},"isMounted":{}"#, self.takeover.entry, self.taken.is_some());
        if !self.has_original() {
            return format!("{{{head}}}");
        }
        let mut items = Vec::new();
        if let Some(volume) = self.taken {
            for item in list(&volume.source["items"]) {
                items.push(format!(
                    r#"{{"key":{},"path":{},"mode":{}}}"#,
                    item["key"],
                    item["path"],
                    volume.mode_of(item)
                ));
            }
        }
        let latest = match self.takeover.template_list {
            None => String::new(),
            Some(_) => format!(
                r#","latest":{{"path":"{}","templateList":"{}","hasOtherInputs":{}}}"#,
                self.latest_path(),
                self.template_list_path(),
                has_other_inputs(pod, claims),
            ),
        };
        format!(
            r#"{{{head},"volume":{{"path":"{}","configMap":"{}","optional":{},"defaultMode":{},"items":[{}],"mountPoints":{}{latest}}}}}"#,
            self.original_path(),
            self.takeover.original,
            self.is_optional(),
            self.taken.map_or(0o644, |volume| volume.default_mode),
            items.join(","),
            json!(self.taken.map(|volume| mount_points(pod, volume.name)).unwrap_or_default()),
        )
    }

    fn redirect_mounts(&self, pod: &mut Value, undo: &mut Undo) {
        let Some(taken) = self.taken else { return };
        for_each_container(pod, |container| {
            let name = text(&container["name"]).to_owned();
            let mounts = container.get_mut("volumeMounts").and_then(Value::as_array_mut).into_iter().flatten();
            for mount in mounts.filter(|mount| is_whole(mount, taken.name)) {
                undo.note_mount(&name, mount, &self.volume());
                mount["name"] = self.volume().into();
                mount["subPath"] = LIVE.into();
                mount["readOnly"] = true.into();
            }
        });
    }

    /// The kubelet shows a missing optional ConfigMap as an empty one. So the operator's copy is optional only beside a template
    /// list, by which the follower tells the two apart.
    fn add_volumes(&self, pod: &mut Value) {
        let Takeover { entry, config_map, original, template_list, .. } = self.takeover;
        let is_optional = template_list.is_some() || (self.is_optional() && original == config_map);
        let mut add = |name: String, path: String, config_map: &str| {
            let volume = json!({ "name": name, "configMap": { "name": config_map, "optional": is_optional } });
            put(&mut pod["spec"], "volumes", "name", &[volume], Position::Last);
            add_to_follower(pod, "volumeMounts", json!({ "name": name, "mountPath": path, "readOnly": true }));
        };
        add(original_volume(*entry), self.original_path(), original);
        if let Some(template_list) = template_list {
            add(latest_volume(*entry), self.latest_path(), config_map);
            add(format!("{}-templates", self.volume()), self.template_list_path(), template_list);
        }
    }
}

/// Changes a pod that has got its follower. The claims are about the pod as it was before.
pub(super) fn apply(pod: &mut Value, files: &ApplicationFiles, claims: &[Claim<'_>]) {
    let settings: Vec<String> = claims.iter().map(|claim| claim.settings(pod, claims)).collect();
    let mut undo = Undo::default();
    // With `newTemplates: Stable`, the volumes that stay with the kubelet must have the stable version too.
    for Takeover { config_map, original, template_list, .. } in &files.takeovers {
        if original != config_map && template_list.is_none() {
            replace_config_map(pod, config_map, original);
            undo.config_maps.insert(original.clone(), config_map.clone());
        }
    }
    for claim in claims.iter().filter(|claim| claim.has_original()) {
        claim.redirect_mounts(pod, &mut undo);
        claim.add_volumes(pod);
    }
    if !claims.is_empty() {
        // Kubernetes expands `$(NAME)` in variables.
        let value = format!("[{}]", settings.join(",")).replace('$', "$$");
        add_to_follower(pod, "env", json!({ "name": TAKEOVERS, "value": value }));
    }
    if claims.iter().any(|claim| claim.has_original() && claim.takeover.template_list.is_some()) {
        for (name, label) in TEMPLATE_HASHES {
            let field = json!({ "fieldPath": format!("metadata.labels['{label}']") });
            add_to_follower(pod, "env", json!({ "name": name, "valueFrom": { "fieldRef": field } }));
        }
    }
    // Each startup probe delays the program by a second, and this one guards a sidecar that only the follower uses.
    let needs_no_probe = files.sidecar_resources.is_some() && !claims.is_empty();
    if needs_no_probe && let Some(sidecar) = pod.pointer_mut(SIDECAR).and_then(Value::as_object_mut) {
        sidecar.remove("startupProbe");
    }
    if let Some(sender) = &files.signal {
        undo.shares_processes = pod["spec"]["shareProcessNamespace"] != true;
        allow_signals(pod, sender);
    }
    undo.save(pod);
}

fn add_to_follower(pod: &mut Value, field: &str, item: Value) {
    if let Some(follower) = pod.pointer_mut(FOLLOWER) {
        put(follower, field, "name", &[item], Position::Last);
    }
}

/// Whether the user has given the pod a Secret or a ConfigMap that stays with the kubelet. Call it before the follower gets
/// its ConfigMaps.
fn has_other_inputs(pod: &Value, claims: &[Claim<'_>]) -> bool {
    list(&pod["spec"]["volumes"]).iter().any(|volume| {
        let name = text(&volume["name"]);
        let is_input = sources(volume).any(|source| source["secret"].is_object() || source["configMap"].is_object());
        let is_injected = name.starts_with(SERVICE_ACCOUNT_VOLUME) || SIDECAR_VOLUMES.contains(&name);
        let is_taken = claims.iter().filter_map(|claim| claim.taken).any(|taken| taken.name == name);
        is_input && !is_injected && !is_taken
    })
}

/// Without capabilities, only the program's own user may signal it.
fn allow_signals(pod: &mut Value, sender: &SignalSender) {
    if pod["spec"]["shareProcessNamespace"] == false {
        pod["metadata"]["annotations"][labels::PROCESS_SHARING] = "overridden".into();
    }
    pod["spec"]["shareProcessNamespace"] = true.into();
    let user = programs_user(pod, sender);
    let context = pod.pointer_mut(&format!("{FOLLOWER}/securityContext")).filter(|context| context.is_object());
    if let (Some(user), Some(context)) = (user, context) {
        context["runAsUser"] = user.into();
        context["runAsNonRoot"] = (user != 0).into();
    }
}

/// None if only the image knows it.
pub(super) fn programs_user(pod: &Value, sender: &SignalSender) -> Option<i64> {
    let stated = |owner: &Value| owner["securityContext"]["runAsUser"].as_i64();
    sender.user.or(stated(&pod["spec"]["containers"][0])).or(stated(&pod["spec"]))
}

fn is_whole(mount: &Value, volume: &str) -> bool {
    mount["name"] == volume && !has_sub_path(mount)
}

/// The relative paths at which other volumes are mounted within this one.
fn mount_points(pod: &Value, volume: &str) -> Vec<String> {
    let mut points = Vec::new();
    for mounts in containers(pod).map(|container| list(&container["volumeMounts"])) {
        for outer in mounts.iter().filter(|mount| is_whole(mount, volume)).map(folder) {
            let within = mounts.iter().filter_map(|inner| folder(inner).strip_prefix(&outer).map(str::to_owned));
            points.extend(within.filter(|path| !path.is_empty()));
        }
    }
    points
}
