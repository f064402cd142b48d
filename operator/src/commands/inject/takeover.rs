//! Points a pod's mounts of a ConfigMap at the follower's files, and lets the follower signal the program.
//!
//! Say a pod mounts ConfigMap `app` at `/etc/app`, which the kubelet updates only after a delay. After the takeover,
//! `/etc/app` shows the volume of the follower. The user's volume stays in the pod, since mounts with `subPath` go on
//! using it.
//!
//! A pod must start even while the mesh is down, so the follower mounts the ConfigMap too. This *kubelet volume* is
//! separate from the user's volume, whose `items` and modes could hide files from the follower.
//!
//! With a rollout, the kubelet volume has the stable copy. With `newTemplates: Latest`, the follower also mounts the
//! user's ConfigMap and the template list.
//!
//! `charts/overlay-operator/templates/_takeover.tpl` does the same: change both.

use overlay_api::build::{LIVE, SIDECAR_VOLUMES, TAKEOVERS, files_volume, kubelet_volume, labels, latest_volume};
use overlay_api::k8s::pod_json::{ConfigMapVolume, containers, folder, has_sub_path, list, mounts, sources, text};
use overlay_api::resource::{ApplicationFiles, SignalSender, Takeover};
use serde_json::{Value, json};

use super::follower_settings::{self, Item, LatestSettings, TakeoverSettings, VolumeSettings};
use super::pod::{Position, for_each_container, list_mut, replace_config_map, upsert};
use super::undo::{TEMPLATE_HASHES, Undo};

/// JSON pointers to the injected containers, which are always the first two init containers.
const SIDECAR: &str = "/spec/initContainers/0";
const FOLLOWER: &str = "/spec/initContainers/1";
/// The name of the volume with the ServiceAccount's token begins with this.
const SERVICE_ACCOUNT_VOLUME: &str = "kube-api-access";

/// How the takeover of one ConfigMap applies to one pod.
///
/// Make the plans from the unchanged pod, then add the sidecar and the follower, and then call [`apply`].
pub(super) struct TakeoverPlan<'a> {
    /// From the OverlayNode's status. Its `entry` is the index in the application's `files`, and its `original` is the
    /// ConfigMap of the kubelet volume: the user's, or the stable copy.
    /// Its `config_map` is always the user's ConfigMap, and its `template_list` is set only with `newTemplates:
    /// Latest`.
    takeover: &'a Takeover,
    /// The user's volume that the follower's volume replaces, in all mounts without `subPath`. None if the pod has no
    /// volume of the ConfigMap that can be replaced.
    replaced: Option<ConfigMapVolume<'a>>,
    /// Whether any volume of the ConfigMap has a mount with `subPath`.
    has_sub_path: bool,
}

impl<'a> TakeoverPlan<'a> {
    /// Finds the first volume of the ConfigMap that the follower can replace.
    ///
    /// Returns None if the item of `files` has a `mountPath`, and the pod has no such volume there. The files then get
    /// a new mount instead.
    pub(super) fn new(pod: &'a Value, takeover: &'a Takeover) -> Option<Self> {
        let volumes = list(&pod["spec"]["volumes"]).iter().filter_map(ConfigMapVolume::of);
        let volumes: Vec<_> = volumes.filter(|volume| volume.source["name"] == takeover.config_map).collect();
        // If the item names no path, any mount qualifies.
        let is_at_path =
            |mount: &Value| takeover.mount_path.as_ref().is_none_or(|path| folder(mount) == format!("{path}/"));
        // The follower's files don't belong to root, as the kubelet's do. With a mode such as 0400 and no `fsGroup`,
        // the program might no longer read them, so such a volume stays with the kubelet.
        let replaced = volumes.iter().copied().find(|volume| {
            volume.stays_readable(pod)
                && mounts(pod).any(|mount| mounts_whole_volume(mount, volume.name) && is_at_path(mount))
        });
        if replaced.is_none() && takeover.mount_path.is_some() {
            return None;
        }
        let is_sub_path_mount =
            |mount: &Value| has_sub_path(mount) && volumes.iter().any(|volume| mount["name"] == volume.name);
        Some(Self { takeover, replaced, has_sub_path: mounts(pod).any(is_sub_path_mount) })
    }

    /// The name of the follower's volume.
    pub(super) fn files_volume(&self) -> String {
        files_volume(self.takeover.entry)
    }

    /// Whether the follower must mount the ConfigMap.
    ///
    /// It must even if the pod has only mounts with `subPath`, which are not replaced. Those keep the version from the
    /// pod's start. The follower reports that version, so that the status can tell whether the pod needs a restart.
    fn needs_kubelet_volume(&self) -> bool {
        self.replaced.is_some() || self.has_sub_path
    }

    /// Whether the follower may start without the ConfigMap: no mount is replaced, or the user's volume is optional
    /// too.
    fn is_optional(&self) -> bool {
        self.replaced.is_none_or(|volume| volume.source["optional"] == true)
    }

    /// Where the follower mounts the kubelet volume. The next two paths are for the latest version and the template
    /// list.
    fn kubelet_path(&self) -> String {
        format!("/originals/{}", self.takeover.entry)
    }

    fn latest_path(&self) -> String {
        format!("/latest/{}", self.takeover.entry)
    }

    fn template_list_path(&self) -> String {
        format!("/templates/{}", self.takeover.entry)
    }

    /// Describes this takeover for the follower. `plans` are all takeovers of the pod.
    fn settings(&self, pod: &Value, plans: &[TakeoverPlan<'_>]) -> TakeoverSettings<'a> {
        let volume = self.needs_kubelet_volume().then(|| self.volume_settings(pod, plans));
        TakeoverSettings { entry: self.takeover.entry, is_mounted: self.replaced.is_some(), volume }
    }

    /// Tells the follower where its ConfigMaps are mounted, and how to lay out the files. Without a replaced volume,
    /// the layout is the default of Kubernetes.
    fn volume_settings(&self, pod: &Value, plans: &[TakeoverPlan<'_>]) -> VolumeSettings<'a> {
        let mut settings = VolumeSettings {
            path: self.kubelet_path(),
            config_map: &self.takeover.original,
            optional: self.is_optional(),
            default_mode: 0o644,
            items: Vec::new(),
            mount_points: Vec::new(),
            latest: None,
        };
        // The program must find the same paths and modes as in the volume that is replaced.
        if let Some(volume) = self.replaced {
            settings.default_mode = volume.default_mode;
            settings.mount_points = mount_points(pod, volume.name);
            for item in list(&volume.source["items"]) {
                settings.items.push(Item { key: &item["key"], path: &item["path"], mode: volume.mode_of(item) });
            }
        }
        if self.takeover.template_list.is_some() {
            settings.latest = Some(LatestSettings {
                path: self.latest_path(),
                template_list: self.template_list_path(),
                has_other_inputs: has_other_inputs(pod, plans),
            });
        }
        settings
    }

    /// Points the mounts of the replaced volume at the follower's files.
    fn redirect_mounts(&self, pod: &mut Value, undo: &mut Undo) {
        let Some(replaced) = self.replaced else { return };
        for_each_container(pod, |container| {
            let name = text(&container["name"]).to_owned();
            let mounts = list_mut(container.get_mut("volumeMounts")).iter_mut();
            for mount in mounts.filter(|mount| mounts_whole_volume(mount, replaced.name)) {
                undo.record_mount(&name, mount, &self.files_volume());
                mount["name"] = self.files_volume().into();
                // The program sees only this folder of the follower's volume. Unlike a `subPath` of a ConfigMap, a
                // folder of an `emptyDir` shows every change.
                mount["subPath"] = LIVE.into();
                mount["readOnly"] = true.into();
            }
        });
    }

    /// Gives the follower its volumes of ConfigMaps.
    ///
    /// The kubelet shows a missing optional ConfigMap as an empty folder, which the follower could take for an empty
    /// version. So there are three cases:
    ///
    /// - With a template list, all three volumes are optional. The list tells a missing stable copy from an empty one.
    /// - Without a list, a stable copy is never optional.
    /// - The user's ConfigMap is optional if the follower may start without it.
    fn add_volumes(&self, pod: &mut Value) {
        let Takeover { entry, config_map, original: start_config_map, template_list, .. } = self.takeover;
        let is_optional = template_list.is_some() || (self.is_optional() && start_config_map == config_map);
        let mut add = |name: String, path: String, config_map: &str| {
            let volume = json!({ "name": name, "configMap": { "name": config_map, "optional": is_optional } });
            upsert(&mut pod["spec"], "volumes", "name", &[volume], Position::Last);
            add_to_follower(pod, "volumeMounts", json!({ "name": name, "mountPath": path, "readOnly": true }));
        };
        add(kubelet_volume(*entry), self.kubelet_path(), start_config_map);
        if let Some(template_list) = template_list {
            add(latest_volume(*entry), self.latest_path(), config_map);
            add(format!("{}-templates", self.files_volume()), self.template_list_path(), template_list);
        }
    }
}

/// Carries out the takeovers in a pod that has its sidecar and follower. The `plans` were made before it got them.
pub(super) fn apply(
    pod: &mut Value,
    files: &ApplicationFiles,
    plans: &[TakeoverPlan<'_>],
) -> Result<(), serde_json::Error> {
    // The settings describe the user's volumes and mounts, so collect them before these change.
    let settings: Vec<_> = plans.iter().map(|plan| plan.settings(pod, plans)).collect();
    let mut undo = Undo::default();

    mount_stable_copies(pod, files, &mut undo);
    for plan in plans.iter().filter(|plan| plan.needs_kubelet_volume()) {
        plan.redirect_mounts(pod, &mut undo);
        plan.add_volumes(pod);
    }
    if !plans.is_empty() {
        let value = follower_settings::encode(&settings)?;
        add_to_follower(pod, "env", json!({ "name": TAKEOVERS, "value": value }));
    }
    if plans.iter().any(|plan| plan.needs_kubelet_volume() && plan.takeover.template_list.is_some()) {
        add_template_hashes(pod);
    }

    // Each startup probe delays the program by a second. The sidecar needs none if its only client is a follower that
    // can start without the mesh, as it can with a takeover. The OverlayNode offers `sidecar_resources` only for a
    // sidecar that has no other client.
    let serves_only_follower = files.sidecar_resources.is_some();
    if serves_only_follower
        && !plans.is_empty()
        && let Some(sidecar) = pod.pointer_mut(SIDECAR).and_then(Value::as_object_mut)
    {
        sidecar.remove("startupProbe");
    }
    if let Some(sender) = &files.signal {
        // The next run removes the field only if this run has turned it on.
        undo.shares_processes = pod["spec"]["shareProcessNamespace"] != true;
        allow_signals(pod, sender);
    }
    undo.save(pod);
    Ok(())
}

/// Points the user's own volumes at the stable copy, so that mounts which stay with the kubelet get no untested
/// version. With a template list, the volumes keep the user's ConfigMap: the pod may have to start with the latest
/// version. Without a stable copy, `original` is the user's ConfigMap, and nothing changes.
fn mount_stable_copies(pod: &mut Value, files: &ApplicationFiles, undo: &mut Undo) {
    for Takeover { config_map, original: start_config_map, template_list, .. } in &files.takeovers {
        if start_config_map != config_map && template_list.is_none() {
            replace_config_map(pod, config_map, start_config_map);
            undo.config_maps.insert(start_config_map.clone(), config_map.clone());
        }
    }
}

/// Gives the follower the hash of its pod template, which it looks up in the template list.
/// Deployments and StatefulSets put that hash into different labels, so there is a variable for each label.
fn add_template_hashes(pod: &mut Value) {
    for (name, label) in TEMPLATE_HASHES {
        let field = json!({ "fieldPath": format!("metadata.labels['{label}']") });
        add_to_follower(pod, "env", json!({ "name": name, "valueFrom": { "fieldRef": field } }));
    }
}

fn add_to_follower(pod: &mut Value, field: &str, item: Value) {
    if let Some(follower) = pod.pointer_mut(FOLLOWER) {
        upsert(follower, field, "name", &[item], Position::Last);
    }
}

/// Whether the user has given the pod a volume with a Secret or a ConfigMap that the follower does not replace. The
/// follower must not have its own ConfigMaps yet, or they would count.
///
/// A new version may depend on such a volume, which the kubelet updates later. The follower then retries for longer.
fn has_other_inputs(pod: &Value, plans: &[TakeoverPlan<'_>]) -> bool {
    list(&pod["spec"]["volumes"]).iter().any(|volume| {
        let name = text(&volume["name"]);
        let is_input = sources(volume).any(|source| source["secret"].is_object() || source["configMap"].is_object());
        // The volumes of the ServiceAccount and of the sidecar may have such sources too, but are not the user's.
        let is_injected = name.starts_with(SERVICE_ACCOUNT_VOLUME) || SIDECAR_VOLUMES.contains(&name);
        let is_replaced = plans.iter().filter_map(|plan| plan.replaced).any(|replaced| replaced.name == name);
        is_input && !is_injected && !is_replaced
    })
}

/// Lets the follower see the program's process, and run as the same user. Without capabilities, no other user may
/// signal the program.
fn allow_signals(pod: &mut Value, sender: &SignalSender) {
    if pod["spec"]["shareProcessNamespace"] == false {
        // The annotation causes a warning about the override, and lets the next run restore the `false`.
        pod["metadata"]["annotations"][labels::PROCESS_SHARING] = "overridden".into();
    }
    pod["spec"]["shareProcessNamespace"] = true.into();
    let user = program_user(pod, sender);
    let context = pod.pointer_mut(&format!("{FOLLOWER}/securityContext")).filter(|context| context.is_object());
    if let (Some(user), Some(context)) = (user, context) {
        context["runAsUser"] = user.into();
        // The kubelet would refuse to start a container as root if this stayed true.
        context["runAsNonRoot"] = (user != 0).into();
    }
}

/// The user that the program runs as: `signal.user`, or else the `runAsUser` of the first container or of the pod. None
/// if only the image has the user. The follower then keeps its own user, and `inject` warns of that.
pub(super) fn program_user(pod: &Value, sender: &SignalSender) -> Option<i64> {
    let stated = |owner: &Value| owner["securityContext"]["runAsUser"].as_i64();
    sender.user.or(stated(&pod["spec"]["containers"][0])).or(stated(&pod["spec"]))
}

fn mounts_whole_volume(mount: &Value, volume: &str) -> bool {
    mount["name"] == volume && !has_sub_path(mount)
}

/// The relative paths at which other volumes are mounted within `volume`. The follower has to create these, since the
/// program's mount is read-only.
fn mount_points(pod: &Value, volume: &str) -> Vec<String> {
    let mut points = Vec::new();
    for mounts in containers(pod).map(|container| list(&container["volumeMounts"])) {
        for outer in mounts.iter().filter(|mount| mounts_whole_volume(mount, volume)).map(folder) {
            let within = mounts.iter().filter_map(|inner| folder(inner).strip_prefix(&outer).map(str::to_owned));
            points.extend(within.filter(|path| !path.is_empty()));
        }
    }
    points
}
