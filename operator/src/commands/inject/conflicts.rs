//! Warns of likely mistakes in a pod that is about to get a sidecar.
//!
//! The sidecar shares the pod's ports, and its variables, mounts and volumes replace those of the same name or path.
//! For example, a container that sets its own `OVERLAY_URL` loses that value. None of this stops the injection.

use overlay_api::k8s::pod_json::{containers, list};
use overlay_api::resource::SidecarStatus;
use serde_json::Value;

use super::pod::service_account;

/// Whether a pod has had a sidecar before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum History {
    FirstInjection,
    /// The pod still has the variables and volumes of its previous sidecar, so replacing them is no conflict.
    InjectedBefore,
}

pub(super) fn warnings(pod: &Value, sidecar: &SidecarStatus, history: History) -> Vec<String> {
    let mut warnings = Vec::new();
    if pod["spec"]["os"]["name"] == "windows" || pod["spec"]["nodeSelector"]["kubernetes.io/os"] == "windows" {
        warnings.push("the sidecar does not run on Windows: remove the label".to_owned());
    }
    for container in containers(pod) {
        warnings.extend(container_warnings(container, sidecar, history));
    }
    if history == History::FirstInjection {
        for volume in &sidecar.volumes {
            if list(&pod["spec"]["volumes"]).iter().any(|existing| existing["name"] == volume.name) {
                warnings.push(format!("the sidecar's volume {} replaces that of the pod: rename yours", volume.name));
            }
        }
    }
    warnings
}

/// Returns the conflicts of one of the pod's own containers: ports, variables and mounts.
fn container_warnings(container: &Value, sidecar: &SidecarStatus, history: History) -> Vec<String> {
    let name = container["name"].as_str().unwrap_or_default();
    let mut warnings = Vec::new();
    for SidecarPort { port, field } in sidecar_ports(sidecar) {
        // The sidecar serves HTTP, so only a TCP port conflicts. TCP is Kubernetes' default protocol.
        let is_tcp = |existing: &Value| existing["protocol"].as_str().is_none_or(|protocol| protocol == "TCP");
        if list(&container["ports"]).iter().any(|existing| existing["containerPort"] == port && is_tcp(existing)) {
            warnings
                .push(format!("container {name} and the sidecar both use port {port}: change spec.sidecar.{field}"));
        }
    }
    if history == History::FirstInjection {
        for variable in &sidecar.env {
            let conflicts = |existing: &Value| {
                existing["name"] == variable.name && existing["value"].as_str() != variable.value.as_deref()
            };
            if list(&container["env"]).iter().any(conflicts) {
                warnings
                    .push(format!("the sidecar's {} replaces that of container {name}: rename yours", variable.name));
            }
        }
    }
    // This check needs no `history`: a mount from a previous injection names the sidecar's volume, and so is no
    // conflict.
    for mount in &sidecar.volume_mounts {
        let conflicts = |existing: &Value| existing["mountPath"] == mount.mount_path && existing["name"] != mount.name;
        if list(&container["volumeMounts"]).iter().any(conflicts) {
            let path = &mount.mount_path;
            warnings.push(format!("the sidecar's token replaces the mount {path} of container {name}: move yours"));
        }
    }
    warnings
}

/// Returns a warning if the pod gets the shared credentials, but was probably meant to be a listed application.
///
/// `workload` is the name of the object that contains the pod, such as a Deployment. The signs of a mistake are a
/// `workload` that has an application's name, or a ServiceAccount that differs from that name by one typo.
pub(super) fn missed_application(pod: &Value, workload: &str, sidecar: &SidecarStatus) -> Option<String> {
    let account = service_account(pod);
    let applications: Vec<&str> = sidecar.applications.iter().map(|application| application.name.as_str()).collect();
    if applications.contains(&account) {
        return None;
    }
    let is_mistyped = |name: &str| name.len().abs_diff(account.len()) <= 1 && strsim::osa_distance(name, account) == 1;
    let meant = applications.into_iter().find(|name| *name == workload || is_mistyped(name))?;
    Some(format!(
        "it runs as ServiceAccount {account}, and gets the shared credentials: for those of the application {meant}, set \
         serviceAccountName: {meant}"
    ))
}

/// A port that the sidecar listens on.
struct SidecarPort {
    port: i32,
    /// The field of `spec.sidecar` that sets the port.
    field: &'static str,
}

/// The ports that the sidecar listens on. Its container declares only the port for metrics, so the main port is taken
/// from the URL in the variables that applications get.
fn sidecar_ports(sidecar: &SidecarStatus) -> Vec<SidecarPort> {
    let mut ports = Vec::new();
    for variable in &sidecar.env {
        if let Some(port) = variable.value.as_deref().and_then(port_of_url) {
            ports.push(SidecarPort { port, field: "port" });
        }
    }
    for declared in sidecar.container.ports.iter().flatten() {
        ports.push(SidecarPort { port: declared.container_port, field: "metricsPort" });
    }
    ports
}

fn port_of_url(url: &str) -> Option<i32> {
    let (_host, port) = url.strip_prefix("http://")?.rsplit_once(':')?;
    port.parse().ok()
}
