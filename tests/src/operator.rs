//! The operator on a control plane without nodes. It runs as a process, with the arguments, environment and
//! service account of the Deployment in its chart.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use crate::control_plane::ControlPlane;
use crate::http;
use crate::kubectl::Kubectl;
use crate::ports::free_ports;
use crate::process::Process;
use crate::programs;
use crate::wait::{self, Poll};

/// Namespace of the release.
pub const NAMESPACE: &str = "overlay-system";
/// Name of the release.
pub const RELEASE: &str = "overlay";
/// Path of the committed CRD.
pub const CRD: &str = "crds/overlaynodes.overlay.rustyonions.io.yaml";

/// Role in `/readyz` of the operator that reconciles.
pub const LEADER: &str = "leader";
/// Role in `/readyz` of an operator that waits for the lease.
pub const STANDBY: &str = "standby";

/// An installed operator, running or stopped.
#[derive(Debug)]
pub struct Operator {
    program: PathBuf,
    folder: PathBuf,
    log: PathBuf,
    arguments: Vec<String>,
    environment: Vec<(String, String)>,
    address: SocketAddr,
    identity: Kubectl,
    /// The limit of open files, as `SOFT:HARD` for prlimit.
    open_files: Option<String>,
    process: Option<Process>,
}

impl Operator {
    /// Applies the CRD and the chart, and starts the operator with a token of its service account.
    pub fn install(plane: &ControlPlane) -> Result<Self> {
        let admin = plane.admin();
        let crds = programs::repository().join("crds");
        admin.run(&["apply", "-f", &crds.to_string_lossy()])?;
        // kubectl fails at once while the CRD has no status yet.
        wait::until("the CRD to be established", || {
            let established = ["wait", "--for=condition=Established", "--timeout=300s", "-f", &crds.to_string_lossy()];
            let outcome = admin.try_run(&established, None)?;
            Ok(if outcome.ok { Poll::Ready(()) } else { Poll::Pending(outcome.stderr) })
        })?;
        admin.run(&["create", "namespace", NAMESPACE])?;
        let [port] = free_ports()?;
        let port_value = format!("port={port}");
        let chart = helm_template(plane, &["--set", "crd.install=false", "--set", &port_value])?;
        admin.apply(NAMESPACE, &chart)?;

        let deployment = admin.must_get(NAMESPACE, "deployment", "overlay-operator")?;
        let pod = &deployment["spec"]["template"]["spec"];
        let container = &pod["containers"][0];
        let account = pod["serviceAccountName"].as_str().context("the Deployment names no service account")?;
        let token = admin.run(&["create", "token", "-n", NAMESPACE, account, "--duration=2h"])?;
        let mut operator = Self {
            program: programs::built("overlay-operator")?,
            folder: plane.folder().to_owned(),
            log: plane.folder().join("overlay-operator.log"),
            arguments: strings(&container["args"]),
            environment: environment(&container["env"])?,
            address: (Ipv4Addr::LOCALHOST, port).into(),
            identity: plane.with_token(account, token.trim())?,
            open_files: None,
            process: None,
        };
        operator.start()?;
        Ok(operator)
    }

    /// Another replica of the Deployment. It is not started yet.
    pub fn another(&self, pod: &str) -> Result<Self> {
        let [port] = free_ports()?;
        let mine = format!(":{}", self.address.port());
        let its = format!(":{port}");
        let admin = |argument: &String| match argument.strip_prefix("--admin-addr=") {
            Some(_) => argument.replace(&mine, &its),
            None => argument.clone(),
        };
        let named = |(name, value): &(String, String)| {
            (name.clone(), if name == "POD_NAME" { pod.to_owned() } else { value.clone() })
        };
        Ok(Self {
            program: self.program.clone(),
            folder: self.folder.clone(),
            log: self.folder.join(format!("{pod}.log")),
            arguments: self.arguments.iter().map(admin).collect(),
            environment: self.environment.iter().map(named).collect(),
            address: (Ipv4Addr::LOCALHOST, port).into(),
            identity: self.identity.clone(),
            open_files: None,
            process: None,
        })
    }

    /// Sets an option such as `--daemon-image` for the next start.
    pub fn set_option(&mut self, option: &str, value: &str) {
        self.arguments.retain(|argument| argument.split('=').next() != Some(option));
        self.arguments.push(format!("{option}={value}"));
    }

    /// Sets a variable of the environment, such as `KUBECONFIG`, for the next start.
    pub fn set_variable(&mut self, name: &str, value: &str) {
        self.environment.push((name.to_owned(), value.to_owned()));
    }

    /// Limits the open files from the next start on. Either number of `SOFT:HARD` may be left out.
    pub fn set_open_files(&mut self, limit: &str) {
        self.open_files = Some(limit.to_owned());
    }

    /// The running process.
    pub fn process(&self) -> Result<&Process> {
        self.process.as_ref().context("the operator is not running")
    }

    /// Starts the process and waits until it is the leader.
    pub fn start(&mut self) -> Result<()> {
        self.start_as(LEADER)
    }

    /// Starts the process and waits until `/readyz` reports `role`.
    pub fn start_as(&mut self, role: &str) -> Result<()> {
        self.spawn()?;
        let mut process = self.process.take().context("the operator is not running")?;
        let address = self.address;
        let role = format!("\"role\":\"{role}\"");
        wait::until("the operator to be ready", || {
            process.check()?;
            Ok(match http::get(address, "/readyz") {
                Ok(answer) if answer.status == 200 && answer.body.contains(&role) => Poll::Ready(()),
                Ok(answer) => Poll::Pending(answer.body),
                Err(error) => Poll::Pending(error.to_string()),
            })
        })
        .with_context(|| process.log_tail())?;
        self.process = Some(process);
        Ok(())
    }

    /// Starts the process, and waits for nothing.
    pub fn spawn(&mut self) -> Result<()> {
        let program = if self.open_files.is_some() { Path::new("prlimit") } else { &self.program };
        let prepare = |command: &mut Command| {
            if let Some(limit) = &self.open_files {
                command.arg(format!("--nofile={limit}")).arg(&self.program);
            }
            command.env("KUBECONFIG", self.identity.kubeconfig());
            // The operator looks up the Services of meshes, and this control plane has no DNS. With no attempts, glibc
            // fails at once, and sends no query to the machine's own name server.
            command.env("RES_OPTIONS", "attempts:0");
            command.args(&self.arguments).envs(self.environment.iter().map(|(name, value)| (name, value)));
        };
        self.process = Some(Process::start("overlay-operator", program, &self.log, prepare)?);
        Ok(())
    }

    /// Fails with the end of the log if the process has ended.
    pub fn check(&mut self) -> Result<()> {
        self.process.as_mut().context("the operator is not running")?.check()
    }

    /// Sends SIGTERM and waits until the process ends.
    pub fn stop(&mut self) -> Result<ExitStatus> {
        let mut process = self.process.take().context("the operator is not running")?;
        process.signal(rustix::process::Signal::TERM);
        process.wait()
    }

    /// Sends SIGKILL.
    pub fn kill(&mut self) -> Result<()> {
        self.process.take().context("the operator is not running")?.kill().map(drop)
    }

    /// Waits until the process ends by itself.
    pub fn ends(&mut self) -> Result<ExitStatus> {
        let mut process = self.process.take().context("the operator is not running")?;
        process.wait()
    }

    /// Whether `/readyz` reports `role`.
    pub fn is(&self, role: &str) -> bool {
        let answer = http::get(self.address, "/readyz");
        answer.is_ok_and(|a| a.status == 200 && a.body.contains(&format!("\"role\":\"{role}\"")))
    }

    /// kubectl with the service account of the operator.
    pub fn identity(&self) -> &Kubectl {
        &self.identity
    }

    /// The sum of a metric over its labels.
    pub fn metric(&self, name: &str) -> Result<f64> {
        let answer = http::get(self.address, "/metrics")?;
        http::metric_sum(&answer.body, name).with_context(|| format!("no metric {name} in:\n{}", answer.body))
    }

    /// Sends GET to the admin server.
    pub fn get(&self, path: &str) -> Result<http::Answer> {
        http::get(self.address, path)
    }

    /// The log since the first start.
    pub fn log(&self) -> String {
        self.process.as_ref().map(Process::log).unwrap_or_default()
    }
}

/// Runs `helm template` for the committed chart, and the version of this control plane.
pub fn helm_template(plane: &ControlPlane, arguments: &[&str]) -> Result<String> {
    let chart = programs::repository().join("charts/overlay-operator");
    let mut all = vec!["template", RELEASE];
    let chart = chart.to_string_lossy();
    let server: Value = serde_json::from_str(&plane.admin().get_raw("/version")?)?;
    all.extend([
        &*chart,
        "--namespace",
        NAMESPACE,
        "--kube-version",
        server["gitVersion"].as_str().context("no version")?,
    ]);
    all.extend(arguments);
    helm(plane, &all)
}

/// Runs helm without the configuration of the user.
pub fn helm(plane: &ControlPlane, arguments: &[&str]) -> Result<String> {
    let output = programs::command(plane.programs().program("helm"))
        .args(arguments)
        .env("HOME", plane.folder())
        .env("KUBECONFIG", plane.admin().kubeconfig())
        .output()
        .context("starting helm")?;
    if !output.status.success() {
        bail!("helm {}: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr));
    }
    Ok(String::from_utf8(output.stdout)?)
}

/// Creates the OverlayNode `node` as an upgrade from 0.12 finds it: its rollouts need not set `newTemplates`. The CRD lacks
/// that rule meanwhile.
pub fn store_as_0_12(admin: &Kubectl, namespace: &str, node: &Value) -> Result<()> {
    const CRD: &str = "crd/overlaynodes.overlay.rustyonions.io";
    const RULES: &str =
        "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/values/x-kubernetes-validations";
    let crd: Value = serde_json::from_str(&admin.run(&["get", CRD, "-o", "json"])?)?;
    let rules = crd.pointer(RULES).and_then(Value::as_array).context("spec.values has no rules")?;
    let set_rules = |rules: &[Value]| {
        let patch = json!([{ "op": "replace", "path": RULES, "value": rules }]);
        admin.run(&["patch", CRD, "--type=json", "-p", &patch.to_string()])
    };
    let create = |dry_run: &str| {
        admin.try_run(&["create", "--save-config", "-n", namespace, dry_run, "-f-"], Some(&node.to_string()))
    };

    let earlier: Vec<_> = rules.iter().filter(|rule| rule["optionalOldSelf"] != true).cloned().collect();
    set_rules(&earlier)?;
    wait::until("the OverlayNode to be stored", || {
        let outcome = create("--dry-run=none")?;
        Ok(if outcome.ok { Poll::Ready(()) } else { Poll::Pending(outcome.stderr) })
    })?;
    set_rules(rules)?;
    // The API server validates an object before it finds that the name is taken. The oldest one never checks a new object.
    wait::until_true("the rule to be in force again", || {
        Ok(earlier.len() == rules.len() || create("--dry-run=server")?.stderr.contains("newTemplates"))
    })
}

/// A list of strings.
fn strings(list: &Value) -> Vec<String> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// The environment of a container. Fields that the kubelet would fill in have fixed values.
fn environment(list: &Value) -> Result<Vec<(String, String)>> {
    let mut environment = Vec::new();
    for variable in list.as_array().into_iter().flatten() {
        let name = variable["name"].as_str().context("a variable without a name")?;
        let field = variable["valueFrom"]["fieldRef"]["fieldPath"].as_str();
        let value = match (variable["value"].as_str(), field) {
            (Some(value), _) => value,
            (None, Some("metadata.namespace")) => NAMESPACE,
            (None, Some("metadata.name")) => "overlay-operator-one",
            _ => bail!("the Deployment's variable {name} has an unsupported source"),
        };
        environment.push((name.to_owned(), value.to_owned()));
    }
    Ok(environment)
}
