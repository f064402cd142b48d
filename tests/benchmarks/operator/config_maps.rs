//! The operator's memory while many ConfigMaps wait in rollouts. Each mesh has its own namespace, and no pod runs.

use std::time::Duration;

use anyhow::Result;
use overlay_tests::control_plane::ControlPlane;
use overlay_tests::kubectl::Kubectl;
use overlay_tests::operator::Operator;
use overlay_tests::wait;
use serde_json::{Value, json};

/// On two slow cores, 200 meshes take longer than a test may.
const DEADLINE: Duration = Duration::from_secs(30 * 60);
const CASES: [Case; 2] = [
    Case { meshes: 4, config_maps: 32, bytes: 1_000_000, aim_mib: 128 },
    Case { meshes: 200, config_maps: 4, bytes: 1_000, aim_mib: 256 },
];

struct Case {
    meshes: usize,
    /// The ConfigMaps of each mesh. Each has its own application.
    config_maps: usize,
    bytes: usize,
    /// The chart limits the operator to 256 MiB.
    aim_mib: u64,
}

pub(super) fn rows() -> Result<()> {
    println!("\n| meshes | ConfigMaps of each | bytes of each | peak MiB | peak MiB after a restart | aim |");
    println!("| --- | --- | --- | --- | --- | --- |");
    CASES.iter().try_for_each(Case::print_row)
}

impl Case {
    fn print_row(&self) -> Result<()> {
        let plane = ControlPlane::start()?;
        let mut operator = Operator::install(&plane)?;
        let admin = plane.admin();
        let namespace = |name| json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": name } });
        send(admin, "create", self.namespaces().map(namespace))?;
        self.write_config_maps(admin, "create", "a")?;
        send(admin, "create", self.namespaces().map(|namespace| self.mesh(&namespace)))?;
        self.await_version(admin, "stable", "")?;
        self.write_config_maps(admin, "replace", "b")?;
        let candidate = self.await_version(admin, "candidate", "")?;
        let first_mib = operator.process()?.peak_kib()? / 1_024;

        // Another edit shows when the next operator has read everything.
        operator.stop()?;
        self.write_config_maps(admin, "replace", "c")?;
        operator.start()?;
        self.await_version(admin, "candidate", &candidate)?;
        let next_mib = operator.process()?.peak_kib()? / 1_024;

        let Self { meshes, config_maps, bytes, aim_mib } = self;
        println!("| {meshes} | {config_maps} | {bytes} | {first_mib} | {next_mib} | below {aim_mib} |");
        Ok(())
    }

    fn namespaces(&self) -> impl Iterator<Item = String> {
        (0..self.meshes).map(|index| format!("team-{index}"))
    }

    fn names(&self) -> impl Iterator<Item = String> {
        (0..self.config_maps).map(|index| format!("map-{index}"))
    }

    fn mesh(&self, namespace: &str) -> Value {
        let sources =
            self.names().map(|name| json!({ "name": name, "key": name, "rollout": { "newTemplates": "Stable" } }));
        let applications = self.names().map(|name| json!({ "serviceAccount": name, "files": [{ "key": name }] }));
        json!({
            "apiVersion": "overlay.rustyonions.io/v1alpha1", "kind": "OverlayNode",
            "metadata": { "namespace": namespace, "name": "mesh" },
            "spec": {
                "replicas": 0,
                "values": { "configMaps": Value::from_iter(sources) },
                "sidecar": { "applications": Value::from_iter(applications) },
            },
        })
    }

    fn write_config_maps(&self, admin: &Kubectl, verb: &str, letter: &str) -> Result<()> {
        let data = json!({ "file": letter.repeat(self.bytes) });
        let metadata = self
            .namespaces()
            .flat_map(|namespace| self.names().map(move |name| json!({ "namespace": namespace, "name": name })));
        let config_map =
            |metadata| json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data });
        send(admin, verb, metadata.map(config_map))
    }

    /// Waits until this field of every rollout's status names a version other than `previous`, and returns it.
    fn await_version(&self, admin: &Kubectl, field: &str, previous: &str) -> Result<String> {
        let path = format!("jsonpath={{.items[*].status.configMaps[*].rollout.{field}}}");
        wait::within(DEADLINE, field, || {
            let listed = admin.run(&["get", "overlaynodes", "--all-namespaces", "-o", &path])?;
            let new: Vec<_> = listed.split_whitespace().filter(|version| *version != previous).collect();
            Ok(if new.len() == self.meshes * self.config_maps {
                wait::Poll::Ready(new[0].to_owned())
            } else {
                wait::Poll::Pending(format!("{} ConfigMaps", new.len()))
            })
        })
    }
}

/// Runs `kubectl create` or `kubectl replace`.
fn send(kubectl: &Kubectl, verb: &str, objects: impl Iterator<Item = Value>) -> Result<()> {
    let text: String = objects.map(|object| format!("{object}\n")).collect();
    kubectl.run_with(&[verb, "--validate=false", "-f", "-"], Some(&text)).map(drop)
}
