//! An operator for two chosen namespaces: one whose reads fail, and a bystander.

use std::path::Path;

use anyhow::Result;
use overlay_tests::api_server::path;
use overlay_tests::{operator, programs};
use serde_json::{Value, json};

use super::outage::Outage;
use super::proxy::State;
use super::snapshot::RESOURCES;
use super::world::{NAMESPACE, World};

pub(crate) const BYSTANDER: &str = "bystander";

pub(crate) struct Tenants<'a> {
    pub(crate) world: &'a World,
}

impl Tenants<'_> {
    /// Runs `case` without meshes or keys, and then puts the operator for all namespaces back.
    pub(crate) fn run(world: &World, case: impl FnOnce(&Tenants<'_>) -> Result<()>) -> Result<()> {
        world.api.try_send("POST", "/api/v1/namespaces", &json!({ "metadata": { "name": BYSTANDER } }))?;
        let mut chosen = world.operator.borrow().another("tenants")?;
        chosen.set_option("--watch-namespaces", &format!("{NAMESPACE},{BYSTANDER}"));
        // No new CA signs within a case, so no daemon has a reason to restart.
        chosen.set_option("--trust-propagation", "1h");
        chosen.spawn()?;
        let mut original = world.operator.replace(chosen);
        original.kill()?;
        let result = world.reset(State::default()).and_then(|()| case(&Tenants { world }));

        original.spawn()?;
        world.operator.replace(original).kill()?;
        for resource in RESOURCES.into_iter().chain(["nodes"]) {
            world.api.delete(&path(BYSTANDER, resource))?;
        }
        world.reset(State::default())?;
        result
    }

    pub(crate) fn create_mesh(&self, namespace: &str, spec: &Value) -> Result<()> {
        let node = json!({
            "apiVersion": "overlay.rustyonions.io/v1alpha1", "kind": "OverlayNode", "metadata": { "name": "mesh" }, "spec": spec,
        });
        self.world.api.send("POST", &path(namespace, "overlaynodes"), &node).map(drop)
    }

    /// Registers a Node whose kubelet would request pod certificates.
    pub(crate) fn create_kubernetes_node(&self) -> Result<Value> {
        let node = json!({ "metadata": { "name": "node" }, "status": { "nodeInfo": { "kubeletVersion": "v1.37.0" } } });
        self.world.api.send("POST", "/api/v1/nodes", &node)
    }

    pub(crate) fn status(&self, namespace: &str) -> Result<Value> {
        Ok(self.world.api.get(&mesh(namespace))?["status"].take())
    }

    pub(crate) fn until_status(&self, namespace: &str, what: &str, holds: impl Fn(&Value) -> bool) -> Result<()> {
        self.world.until(what, || {
            let status = self.status(namespace)?;
            Ok((!holds(&status)).then(|| format!("{} {}", status["conditions"], status["trust"])))
        })
    }

    pub(crate) fn until_ready(&self, namespace: &str) -> Result<()> {
        self.until_status(namespace, "a ready mesh", |status| condition(status, "Ready")["status"] == "True")
    }

    pub(crate) fn set_outage(&self, outage: Option<Outage>) {
        self.world.proxy.state.send_modify(|state| state.outage = outage);
    }

    /// Runs `overlay-operator` as an administrator, past the proxy.
    pub(crate) fn command(&self, arguments: &str) -> Result<String> {
        command(self.world.plane.admin().kubeconfig(), arguments)
    }
}

/// Runs `overlay-operator`, and returns all that it prints.
pub(crate) fn command(kubeconfig: &Path, arguments: &str) -> Result<String> {
    let mut command = programs::operator()?;
    let output = command.args(arguments.split(' ')).env("KUBECONFIG", kubeconfig).output()?;
    Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
}

/// The path of the OverlayNode `mesh`.
pub(crate) fn mesh(namespace: &str) -> String {
    format!("{}/mesh", path(namespace, "overlaynodes"))
}

/// The path of one of the operator's own Secrets.
pub(crate) fn key_secret(name: &str) -> String {
    format!("{}/{name}", path(operator::NAMESPACE, "secrets"))
}

/// Null if there is none.
pub(crate) fn condition<'a>(status: &'a Value, kind: &str) -> &'a Value {
    let mut conditions = status["conditions"].as_array().into_iter().flatten();
    conditions.find(|condition| condition["type"] == kind).unwrap_or(&Value::Null)
}
