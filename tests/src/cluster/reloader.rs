//! Workloads of `reloader.go` that mount the ConfigMap `app` themselves, as those of public charts do.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::applications::compile;
use super::world::World;
use crate::wait::{self, Poll};

const IMAGE: &str = "localhost/reloader:1";
/// The field of an entry in `files` that tells the program by a POST.
pub const NOTIFY: &str = "notify: {port: 8080, path: /reload}";

/// Loads the image of [`template`].
pub fn load_image(world: &World) -> Result<()> {
    world.cluster.load(IMAGE, &[compile(world, "reloader", "tests/src/cluster/reloader.go")?])
}

/// The pod template of the workload `name`.
pub fn template(name: &str) -> Value {
    let probe = json!({ "httpGet": { "port": 8080, "path": "/ready" }, "periodSeconds": 1, "timeoutSeconds": 5 });
    json!({
        "metadata": { "labels": { "app": name, "overlay.rustyonions.io/sidecar": "mesh" } },
        "spec": {
            "terminationGracePeriodSeconds": 1,
            "securityContext": { "runAsNonRoot": true, "runAsUser": 1_000, "seccompProfile": { "type": "RuntimeDefault" } },
            "volumes": [{ "name": "config", "configMap": { "name": "app" } }],
            "containers": [{
                "name": "app", "image": IMAGE, "readinessProbe": probe,
                "volumeMounts": [{ "name": "config", "mountPath": "/etc/app" }],
                "securityContext": { "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } },
            }],
        },
    })
}

/// A namespace with the ConfigMap `app` and the OverlayNode `mesh`.
#[derive(Clone, Copy)]
pub struct Shop<'a> {
    /// Its cluster.
    pub world: &'a World,
    /// Its name.
    pub namespace: &'a str,
}

impl Shop<'_> {
    /// Creates the namespace. The arguments are as for [`Self::apply_mesh`].
    pub fn open(self, source: &str, entry: &str) -> Result<Self> {
        self.world.restricted_namespace(self.namespace)?;
        self.configure("first")?;
        self.apply_mesh(source, entry)?;
        Ok(self)
    }

    /// Applies the mesh, with further fields for its entries in `configMaps` and in `files`.
    pub fn apply_mesh(self, source: &str, entry: &str) -> Result<()> {
        let spec = format!(
            "{{replicas: 2, drain: {{delay: 0s}}, values: {{configMaps: [{{name: app, key: conf, {source}}}]}},
            sidecar: {{applications: [{{serviceAccount: default, files: [{{key: conf, {entry}}}]}}]}}}}"
        );
        self.world.apply_node(self.namespace, "mesh", &spec)?;
        self.world.wait_ready(self.namespace, "mesh")
    }

    /// Deletes the namespace.
    pub fn close(self) -> Result<()> {
        self.world.kubectl(&format!("delete namespace {} --wait=false", self.namespace)).map(drop)
    }

    /// Runs kubectl in the namespace.
    pub fn kubectl(self, words: &str) -> Result<String> {
        self.world.kubectl(&format!("-n {} {words}", self.namespace))
    }

    /// Gives the ConfigMap this content.
    pub fn configure(self, content: &str) -> Result<()> {
        let manifest =
            format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: app}}, data: {{conf: {content}}}}}");
        self.world.admin().apply(self.namespace, &manifest).map(drop)
    }

    /// Applies a Deployment, and waits until its pods are ready.
    pub fn deploy(self, template: &Value, replicas: usize) -> Result<()> {
        let name = self.apply_deployment(template, replicas)?;
        let rolled_out = self.kubectl(&format!("rollout status deployment/{name} --timeout=300s"));
        rolled_out.map(drop).with_context(|| self.world.state(self.namespace))
    }

    /// Applies a Deployment, and returns its name.
    pub fn apply_deployment(self, template: &Value, replicas: usize) -> Result<String> {
        let name = template["metadata"]["labels"]["app"].as_str().context("no name")?;
        let spec =
            json!({ "replicas": replicas, "selector": { "matchLabels": { "app": name } }, "template": template });
        let deployment =
            json!({ "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": name }, "spec": spec });
        self.world.admin().apply(self.namespace, &deployment.to_string())?;
        Ok(name.to_owned())
    }

    /// Runs a Job to its end, and returns the content that it has read.
    pub fn run_job(self, name: &str) -> Result<String> {
        let mut pod = template(name);
        pod["spec"]["restartPolicy"] = "Never".into();
        pod["spec"]["containers"][0]["args"] = json!(["job"]);
        let job = json!({ "apiVersion": "batch/v1", "kind": "Job", "metadata": { "name": name }, "spec": { "template": pod } });
        self.world.admin().apply(self.namespace, &job.to_string())?;
        self.kubectl(&format!("wait job/{name} --for=condition=Complete --timeout=300s"))?;
        Ok(self.histories(name)?.concat())
    }

    /// The pods of a workload that are not being deleted.
    pub fn pods(self, workload: &str) -> Result<Vec<Value>> {
        let mut pods = self.world.admin().list(self.namespace, "pod", &format!("labelSelector=app={workload}"))?;
        pods.retain(|pod| pod["metadata"]["deletionTimestamp"].is_null());
        Ok(pods)
    }

    /// For each pod of a workload, the contents that its present run has loaded, such as `first second`. They are sorted.
    pub fn histories(self, workload: &str) -> Result<Vec<String>> {
        let mut histories = Vec::new();
        for pod in self.pods(workload)? {
            let name = pod["metadata"]["name"].as_str().context("no name")?;
            let log = self.world.admin().logs(self.namespace, name, "app").unwrap_or_else(|error| error.to_string());
            let mut contents: Vec<&str> = log.lines().collect();
            contents.dedup();
            histories.push(contents.join(" "));
        }
        histories.sort();
        Ok(histories)
    }

    /// Waits until [`Self::histories`] are these.
    pub fn expect_histories(self, workload: &str, expected: &[&str]) -> Result<()> {
        wait::until(&format!("the programs to load {expected:?}"), || {
            let histories = self.histories(workload)?;
            Ok(if histories == expected { Poll::Ready(()) } else { Poll::Pending(format!("{histories:?}")) })
        })
    }

    /// Runs `overlay-operator`, and checks its exit code and a part of its output.
    pub fn expect(self, words: &str, code: i32, part: &str) -> Result<()> {
        let output = self.world.operator(&format!("{words} -n {}", self.namespace))?;
        let printed = String::from_utf8([output.stdout, output.stderr].concat())?;
        let is_expected = output.status.code() == Some(code) && printed.contains(part);
        ensure!(is_expected, "{words}: {printed}\n{}", self.world.state(self.namespace));
        Ok(())
    }

    /// Waits until so many pods have applied the ConfigMap.
    pub fn expect_applied(self, pods: usize) -> Result<()> {
        self.expect(&format!("wait configmap/app --expect {pods}"), 0, "pods have applied conf")
    }

    /// Waits until the message of the condition `FilesApplied` contains `part`.
    pub fn expect_message(self, part: &str) -> Result<()> {
        self.world.wait_for_message(self.namespace, "mesh", "FilesApplied", part)
    }
}
