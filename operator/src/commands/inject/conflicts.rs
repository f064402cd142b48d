//! What in a pod conflicts with its sidecar, or suggests that another one was meant.

use serde_json::Value;

use super::pod::service_account;
use crate::api::SidecarStatus;
use crate::k8s::pod_json::{containers, list};

/// Warnings about adding `sidecar` to `pod`. `had_one` says that the pod still has the traces of an earlier sidecar.
pub(super) fn conflicts(pod: &Value, sidecar: &SidecarStatus, had_one: bool) -> Vec<String> {
    let mut warnings = Vec::new();
    if pod["spec"]["os"]["name"] == "windows" || pod["spec"]["nodeSelector"]["kubernetes.io/os"] == "windows" {
        warnings.push("the sidecar does not run on Windows: remove the label".to_owned());
    }
    for container in containers(pod) {
        let name = container["name"].as_str().unwrap_or_default();
        for (port, field) in ports(sidecar) {
            let is_same =
                |own: &Value| own["containerPort"] == port && own["protocol"].as_str().is_none_or(|p| p == "TCP");
            if list(&container["ports"]).iter().any(is_same) {
                warnings.push(format!(
                    "container {name} and the sidecar both use port {port}: change spec.sidecar.{field}"
                ));
            }
        }
        for variable in sidecar.env.iter().filter(|_| !had_one) {
            let differs =
                |own: &Value| own["name"] == variable.name && own["value"].as_str() != variable.value.as_deref();
            if list(&container["env"]).iter().any(differs) {
                warnings
                    .push(format!("the sidecar's {} replaces that of container {name}: rename yours", variable.name));
            }
        }
        for mount in &sidecar.volume_mounts {
            let differs = |own: &Value| own["mountPath"] == mount.mount_path && own["name"] != mount.name;
            if list(&container["volumeMounts"]).iter().any(differs) {
                let path = &mount.mount_path;
                warnings.push(format!("the sidecar's token replaces the mount {path} of container {name}: move yours"));
            }
        }
    }
    for volume in sidecar.volumes.iter().filter(|_| !had_one) {
        if list(&pod["spec"]["volumes"]).iter().any(|own| own["name"] == volume.name) {
            warnings.push(format!("the sidecar's volume {} replaces that of the pod: rename yours", volume.name));
        }
    }
    warnings
}

/// A warning if the pod of the object `owner` gets the shared credentials, although it looks like an application.
pub(super) fn missed_application(pod: &Value, owner: &str, sidecar: &SidecarStatus) -> Option<String> {
    let account = service_account(pod);
    let names = || sidecar.applications.iter().map(|application| application.name.as_str());
    let is_similar = |name: &&str| {
        *name == owner || name.len().abs_diff(account.len()) <= 1 && strsim::osa_distance(name, account) == 1
    };
    let meant = names().find(is_similar).filter(|_| names().all(|name| name != account))?;
    Some(format!(
        "it runs as ServiceAccount {account}, and gets the shared credentials: for those of the application {meant}, set \
         serviceAccountName: {meant}"
    ))
}

/// The ports that the sidecar listens on, with their fields in `spec.sidecar`.
fn ports(sidecar: &SidecarStatus) -> impl Iterator<Item = (i32, &'static str)> {
    let urls = sidecar.env.iter().filter_map(|variable| variable.value.as_ref()?.strip_prefix("http://"));
    let own = urls.filter_map(|address| Some((address.rsplit_once(':')?.1.parse().ok()?, "port")));
    own.chain(sidecar.container.ports.iter().flatten().map(|port| (port.container_port, "metricsPort")))
}
