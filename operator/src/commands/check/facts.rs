//! What a check knows about a cluster. It holds no private keys.

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::coordination::v1::LeaseSpec;
use k8s_openapi::api::core::v1::{Container, ContainerStatus, Pod, ResourceRequirements};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use serde_json::Value;

use super::autoscalers::{Autoscaler, ScaledPod};
use super::request::Known;
use crate::api::OverlayNode;
use crate::build::{labels, names};
use crate::daemon_admin::daemon_metrics::DaemonMetrics;
use crate::daemon_admin::values::ValueReport;

pub(super) struct Facts {
    pub now: Timestamp,
    /// The version of the API server.
    pub kubernetes: String,
    /// The schema of OverlayNode that it serves.
    pub schema: Known<Value>,
    /// The operator's namespace.
    pub namespace: String,
    /// Whether installations in other namespaces were not looked for.
    pub ignores_other_installations: bool,
    pub operators: Known<Vec<Operator>>,
    pub lease: Known<LeaseSpec>,
    /// None if the operator's service account is not known.
    pub missing_permissions: Option<Known<Vec<String>>>,
    /// The namespaces that the operator is to manage, but that do not exist.
    pub deleted_namespaces: Vec<String>,
    /// Whether the policy that adds sidecars exists, and has a binding.
    pub injects: Known<bool>,
    /// When the CA expires, or why it cannot be used.
    pub ca: Known<Result<Timestamp, String>>,
    pub token_root: Known<Result<(), String>>,
    /// None if only the installation is checked.
    pub workloads: Option<Workloads>,
    /// Without `workloads`, the meshes that depend on the installation. They are not judged themselves.
    pub dependents: Known<Vec<OverlayNode>>,
}

impl Facts {
    pub(super) fn nodes(&self) -> impl Iterator<Item = &OverlayNode> {
        self.workloads.iter().flat_map(Workloads::nodes).chain(self.dependents.iter().flatten())
    }
}

/// The Deployment of an operator.
#[derive(Default)]
pub(super) struct Operator {
    pub namespace: String,
    pub name: String,
    pub account: String,
    pub replicas: i32,
    pub ready: i32,
    /// Empty for all namespaces.
    pub managed: Vec<String>,
    /// None without leader election.
    pub lease: Option<String>,
}

impl Operator {
    pub(super) fn new(deployment: Deployment) -> Option<Self> {
        let spec = deployment.spec?;
        let pod = spec.template.spec?;
        let container = pod.containers.iter().find(|container| container.name == labels::OPERATOR)?;
        let managed = option(container, "watch-namespaces").unwrap_or_default();
        let lease = option(container, "lease-name").unwrap_or(labels::OPERATOR);
        Some(Self {
            namespace: deployment.metadata.namespace?,
            name: deployment.metadata.name?,
            account: pod.service_account_name.unwrap_or_else(|| "default".to_owned()),
            replicas: spec.replicas.unwrap_or(1),
            ready: deployment.status.and_then(|status| status.ready_replicas).unwrap_or(0),
            managed: managed.split_terminator(',').map(str::to_owned).collect(),
            lease: (option(container, "leader-elect") != Some("false")).then(|| lease.to_owned()),
        })
    }
}

/// An option of `overlay-operator run`, from the arguments or the environment.
fn option<'a>(container: &'a Container, name: &str) -> Option<&'a str> {
    let flag = format!("--{name}");
    let variable = format!("OVERLAY_{}", name.to_uppercase().replace('-', "_"));
    let words = container.args.iter().flatten().flat_map(|argument| argument.splitn(2, '='));
    let of_environment = || container.env.iter().flatten().find(|entry| entry.name == variable)?.value.as_deref();
    words.skip_while(|word| *word != flag).nth(1).or_else(of_environment)
}

/// The meshes and their applications.
pub(super) struct Workloads {
    /// The only namespace that was looked at.
    pub namespace: Option<String>,
    /// An OverlayNode that cannot be read is its name and the reason.
    pub meshes: Known<Vec<Result<OverlayNode, String>>>,
    pub daemons: Known<Vec<Member>>,
    pub applications: Known<Vec<Member>>,
    /// The workloads whose new pods ask for a sidecar.
    pub templates: Known<Vec<Member>>,
    /// Empty if no pod asks for a sidecar.
    pub autoscalers: Known<Vec<Autoscaler>>,
    /// Namespace and name of the Secrets of meshes.
    pub secrets: Known<Vec<(String, String)>>,
}

impl Workloads {
    pub(super) fn nodes(&self) -> impl Iterator<Item = &OverlayNode> {
        self.meshes.iter().flatten().flatten()
    }
}

/// A pod of a daemon or of an application, or the template of such pods.
#[derive(Default)]
pub(super) struct Member {
    pub namespace: String,
    pub name: String,
    /// The OverlayNode in its label.
    pub mesh: String,
    /// Its ServiceAccount.
    pub account: String,
    pub is_running: bool,
    pub is_ready: bool,
    /// That of the container of the daemon or sidecar, or else of the pod.
    pub memory_limit: Option<String>,
    /// Whether that container last ended for lack of memory.
    pub was_out_of_memory: bool,
    /// Its annotation [`labels::SIDECAR_STATUS`].
    pub sidecar: Option<String>,
    /// What a daemon serves at `/metrics`, if it was asked and has answered.
    pub metrics: Option<String>,
    /// None without a controller.
    pub scaled: Option<ScaledPod>,
}

impl Member {
    /// None for a pod that has ended or is ending. `container` is that of the daemon or sidecar.
    pub(super) fn new(pod: &Pod, label: &str, container: &str) -> Option<Self> {
        let status = pod.status.as_ref().filter(|_| pod.metadata.deletion_timestamp.is_none())?;
        let phase = status.phase.as_deref().filter(|phase| !["Succeeded", "Failed"].contains(phase))?;
        let spec = pod.spec.as_ref()?;
        let own = spec.containers.iter().chain(spec.init_containers.iter().flatten()).find(|c| c.name == container);
        let limit = |resources: &ResourceRequirements| Some(resources.limits.as_ref()?.get("memory")?.0.clone());
        let mut states = status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
        Some(Self {
            namespace: pod.namespace()?,
            name: pod.name_any(),
            mesh: pod.labels().get(label)?.clone(),
            account: spec.service_account_name.clone().unwrap_or_default(),
            memory_limit: own.iter().flat_map(|own| &own.resources).chain(&spec.resources).find_map(limit),
            was_out_of_memory: states.any(|state| state.name == container && was_out_of_memory(state)),
            is_running: phase == "Running",
            is_ready: status.conditions.iter().flatten().any(|c| c.type_ == "Ready" && c.status == "True"),
            sidecar: pod.annotations().get(labels::SIDECAR_STATUS).cloned(),
            metrics: None,
            scaled: ScaledPod::new(pod),
        })
    }

    pub(super) fn id(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }

    pub(super) fn belongs_to(&self, node: &OverlayNode) -> bool {
        names::resolve(&self.mesh, &self.namespace) == (names::name(node), names::namespace(node))
    }

    /// Daemons of version 0.2 go on counting removed peers as configured. But they have `overlay_inflight` only for each
    /// real one, and once for all other sessions.
    pub(super) fn lacks_peers(&self) -> bool {
        let Some(connected) = self.gauge("overlay_peers_connected") else { return false };
        let listed = self.read_metrics().series("overlay_inflight").checked_sub(1);
        Some(connected) < self.gauge("overlay_peers_configured")
            && listed.is_none_or(|listed| usize::try_from(connected).is_ok_and(|connected| connected < listed))
    }

    pub(super) fn gauge(&self, name: &str) -> Option<i64> {
        self.read_metrics().value(name)?.try_into().ok()
    }

    pub(super) fn version(&self) -> Option<&str> {
        self.read_metrics().version()
    }

    pub(super) fn values(&self) -> Option<ValueReport> {
        ValueReport::parse(self.read_metrics())
    }

    fn read_metrics(&self) -> DaemonMetrics<'_> {
        DaemonMetrics(self.metrics.as_deref().unwrap_or_default())
    }
}

fn was_out_of_memory(container: &ContainerStatus) -> bool {
    let ended = container.state.iter().chain(&container.last_state).find_map(|state| state.terminated.as_ref());
    ended.is_some_and(|ended| ended.reason.as_deref() == Some("OOMKilled"))
}

/// Major and minor number of a version such as `v1.37.2-eks`.
pub(super) fn minor_version(text: &str) -> Option<(u32, u32)> {
    let mut numbers = text.trim_start_matches('v').split('.').map(|number| number.parse().ok());
    numbers.next()?.zip(numbers.next()?)
}
