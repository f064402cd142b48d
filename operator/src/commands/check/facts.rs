//! The facts that `check` has read from a cluster.
//!
//! Pods are reduced to the few fields that the checks need, and no private key is kept.

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::coordination::v1::LeaseSpec;
use k8s_openapi::api::core::v1::{Container, ContainerStatus, Pod, ResourceRequirements};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use overlay_api::build::{labels, names};
use overlay_api::daemon_admin::daemon_metrics::DaemonMetrics;
use overlay_api::daemon_admin::values::ValueReport;
use overlay_api::k8s::placement::Placement;
use overlay_api::k8s::pods;
use overlay_api::resource::OverlayNode;
use overlay_protocol::report::metric_names;
use serde_json::Value;

use super::autoscalers::{Autoscaler, ScaledPod};
use super::request::Known;

/// Everything that one run of `check` has read.
pub(super) struct Facts {
    // The cluster.
    pub now: Timestamp,
    /// The version of the API server.
    pub kubernetes: String,
    /// The schema of OverlayNode that the API server serves.
    pub schema: Known<Value>,
    /// Whether the admission policy that adds sidecars to pods exists, and has a binding.
    pub has_injection_policy: Known<bool>,

    // The operator.
    /// The operator's namespace.
    pub namespace: String,
    /// Whether `--operator-namespace` limited the search for operators to one namespace.
    pub ignores_other_installations: bool,
    /// Whether the user may not list operators in all namespaces, so that `operators` may be incomplete.
    pub may_lack_operators: bool,
    /// The operators that were found, by the labels of the Helm chart.
    pub operators: Known<Vec<Operator>>,
    /// The Lease of the leader election.
    pub lease: Known<LeaseSpec>,
    /// The permissions that the operator lacks. None if its ServiceAccount is not known.
    pub missing_permissions: Option<Known<Vec<String>>>,
    /// The namespaces that the operator is to manage, but that do not exist.
    pub deleted_namespaces: Vec<String>,

    // The signing keys. `Known` says whether the Secret could be read, and the inner result whether its key is valid.
    /// When the CA expires, or why it cannot be used.
    pub ca: Known<Result<Timestamp, String>>,
    /// Whether the key that signs tokens can be used, and if not, why.
    pub token_root: Known<Result<(), String>>,
    pub rotation: Known<RotationFacts>,

    // The meshes.
    /// None if only the installation is checked. That is the case with `--as-operator`, which `helm test` uses.
    pub workloads: Option<Workloads>,
    /// The meshes, if `workloads` is None. They only show which keys and features are in use, and are not checked.
    pub unchecked_meshes: Known<Vec<OverlayNode>>,
}

impl Facts {
    pub(super) fn nodes(&self) -> impl Iterator<Item = &OverlayNode> {
        self.workloads.iter().flat_map(Workloads::nodes).chain(self.unchecked_meshes.iter().flatten())
    }

    /// Whether [`Self::nodes`] leaves out no mesh.
    pub(super) fn has_all_nodes(&self) -> bool {
        let is_complete = |workloads: &Workloads| {
            workloads.namespace.is_none() && workloads.meshes.as_ref().is_ok_and(|all| all.iter().all(Result::is_ok))
        };
        self.unchecked_meshes.is_ok() && self.workloads.as_ref().is_none_or(is_complete)
    }
}

/// What the operator has recorded about rotations.
#[derive(Default)]
pub(super) struct RotationFacts {
    /// The ids of the keys that no mesh should trust any more.
    pub dropped: Vec<String>,
    /// The objects that the operator can't read.
    pub unseen: Option<String>,
}

/// The Deployment of an operator.
#[derive(Default)]
pub(super) struct Operator {
    pub namespace: String,
    pub name: String,
    /// Its ServiceAccount.
    pub account: String,
    pub replicas: i32,
    pub ready: i32,
    /// The namespaces that the operator manages. Empty means all.
    pub managed: Vec<String>,
    /// The name of the Lease. None without leader election.
    pub lease: Option<String>,
}

impl Operator {
    /// Reads the operator's settings from its Deployment. None if that has no container with the operator's name.
    pub(super) fn new(deployment: Deployment) -> Option<Self> {
        let spec = deployment.spec?;
        let pod = spec.template.spec?;
        let container = pod.containers.iter().find(|container| container.name == labels::OPERATOR)?;
        // A missing option has the default of `overlay-operator run`: all namespaces, this Lease, and leader election.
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

    pub(super) fn manages(&self, namespace: &str) -> bool {
        self.managed.is_empty() || self.managed.iter().any(|managed| managed == namespace)
    }
}

/// An option of `overlay-operator run`, from the arguments or the environment.
fn option<'a>(container: &'a Container, name: &str) -> Option<&'a str> {
    let flag = format!("--{name}");
    let variable = format!("OVERLAY_{}", name.to_uppercase().replace('-', "_"));
    let words = container.args.iter().flatten().flat_map(|argument| argument.splitn(2, '='));
    let of_environment = || container.env.iter().flatten().find(|entry| entry.name == variable)?.value.as_deref();
    // The value is the word after the flag, in both `--flag value` and `--flag=value`.
    words.skip_while(|word| *word != flag).nth(1).or_else(of_environment)
}

/// The meshes and their applications.
pub(super) struct Workloads {
    /// The namespace that was listed. None means all.
    pub namespace: Option<String>,
    /// For an OverlayNode that cannot be parsed, the error has its name and the reason.
    pub meshes: Known<Vec<Result<OverlayNode, String>>>,
    /// The daemons' pods, of all listed meshes.
    pub daemons: Known<Vec<PodFacts>>,
    /// The daemons' pods that should have been gone for a while. They are not among `daemons`.
    pub stuck_daemons: Vec<PodFacts>,
    /// The pods whose label asks for a sidecar.
    pub applications: Known<Vec<PodFacts>>,
    /// The pod templates with that label, of Deployments and other controllers. They show mistakes for which the
    /// admission policy refuses every pod.
    pub templates: Known<Vec<PodFacts>>,
    /// The autoscalers, whose view of a pod a sidecar can change. Empty if no pod asks for a sidecar.
    pub autoscalers: Known<Vec<Autoscaler>>,
    /// Namespace and name of the Secrets of meshes.
    pub secrets: Known<Vec<(String, String)>>,
}

impl Workloads {
    /// The OverlayNodes that could be listed and parsed.
    pub(super) fn nodes(&self) -> impl Iterator<Item = &OverlayNode> {
        self.meshes.iter().flatten().flatten()
    }
}

/// A pod of a daemon or of an application, or the template of such pods.
#[derive(Default)]
pub(super) struct PodFacts {
    // Identity. A template has only these fields.
    pub namespace: String,
    pub name: String,
    /// The OverlayNode in its label: NAME, or NAME.NAMESPACE for a mesh in another namespace.
    pub mesh: String,
    /// Its ServiceAccount.
    pub account: String,

    // Health.
    pub placement: Placement,
    pub is_terminating: bool,
    pub is_running: bool,
    pub is_ready: bool,
    /// The memory limit of the daemon's or sidecar's container, or else of the pod.
    pub memory_limit: Option<String>,
    /// Whether that container last ended for lack of memory.
    pub was_out_of_memory: bool,
    /// A daemon's response to `/metrics`, if it was asked and has answered.
    pub metrics: Option<String>,

    // For the checks of applications.
    /// The annotation [`labels::SIDECAR_STATUS`]: the hash of the injected sidecar, or why there is none.
    pub sidecar: Option<String>,
    /// The pod as an autoscaler sees it. None without a controller.
    pub scaled: Option<ScaledPod>,
}

impl PodFacts {
    /// Returns None for a pod that has ended or is terminating. `label` is the key of the label that names the mesh,
    /// and `container` is the name of the daemon's or sidecar's container. `gather.rs` fills in `metrics` later.
    pub(super) fn new(pod: &Pod, label: &str, container: &str) -> Option<Self> {
        let has_ended = matches!(pods::phase(pod)?, "Succeeded" | "Failed");
        if has_ended || pods::is_terminating(pod) {
            return None;
        }
        Self::read(pod, label, container)
    }

    /// As [`Self::new`] for a daemon, but also returns a pod that is stuck in terminating.
    pub(super) fn of_daemon(pod: &Pod, now: Timestamp) -> Option<Self> {
        if pods::is_stuck_terminating(pod, now) {
            Self::read(pod, labels::NAME, names::CONTAINER)
        } else {
            Self::new(pod, labels::NAME, names::CONTAINER)
        }
    }

    fn read(pod: &Pod, label: &str, container: &str) -> Option<Self> {
        let status = pod.status.as_ref()?;
        let spec = pod.spec.as_ref()?;
        // A native sidecar is an init container, so both lists are searched.
        let mut containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
        let resources = containers.find(|other| other.name == container).and_then(|found| found.resources.as_ref());
        let limit = |resources: &ResourceRequirements| Some(resources.limits.as_ref()?.get("memory")?.0.clone());
        let mut states = status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
        Some(Self {
            namespace: pod.namespace()?,
            name: pod.name_any(),
            mesh: pod.labels().get(label)?.clone(),
            account: spec.service_account_name.clone().unwrap_or_default(),
            memory_limit: resources.and_then(limit).or_else(|| spec.resources.as_ref().and_then(limit)),
            was_out_of_memory: states.any(|state| state.name == container && was_out_of_memory(state)),
            placement: Placement::of(pod),
            is_terminating: pods::is_terminating(pod),
            is_running: pods::is_running(pod),
            is_ready: pods::is_ready(pod),
            sidecar: pod.annotations().get(labels::SIDECAR_STATUS).cloned(),
            metrics: None,
            scaled: ScaledPod::new(pod),
        })
    }

    pub(super) fn id(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }

    /// The pod with its node and zone.
    pub(super) fn id_with_placement(&self) -> String {
        format!("{}{}", self.id(), self.placement)
    }

    /// Whether the pod's label names this mesh. A name without a namespace means the pod's own namespace.
    pub(super) fn belongs_to(&self, node: &OverlayNode) -> bool {
        names::resolve(&self.mesh, &self.namespace) == (names::name(node), names::namespace(node))
    }

    /// Whether the daemon's metrics show that it has no session with some of its peers. False without metrics.
    pub(super) fn lacks_peers(&self) -> bool {
        let Some(connected) = self.gauge(metric_names::PEERS_CONNECTED) else { return false };
        let Some(configured) = self.gauge(metric_names::PEERS_CONFIGURED) else { return false };
        connected < configured
    }

    pub(super) fn gauge(&self, name: &str) -> Option<i64> {
        self.read_metrics().value(name)?.try_into().ok()
    }

    /// The daemon's release, from its metrics.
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

/// Whether the container's latest termination was an OOM kill. After a restart, that is in `last_state`.
fn was_out_of_memory(container: &ContainerStatus) -> bool {
    let ended = container.state.iter().chain(&container.last_state).find_map(|state| state.terminated.as_ref());
    ended.is_some_and(|ended| ended.reason.as_deref() == Some("OOMKilled"))
}
