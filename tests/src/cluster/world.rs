//! The cluster that the cases share, and helpers to inspect it and its pods.

use std::path::Path;
use std::process::{Command, Output};

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::http::metric_sum;
use crate::kubectl::Kubectl;
use crate::programs;
use crate::subscriber::Subscriber;
use crate::wait::{self, Poll};

/// Namespace of the operator.
pub const SYSTEM: &str = "overlay-system";
/// Namespace of the example mesh.
pub const APPS: &str = "apps";

/// A cluster with our images and the namespaces of the tests.
pub struct World {
    /// The cluster.
    pub cluster: Cluster,
}

impl World {
    /// Starts a cluster of one node.
    pub fn start() -> Result<Self> {
        Self::start_with_nodes(1)
    }

    /// Starts a cluster with this many nodes.
    pub fn start_with_nodes(nodes: u8) -> Result<Self> {
        let world = Self::start_empty(nodes)?;
        world.cluster.load_ours()?;
        for namespace in [SYSTEM, APPS] {
            world.restricted_namespace(namespace)?;
        }
        Ok(world)
    }

    /// Starts a cluster without our images and namespaces. Its name is `OVERLAY_CLUSTER`, or else `tests`.
    pub fn start_empty(nodes: u8) -> Result<Self> {
        let name = std::env::var("OVERLAY_CLUSTER").unwrap_or_else(|_| "tests".to_owned());
        Ok(Self { cluster: Cluster::start_with_nodes(&name, nodes)? })
    }

    /// kubectl as a cluster administrator.
    pub fn admin(&self) -> &Kubectl {
        self.cluster.admin()
    }

    /// Runs kubectl with arguments separated by spaces.
    pub fn kubectl(&self, words: &str) -> Result<String> {
        self.admin().run(&words.split_whitespace().collect::<Vec<_>>())
    }

    /// Creates a namespace that enforces the restricted Pod Security standard.
    pub fn restricted_namespace(&self, name: &str) -> Result<()> {
        self.kubectl(&format!("create namespace {name}"))?;
        self.kubectl(&format!("label namespace {name} pod-security.kubernetes.io/enforce=restricted"))?;
        Ok(())
    }

    /// Applies an OverlayNode.
    pub fn apply_node(&self, namespace: &str, name: &str, spec: &str) -> Result<()> {
        let manifest = format!(
            "{{apiVersion: overlay.rustyonions.io/v1alpha1, kind: OverlayNode, metadata: {{name: {name}}}, spec: {spec}}}"
        );
        self.admin().apply(namespace, &manifest).map(|_| ())
    }

    /// Waits until an OverlayNode is Ready for its latest spec, which every daemon then runs.
    pub fn wait_ready(&self, namespace: &str, name: &str) -> Result<()> {
        let limit = format!("--timeout={}s", wait::DEADLINE.as_secs());
        let words = ["wait", "--for=condition=Ready", "-n", namespace, &limit, &format!("overlaynode/{name}")];
        self.admin().run(&words).map(|_| ()).map_err(|error| anyhow!("{error:#}\n{}", self.state(namespace)))
    }

    /// Objects, events and logs of a namespace, for the message of a failure.
    pub fn state(&self, namespace: &str) -> String {
        let look = |words: &str| self.kubectl(words).unwrap_or_else(|error| error.to_string());
        format!(
            "{}\n{}\n{}\n{}",
            look(&format!("get overlaynodes,pods -n {namespace} -o wide")),
            look(&format!("get events -n {namespace} --sort-by=.lastTimestamp")),
            look(&format!("logs -n {SYSTEM} deployment/overlay-operator --tail=20")),
            look(&format!("logs -n {namespace} -l app.kubernetes.io/name=overlay-daemon --prefix --tail=8")),
        )
    }

    /// Status, reason and message of a condition of an OverlayNode.
    pub fn condition(&self, namespace: &str, name: &str, kind: &str) -> Result<[String; 3]> {
        let node = self.admin().must_get(namespace, "overlaynode", name)?;
        let conditions = node["status"]["conditions"].as_array().into_iter().flatten();
        let found = conditions.into_iter().find(|condition| condition["type"] == kind);
        let text = |key: &str| found.and_then(|c| c[key].as_str()).unwrap_or_default().to_owned();
        Ok([text("status"), text("reason"), text("message")])
    }

    /// Waits until the message of a condition of an OverlayNode contains `part`.
    pub fn wait_for_message(&self, namespace: &str, name: &str, kind: &str, part: &str) -> Result<()> {
        let found = wait::until(&format!("the condition {kind} to say {part:?}"), || {
            let [_, _, message] = self.condition(namespace, name, kind)?;
            Ok(if message.contains(part) { Poll::Ready(()) } else { Poll::Pending(message) })
        });
        found.map_err(|error| anyhow!("{error:#}\n{}", self.state(namespace)))
    }

    /// The pods of an OverlayNode, sorted by name.
    pub fn pods(&self, namespace: &str, name: &str) -> Result<Vec<Pod>> {
        let query = format!("labelSelector=overlay.rustyonions.io/name={name}");
        let mut pods: Vec<Pod> = self.admin().list(namespace, "pod", &query)?.iter().map(Pod::read).collect();
        pods.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(pods)
    }

    /// Sends GET to the admin server of a pod, through the API server.
    pub fn admin_route(&self, namespace: &str, pod: &str, route: &str) -> Result<String> {
        let path = format!("/api/v1/namespaces/{namespace}/pods/{pod}:9600/proxy{route}");
        self.admin().get_raw(&path)
    }

    /// The sum of a metric of a pod over its labels.
    pub fn metric(&self, namespace: &str, pod: &str, name: &str) -> Result<f64> {
        let text = self.admin_route(namespace, pod, "/metrics")?;
        metric_sum(&text, name).with_context(|| format!("{pod} has no metric {name}"))
    }

    /// The command `kubectl exec -i POD -- overlay-daemon ARGUMENTS`.
    pub fn exec(&self, namespace: &str, pod: &str, arguments: &[&str]) -> Command {
        let mut command = self.admin().command();
        command.args(["exec", "-i", "-n", namespace, pod, "--", "overlay-daemon"]).args(arguments);
        // Ends the test if the command hangs.
        let mut bounded = programs::command("timeout");
        bounded.args(["--kill-after=5s", "300s"]).arg(command.get_program()).args(command.get_args());
        bounded
    }

    /// Runs `overlay-daemon sub` in a pod.
    pub fn subscribe(&self, namespace: &str, pod: &str, arguments: &[&str]) -> Result<Subscriber> {
        let mut all = vec!["sub"];
        all.extend(arguments);
        Subscriber::start(self.exec(namespace, pod, &all))
    }

    /// Runs `overlay-daemon pub` in a pod. `message` is the file to publish.
    pub fn publish(&self, namespace: &str, pod: &str, topic: &str, message: &Path) -> Result<()> {
        let mut command = self.exec(namespace, pod, &["pub", topic, "--quiet"]);
        let output = command.stdin(std::fs::File::open(message)?).output()?;
        ensure!(output.status.success(), "pub in {pod}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    /// [`wait::until`]; a failure shows the state of the example's namespace.
    pub fn until(&self, what: &str, holds: impl Fn() -> Result<Poll<()>>) -> Result<()> {
        wait::until(what, holds).map_err(|error| anyhow!("{error:#}\n{}", self.state(APPS)))
    }

    /// Creates a pod. For up to 30 s after an installation, the injection policy doesn't know the CRD and refuses it.
    pub fn create_pod(&self, namespace: &str, pod: &Value) -> Result<()> {
        self.until("the pod to be admitted", || {
            let created = self.admin().apply(namespace, &pod.to_string());
            Ok(created.map_or_else(|error| Poll::Pending(error.to_string()), |_| Poll::Ready(())))
        })
    }

    /// Runs `overlay-operator` as a cluster administrator, with arguments separated by spaces.
    pub fn operator(&self, words: &str) -> Result<Output> {
        let mut command = self.cluster.in_network(&programs::built("overlay-operator")?);
        Ok(command.args(words.split_whitespace()).env("KUBECONFIG", self.admin().kubeconfig()).output()?)
    }

    /// Scales the operator, and waits until it has exactly so many pods, which are ready.
    pub fn scale_operator(&self, replicas: usize) -> Result<()> {
        self.kubectl(&format!("scale deployment overlay-operator -n {SYSTEM} --replicas={replicas}"))?;
        self.until("the operator to be scaled", || {
            let deployment = self.admin().must_get(SYSTEM, "deployment", "overlay-operator")?;
            let ready = deployment["status"]["readyReplicas"].as_u64().unwrap_or(0);
            let pods = self.admin().list(SYSTEM, "pod", "labelSelector=app.kubernetes.io/component=operator")?.len();
            let is_scaled = ready == replicas as u64 && pods == replicas;
            Ok(if is_scaled { Poll::Ready(()) } else { Poll::Pending(format!("{ready} are ready of {pods}")) })
        })
    }

    /// Absolute path of a file of the repository.
    pub fn file(path: &str) -> String {
        programs::repository().join(path).to_string_lossy().into_owned()
    }
}

/// The state of a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pod {
    /// Its name.
    pub name: String,
    /// Its UID.
    pub uid: String,
    /// The image of its daemon.
    pub image: String,
    /// Restarts of its daemon.
    pub restarts: i64,
    /// Whether its daemon is ready.
    pub ready: bool,
}

impl Pod {
    fn read(pod: &Value) -> Self {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let status = &pod["status"]["containerStatuses"][0];
        Self {
            name: text(&pod["metadata"]["name"]),
            uid: text(&pod["metadata"]["uid"]),
            image: text(&pod["spec"]["containers"][0]["image"]),
            restarts: status["restartCount"].as_i64().unwrap_or(0),
            ready: status["ready"] == true,
        }
    }
}
