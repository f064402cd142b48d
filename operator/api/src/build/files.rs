//! Builds the container and the volumes that `files` adds to the pods of an application.
//!
//! Each item of `files` gets an `emptyDir`. One container, the follower, runs `overlay-daemon value follow` to fill all
//! of them. For example, the follower writes the first item to `/files/0/live/`, and the application mounts only that
//! folder. The follower keeps its state beside the folder, out of view.
//!
//! The follower is not a part of the sidecar, so that the sidecar needs no token, and the files don't count as its
//! memory.
//!
//! The result goes into the status of the OverlayNode, from which the admission policy and `inject` copy it into pods.

use k8s_openapi::api::core::v1::{
    Container, EmptyDirVolumeSource, EnvVar, EnvVarSource, ExecAction, ObjectFieldSelector, Probe,
    ResourceRequirements, Volume, VolumeMount,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use overlay_protocol::identity::TenantId;
use serde_json::{Value, json};

use super::names;
use super::stateful_set::mount;
use crate::resource::{
    Application, ApplicationFiles, ConfigMapSource, FileEntry, FileMount, Notify, OverlayNode, Resources, Rollout,
    SidecarStatus, SignalSender, Takeover,
};

/// The names of the volumes begin with this.
pub const FILES_VOLUME_PREFIX: &str = "overlay-files-";
/// The follower's variable with the name of its pod. The host name may differ from the pod's name.
const POD_NAME: &str = "OVERLAY_POD_NAME";
/// The follower's variable that describes the user's volumes which the follower replaces.
pub const TAKEOVERS: &str = "OVERLAY_TAKEOVERS";
/// The folder of a volume that the application sees.
pub const LIVE: &str = "live";
/// A volume holds the current version, the next version, and the previous or last good version.
const VERSIONS: u64 = 3;
/// Each file in memory takes whole pages of 4 KiB. This is space for the last page of 1,024 files in each version. Few pods
/// use it, so it is not requested.
const PADDING_MIB: u64 = VERSIONS * 4;
/// The mode bits that the kubelet adds in a volume with `fsGroup`. The follower owns the files, and the program is in
/// their group.
const OWNER_AND_GROUP_READ: u32 = 0o440;
const OTHERS_READ: u32 = 0o004;
/// The memory request of a follower of small files, without its volumes. A sidecar that serves only such a follower
/// requests the same.
const SMALL_MEMORY_MIB: u64 = 8;
/// The memory request of a follower of larger files, without its volumes. The request may also be the limit.
const LARGE_MEMORY_MIB: u64 = 32;
/// How long the application waits for its files before the kubelet restarts the follower. The wait then begins again.
const STARTUP_SECONDS: i32 = 24 * 3_600;

/// The items of `spec.values.configMaps`.
#[must_use]
pub fn config_maps(node: &OverlayNode) -> &[ConfigMapSource] {
    node.spec.values.as_ref().map_or(&[], |values| &values.config_maps)
}

/// The items of `files` of all applications.
pub fn file_mounts(node: &OverlayNode) -> impl Iterator<Item = &FileMount> {
    let applications = node.spec.sidecar.iter().flat_map(|sidecar| &sidecar.applications);
    applications.flat_map(|application| &application.files)
}

/// Whether the operator is a client of the mesh: it writes ConfigMaps, or reads who has which files.
#[must_use]
pub fn has_files(node: &OverlayNode) -> bool {
    !config_maps(node).is_empty() || file_mounts(node).next().is_some()
}

/// The tenant of ConfigMaps and files: 0, or the first tenant if the mesh has no tenant 0.
#[must_use]
pub fn files_tenant(node: &OverlayNode) -> TenantId {
    let tenants = &node.spec.auth.tenants;
    let default = TenantId(0);
    if tenants.contains(&default) { default } else { tenants.first().copied().unwrap_or(default) }
}

/// The name of the volume into which the follower writes the item of `files` with this index.
#[must_use]
pub fn files_volume(index: usize) -> String {
    format!("{FILES_VOLUME_PREFIX}{index}")
}

/// The name of the ConfigMap volume from which the follower takes the item's first version.
#[must_use]
pub fn kubelet_volume(index: usize) -> String {
    format!("{}-original", files_volume(index))
}

/// The name of the follower's volume of the user's ConfigMap, which exists only with `newTemplates: Latest`.
#[must_use]
pub fn latest_volume(index: usize) -> String {
    format!("{}-latest", files_volume(index))
}

/// The item of `configMaps` that writes a whole ConfigMap, as one folder, to the key of `file`.
#[must_use]
pub fn source_of<'a>(node: &'a OverlayNode, file: &FileMount) -> Option<&'a ConfigMapSource> {
    config_maps(node).iter().find(|source| source.key.as_ref() == Some(&file.key))
}

/// Lists the items of `files` that may take over a volume.
///
/// An application outside the mesh's namespace has none, since the same name means another ConfigMap there.
pub(super) fn takeovers(node: &OverlayNode, application: &Application) -> Vec<Takeover> {
    let mut takeovers: Vec<Takeover> = Vec::new();
    if application.namespace.as_ref().is_some_and(|namespace| namespace != names::namespace(node)) {
        return takeovers;
    }
    for (entry, file) in application.files.iter().enumerate() {
        let Some(ConfigMapSource { name, rollout, .. }) = source_of(node, file) else { continue };
        // A pod's volume can be replaced only once, so the first item for a ConfigMap wins.
        if takeovers.iter().any(|earlier| earlier.config_map == *name) {
            continue;
        }
        let start_config_map = match rollout {
            Some(_) => names::stable_copy(names::name(node), name, file.key.as_str()),
            None => name.clone(),
        };
        let starts_with_latest = rollout.as_ref().is_some_and(Rollout::starts_with_latest);
        let template_list =
            starts_with_latest.then(|| names::template_list(names::name(node), name, file.key.as_str()));
        takeovers.push(Takeover {
            entry,
            config_map: name.clone(),
            original: start_config_map,
            template_list,
            mount_path: file.mount_path.clone(),
        });
    }
    takeovers
}

/// Builds the follower, volumes and mounts of `application`. The caller sets `hash`, `spec` and each `notify`.
pub(super) fn application_files(
    node: &OverlayNode,
    application: &Application,
    sidecar: &SidecarStatus,
) -> ApplicationFiles {
    let files = &application.files;
    let takeovers = takeovers(node, application);
    let configured = application.follower_resources.clone().unwrap_or_default();
    let has_chosen_resources = configured.has_cpu_or_memory();
    let mut container = follower(node, files, sidecar);
    container.resources = Some(with_requests(configured, memory_mib(node, files)));
    // The startup probe makes the application wait for its files. Here it has no files to wait for.
    if takeovers.is_empty() && files.iter().all(|file| file.optional) {
        container.startup_probe = None;
    }
    // An item without `mountPath` gets no mount here: the injection reuses the mounts that the pod has.
    let mut volumes = Vec::new();
    let mut volume_mounts = Vec::new();
    for (index, file) in files.iter().enumerate() {
        let name = files_volume(index);
        container.volume_mounts.get_or_insert_default().push(mount(&name, &follower_path(index), false));
        if let Some(path) = &file.mount_path {
            volume_mounts.push(VolumeMount { sub_path: Some(LIVE.to_owned()), ..mount(&name, path, true) });
        }
        volumes.push(Volume { name, empty_dir: Some(empty_dir(node, file)), ..Volume::default() });
    }
    let entries = files.iter().map(file_entry).collect();
    let needs_group = files.iter().filter_map(|file| file.mode).any(|mode| mode & OTHERS_READ == 0);
    ApplicationFiles {
        hash: String::new(),
        spec: Vec::new(),
        entries,
        needs_group,
        takeovers,
        signal: signal_sender(files),
        sidecar_resources: sidecar_resources(node, application),
        has_chosen_resources,
        container,
        volumes,
        volume_mounts,
    }
}

/// Returns None if no item has a `signal`. The schema makes sure that the items agree on the user.
fn signal_sender(files: &[FileMount]) -> Option<SignalSender> {
    let user = files.iter().flat_map(|file| &file.signal).map(|signal| signal.user).max()?;
    Some(SignalSender { user })
}

/// The reduced resources of a sidecar whose only client is a follower of small files. None for other sidecars, and if
/// the spec sets the resources.
fn sidecar_resources(node: &OverlayNode, application: &Application) -> Option<ResourceRequirements> {
    let are_configured = node.spec.sidecar.as_ref()?.resources.is_some();
    let has_only_small_files = application.permissions.is_empty() && are_small(&application.files);
    (has_only_small_files && !are_configured).then(|| with_requests(Resources::default(), SMALL_MEMORY_MIB))
}

/// Whether each item has at most 1 MiB, as a ConfigMap does.
fn are_small(files: &[FileMount]) -> bool {
    files.iter().all(|file| file.max_bytes() <= 1 << 20)
}

/// Describes an item for the status, with a hash of the settings that a pod gets only by a restart.
///
/// Running pods carry these hashes, so a further field is hashed only if it is set. Otherwise they would need a restart
/// after an upgrade.
fn file_entry(file: &FileMount) -> FileEntry {
    let mut effects = json!([file.key, file.mount_path, file.notify.as_ref().map(Notify::url), file.max_bytes()]);
    if file.keep_previous.is_some() || file.mode.is_some() {
        effects = json!([effects, file.keep_previous, file.mode]);
    }
    if file.signal.is_some() {
        effects = json!([effects, file.signal]);
    }
    let hash = blake3::hash(effects.to_string().as_bytes()).to_hex()[..8].to_owned();
    FileEntry { key: file.key.clone(), optional: file.optional, notify: false, hash }
}

/// Where the follower mounts the volume of an item. The item's `mountPath` might hide the follower's own program.
fn follower_path(index: usize) -> String {
    format!("/files/{index}")
}

/// The volume of an item, which is in memory with `spec.amnesia`.
///
/// Only a volume in memory has a size limit, since it refuses a write that is too large. With a limit on a disk, the
/// kubelet would evict the pod instead.
fn empty_dir(node: &OverlayNode, file: &FileMount) -> EmptyDirVolumeSource {
    if !node.spec.amnesia {
        return EmptyDirVolumeSource::default();
    }
    EmptyDirVolumeSource {
        medium: Some("Memory".to_owned()),
        size_limit: Some(mebibytes(requested_mib(file) + PADDING_MIB)),
    }
}

/// The memory that is requested for a volume: its versions, and one mebibyte for the follower's state.
fn requested_mib(file: &FileMount) -> u64 {
    (VERSIONS * file.max_bytes()).div_ceil(1 << 20) + 1
}

fn mebibytes(amount: u64) -> Quantity {
    Quantity(format!("{amount}Mi"))
}

/// The follower has the image and the security context of the sidecar, and the token of the application.
fn follower(node: &OverlayNode, files: &[FileMount], sidecar: &SidecarStatus) -> Container {
    let follow = [names::CONTAINER, "value", "follow", "--entries", &entries_argument(files)].map(str::to_owned);
    let mut command = follow.to_vec();
    command.extend(["--name".to_owned(), format!("$({POD_NAME})")]);
    command.extend(["--tenant".to_owned(), files_tenant(node).to_string()]);
    command.extend(["--max-files".to_owned(), FileMount::MAX_FILES.to_string()]);
    let mut probe = follow.to_vec();
    probe.push("--present".to_owned());

    let mut env = sidecar.env.clone();
    env.push(pod_name());
    Container {
        name: names::FILES_CONTAINER.to_owned(),
        image: sidecar.container.image.clone(),
        image_pull_policy: sidecar.container.image_pull_policy.clone(),
        security_context: sidecar.container.security_context.clone(),
        command: Some(command),
        env: Some(env),
        restart_policy: Some("Always".to_owned()),
        startup_probe: Some(startup_probe(probe)),
        volume_mounts: Some(sidecar.volume_mounts.clone()),
        ..Container::default()
    }
}

/// The argument of `--entries`. Kubernetes expands `$(NAME)` in commands, so a `$` of a key is written as an escape of JSON.
fn entries_argument(files: &[FileMount]) -> String {
    let mut entries = Vec::new();
    for (index, file) in files.iter().enumerate() {
        let path = format!("{}/{LIVE}/", follower_path(index));
        let mut entry =
            json!({ "key": file.key, "path": path, "maxSize": file.max_bytes(), "optional": file.optional });
        if let Some(notify) = &file.notify {
            entry["notify"] = notify.url().into();
        }
        if let Some(signal) = &file.signal {
            entry["signal"] = json!({ "name": signal.name, "process": signal.process });
            if signal.assume_handler {
                entry["signal"]["assumeHandler"] = true.into();
            }
        }
        if let Some(keep_previous) = file.keep_previous {
            entry["keepPrevious"] = keep_previous.into();
        }
        if let Some(mode) = file.mode {
            entry["mode"] = format!("{:o}", mode | OWNER_AND_GROUP_READ).into();
        }
        entries.push(entry);
    }
    Value::Array(entries).to_string().replace('$', r"\u0024")
}

fn pod_name() -> EnvVar {
    let field = ObjectFieldSelector { field_path: "metadata.name".to_owned(), api_version: None };
    let source = EnvVarSource { field_ref: Some(field), ..EnvVarSource::default() };
    EnvVar { name: POD_NAME.to_owned(), value: None, value_from: Some(source) }
}

/// The probe checks only that the files exist, since the application can't be notified before it has started.
fn startup_probe(command: Vec<String>) -> Probe {
    Probe {
        exec: Some(ExecAction { command: Some(command) }),
        period_seconds: Some(1),
        timeout_seconds: Some(5),
        failure_threshold: Some(STARTUP_SECONDS),
        ..Probe::default()
    }
}

/// The follower's memory request. The kernel charges the files of a volume in memory to the container that wrote them.
fn memory_mib(node: &OverlayNode, files: &[FileMount]) -> u64 {
    let volumes_mib: u64 = if node.spec.amnesia { files.iter().map(requested_mib).sum() } else { 0 };
    volumes_mib + if are_small(files) { SMALL_MEMORY_MIB } else { LARGE_MEMORY_MIB }
}

/// Completes the `configured` resources with default requests.
fn with_requests(mut configured: Resources, memory_mib: u64) -> ResourceRequirements {
    configured.request_by_default("cpu", Quantity("10m".to_owned()));
    configured.request_by_default("memory", mebibytes(memory_mib));
    configured.to_container()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_expands_nothing_in_a_key() {
        let file: FileMount = serde_json::from_value(json!({ "key": "$(OVERLAY_URL)$$", "mountPath": "/a" })).unwrap();
        let argument = entries_argument(&[file]);
        assert!(!argument.contains('$'), "{argument}");
        assert_eq!(serde_json::from_str::<Value>(&argument).unwrap()[0]["key"], "$(OVERLAY_URL)$$");
    }
}
