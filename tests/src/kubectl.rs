//! Runs kubectl, so that tests check what a user sees. Frequent reads and dry runs go directly to the API server.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;

use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::api_server::{ApiServer, collection_path};
use crate::http::Answer;
use crate::programs;
use crate::wait::{self, Poll};

/// kubectl with a kubeconfig.
#[derive(Clone, Debug)]
pub struct Kubectl {
    /// A process whose network namespace kubectl uses.
    network_of: Option<u32>,
    program: PathBuf,
    kubeconfig: PathBuf,
    cache: PathBuf,
}

/// Result of a command.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// Whether the exit code was 0.
    pub ok: bool,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

impl Kubectl {
    /// `cache` is the folder of kubectl's discovery cache.
    pub fn new(program: PathBuf, kubeconfig: PathBuf, cache: PathBuf) -> Self {
        Self { network_of: None, program, kubeconfig, cache }
    }

    /// Runs kubectl in the network namespace of another process.
    pub fn inside(pid: u32, program: PathBuf, kubeconfig: PathBuf, cache: PathBuf) -> Self {
        Self { network_of: Some(pid), program, kubeconfig, cache }
    }

    /// The command `kubectl`, with its kubeconfig.
    pub fn command(&self) -> Command {
        let mut command = match self.network_of {
            None => programs::command(&self.program),
            Some(pid) => {
                let mut command = programs::command("nsenter");
                command.args([&format!("--target={pid}"), "--net", "--"]).arg(&self.program);
                command
            }
        };
        command.arg("--kubeconfig").arg(&self.kubeconfig).arg("--cache-dir").arg(&self.cache);
        command
    }

    /// Path of the kubeconfig.
    pub fn kubeconfig(&self) -> &Path {
        &self.kubeconfig
    }

    /// Runs kubectl. A failure is an [`Outcome`] too.
    pub fn try_run(&self, arguments: &[&str], input: Option<&str>) -> Result<Outcome> {
        let mut child = self
            .command()
            .args(arguments)
            .stdin(if input.is_some() { Stdio::piped() } else { Stdio::null() })
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .with_context(|| format!("starting {}", self.program.display()))?;
        let stdin = child.stdin.take();
        let output = thread::scope(|scope| {
            // In parallel with reading the output: otherwise both sides could wait for a full pipe.
            if let (Some(mut stdin), Some(input)) = (stdin, input) {
                scope.spawn(move || {
                    let _ = stdin.write_all(input.as_bytes());
                });
            }
            child.wait_with_output()
        })?;
        Ok(Outcome {
            ok: output.status.success(),
            stdout: String::from_utf8(output.stdout)?,
            stderr: String::from_utf8(output.stderr)?,
        })
    }

    /// Runs kubectl. A failure is an error with its message.
    pub fn run(&self, arguments: &[&str]) -> Result<String> {
        self.run_with(arguments, None)
    }

    /// [`Self::run`] with standard input.
    pub fn run_with(&self, arguments: &[&str], input: Option<&str>) -> Result<String> {
        let outcome = self.try_run(arguments, input)?;
        if !outcome.ok {
            bail!("kubectl {}: {}", arguments.join(" "), outcome.stderr.trim());
        }
        Ok(outcome.stdout)
    }

    /// `kubectl apply -f -`.
    pub fn apply(&self, namespace: &str, manifest: &str) -> Result<String> {
        // kubectl 1.29 takes whatever begins with a brace for JSON.
        let is_flow = manifest.starts_with("{apiVersion");
        let manifest = if is_flow { &format!("---\n{manifest}") } else { manifest };
        self.run_with(&["apply", "-n", namespace, "-f", "-"], Some(manifest))
    }

    /// An object, or a list if `name` is empty. `None` if the object does not exist.
    pub fn get(&self, namespace: &str, kind: &str, name: &str) -> Result<Option<Value>> {
        if !name.is_empty()
            && let Some(collection) = collection_path(namespace, kind)
        {
            let answer = self.send("GET", &format!("{collection}/{name}"), "")?;
            // An unknown path gets 404 too, but without the name.
            if answer.status == 404 && answer.body.contains(name) {
                return Ok(None);
            }
            return Ok(Some(successful_body(answer)?.parse()?));
        }
        let mut arguments =
            vec!["get", "-n", namespace, kind, "-o", "json", "--ignore-not-found", "--show-managed-fields"];
        if !name.is_empty() {
            arguments.push(name);
        }
        let text = self.run(&arguments)?;
        if text.trim().is_empty() { Ok(None) } else { Ok(Some(serde_json::from_str(&text)?)) }
    }

    /// The objects of a kind such as `pod` that match a query such as `labelSelector=app=web`.
    pub fn list(&self, namespace: &str, kind: &str, query: &str) -> Result<Vec<Value>> {
        let collection = collection_path(namespace, kind).with_context(|| format!("the path of {kind} is unknown"))?;
        let mut list: Value = self.get_raw(&format!("{collection}?{query}"))?.parse()?;
        Ok(serde_json::from_value(list["items"].take())?)
    }

    /// As `kubectl get --raw`.
    pub fn get_raw(&self, path: &str) -> Result<String> {
        successful_body(self.send("GET", path, "")?)
    }

    /// As `kubectl logs`, without an unfinished last line. The kubelet can read a line while the runtime writes it.
    pub fn logs(&self, namespace: &str, pod: &str, container: &str) -> Result<String> {
        let mut log = self.get_raw(&format!("/api/v1/namespaces/{namespace}/pods/{pod}/log?container={container}"))?;
        log.truncate(log.rfind('\n').map_or(0, |newline| newline + 1));
        Ok(log)
    }

    /// As `kubectl create --dry-run=server`: returns the pod as the API server would store it.
    pub fn admit_pod(&self, namespace: &str, pod: &Value) -> Result<Value> {
        let path = format!("/api/v1/namespaces/{namespace}/pods?dryRun=All&fieldValidation=Strict");
        let answer = self.send("POST", &path, &pod.to_string())?;
        let mut admitted: Value = successful_body(answer)?.parse()?;
        admitted["metadata"].as_object_mut().context("a pod without metadata")?.remove("managedFields");
        Ok(admitted)
    }

    fn send(&self, method: &str, path: &str, body: &str) -> Result<Answer> {
        ApiServer::new(&self.kubeconfig, self.network_of)?.send(method, path, body)
    }

    /// Waits for an event about an object, and returns its message.
    ///
    /// # Errors
    /// There is none.
    pub fn event(&self, namespace: &str, kind: &str, name: &str, reason: &str) -> Result<String> {
        let about = format!("involvedObject.kind={kind},involvedObject.name={name},reason={reason}");
        let query = format!("fieldSelector={about}");
        wait::until(&format!("an event {reason} about {kind} {namespace}/{name}"), || {
            let events = self.list(namespace, "event", &query)?;
            let messages: Vec<&str> = events.iter().filter_map(|event| event["message"].as_str()).collect();
            let message = messages.join(" ");
            Ok(if message.is_empty() { Poll::Pending(message) } else { Poll::Ready(message) })
        })
    }

    /// [`Self::get`] for an object that must exist.
    pub fn must_get(&self, namespace: &str, kind: &str, name: &str) -> Result<Value> {
        self.get(namespace, kind, name)?.with_context(|| format!("there is no {kind} {namespace}/{name}"))
    }
}

/// Turns a failure into an error with the API server's message.
fn successful_body(answer: Answer) -> Result<String> {
    if (200..300).contains(&answer.status) {
        return Ok(answer.body);
    }
    let failure: Value = answer.body.parse().unwrap_or_default();
    bail!("status {}: {}", answer.status, failure["message"].as_str().unwrap_or(&answer.body))
}
