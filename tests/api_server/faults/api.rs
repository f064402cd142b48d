//! The API server over plain HTTP on loopback, by `kubectl proxy`. The proxy that injects faults speaks no TLS, and
//! the snapshots take so many requests that they need a connection that stays open.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Result, ensure};
use overlay_tests::control_plane::ControlPlane;
use overlay_tests::kubectl::Kubectl;
use overlay_tests::ports::free_ports;
use overlay_tests::process::Process;
use overlay_tests::{http, wait};
use serde_json::Value;
use ureq::Agent;
use ureq::http::Request;

pub(crate) struct Api {
    pub(crate) address: SocketAddr,
    agent: Agent,
    _kubectl: Process,
}

impl Api {
    /// Requests have the permissions of `user`.
    pub(crate) fn start(plane: &ControlPlane, user: &Kubectl) -> Result<Self> {
        let [port] = free_ports()?;
        let log = plane.folder().join(format!("proxy-{port}.log"));
        let mut kubectl = Process::start("kubectl proxy", &plane.programs().program("kubectl"), &log, |command| {
            command.args(["proxy", &format!("--port={port}"), "--kubeconfig"]).arg(user.kubeconfig());
        })?;
        let address = (Ipv4Addr::LOCALHOST, port).into();
        wait::until_true("kubectl proxy", || kubectl.check().map(|()| http::get(address, "/version").is_ok()))?;
        let config = Agent::config_builder().proxy(None).http_status_as_error(false);
        Ok(Self { address, agent: config.timeout_global(Some(wait::DEADLINE)).build().into(), _kubectl: kubectl })
    }

    /// Returns the object, or the `Status` of a failure. The body of PATCH is a JSON patch or a merge patch.
    pub(crate) fn try_send(&self, method: &str, path: &str, body: &Value) -> Result<Value> {
        let content_type = match method {
            "PATCH" if body.is_array() => "application/json-patch+json",
            "PATCH" => "application/merge-patch+json",
            _ => "application/json",
        };
        let request = Request::builder().method(method).uri(format!("http://{}{path}", self.address));
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let mut response = self.agent.run(request.header("content-type", content_type).body(body)?)?;
        Ok(serde_json::from_slice(&response.body_mut().read_to_vec()?)?)
    }

    pub(crate) fn send(&self, method: &str, path: &str, body: &Value) -> Result<Value> {
        let answer = self.try_send(method, path, body)?;
        ensure!(answer["status"] != "Failure", "{method} {path}: {}", answer["message"]);
        Ok(answer)
    }

    pub(crate) fn get(&self, path: &str) -> Result<Value> {
        self.send("GET", path, &Value::Null)
    }

    pub(crate) fn delete(&self, path: &str) -> Result<Value> {
        self.send("DELETE", path, &Value::Null)
    }
}
