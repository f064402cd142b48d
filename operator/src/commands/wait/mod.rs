//! `overlay-operator wait`: waits until all pods have applied a ConfigMap, for pipelines.
//!
//! The command polls the ConfigMap, the status of OverlayNodes and the operator's Lease, so it needs no connection to
//! the mesh. `verdict` compares the status with the ConfigMap, and `leader` decides by the Lease whether that status
//! can be trusted. `pods` checks that it counts all running pods. With `--file`, the command waits
//! for [`crate::commands::local`] instead.

mod verdict;
mod leader;
mod pods;

use std::collections::BTreeMap;
use std::io;
use std::process::ExitCode;
use std::time::Duration;

use hyper::body::Bytes;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::jiff::Timestamp;
use kube::api::ListParams;
use kube::core::DeserializeGuard;
use kube::{Api, ResourceExt};
use overlay_api::k8s::client_error::{ConnectError, describe};
use overlay_api::k8s::cluster::ClusterArgs;
use overlay_api::k8s::config_map;
use overlay_api::k8s::namespace;
use overlay_api::k8s::read;
use overlay_api::resource::{OverlayNode, mistyped};
use overlay_process::stderr::print_line;
use overlay_process::stdout::write_text;
use overlay_process::terminal::escape;
use tokio::time::{Instant, sleep, timeout};

use self::leader::Leader;
use self::pods::RunningPods;
use self::verdict::{Goal, Verdict};

/// The pause between two polls, before and after [`FAST_POLL_TIME`].
const SHORT_PAUSE: Duration = Duration::from_millis(200);
const LONG_PAUSE: Duration = Duration::from_secs(1);
/// Most changes are applied within this time. Afterwards the command says what it waits for.
const FAST_POLL_TIME: Duration = Duration::from_secs(3);
/// A refusal fails the command only if it lasts this long. If a release changes a ConfigMap and a Deployment together,
/// the old pods may refuse the ConfigMap before the Deployment begins to replace them.
const REFUSAL_GRACE: Duration = Duration::from_secs(5);

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(300);

const EXAMPLES: &str = "\
Example:
  kubectl apply -f prometheus-configmap.yaml
  overlay-operator wait configmap/prometheus

Exit code: 0 all pods have applied the ConfigMap; 1 a pod has refused it, it was rolled back, it has changed \
meanwhile, it lacks a key that pods need as a file, an invalid item in an application's files affects it, the command \
has timed out, or there is another error, such as a ConfigMap that does not exist; 2 wrong usage.";

/// Wait until all pods have applied a ConfigMap as it is now
///
/// An OverlayNode must name the ConfigMap in spec.values.configMaps, which copies it to keys in the mesh. The command
/// waits for the running pods of each application that lists one of these keys in its files. If there is no such
/// application, the command waits only until the mesh has the ConfigMap. A pod that has been crashing or unready since
/// the change does not count as having applied it. If the ConfigMap has a rollout, which tests a change on canary pods
/// first, the command shows the steps, and waits until the new version has passed them and all pods have applied it.
///
/// Your kubeconfig must allow you to get the ConfigMap, and to list the OverlayNodes of its namespace. If it also allows
/// you to get the operator's Lease, the command succeeds only while an operator runs. If it allows you to list pods,
/// the command also waits for those that have only just started.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The ConfigMap, such as configmap/prometheus
    #[arg(value_name = "configmap/NAME", value_parser = config_map_name)]
    config_map: String,
    /// The ConfigMap's namespace [default: that of your kubeconfig]
    #[arg(long, short, value_name = "NAMESPACE", value_parser = namespace::parse)]
    namespace: Option<String>,
    /// Wait until at least this number of running pods have applied each key that pods get from the ConfigMap as files.
    /// Use 0 if an application may be scaled to zero
    #[arg(long, value_name = "N", default_value_t = 1)]
    expect: u32,
    /// Wait for `overlay-operator local` instead of a cluster. Repeat it for each file or directory of that run
    #[arg(long, short, value_name = "FILE|DIR", conflicts_with_all = ["expect", "kubeconfig", "context"])]
    file: Vec<std::path::PathBuf>,
    /// When to give up, such as 60s or 1m30s [default: 5m, or for a rollout 7m plus its steps]
    #[arg(long, value_name = "DURATION", value_parser = overlay_process::duration::parse_any)]
    timeout: Option<Duration>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

fn config_map_name(text: &str) -> Result<String, &'static str> {
    let (kind, name) = text.split_once('/').unwrap_or_default();
    let is_config_map = ["configmap", "configmaps", "cm"].iter().any(|known| kind.eq_ignore_ascii_case(known));
    let is_name = !name.is_empty() && name.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '-' | '.'));
    if !is_config_map {
        return Err("must be configmap/NAME, such as configmap/prometheus");
    }
    is_name.then(|| name.to_owned()).ok_or("the name of a ConfigMap has only lowercase letters, digits, '-' and '.'")
}

/// Why the command fails.
#[derive(Debug, thiserror::Error)]
enum WaitError {
    #[error(
        "cannot connect to a cluster: {0}\nSee whether kubectl works with the same kubeconfig. With \
         `overlay-operator local`, name its manifests with --file"
    )]
    Client(#[source] ConnectError),
    #[error("cannot read ConfigMap {name} and the OverlayNodes in namespace {namespace}: {reason}")]
    Request { namespace: String, name: String, reason: String },
    #[error("ConfigMap {name} does not exist in namespace {namespace}: apply it first, or use --namespace")]
    Missing { namespace: String, name: String },
    #[error("no OverlayNode in namespace {namespace} has ConfigMap {name}: add it to spec.values.configMaps")]
    Unused { namespace: String, name: String },
    #[error(
        "cannot read OverlayNode {name}, which may have the ConfigMap: mend it, or run this command in the version of the \
         cluster's operator\n{reason}"
    )]
    Unreadable { name: String, reason: String },
    #[error("somebody has changed ConfigMap {0} meanwhile: run the command again to wait for the new content")]
    Changed(String),
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Local(String),
    #[error("gave up after {0:?}: {1}")]
    TimedOut(Duration, String),
    #[error("cannot write to standard output: {0}")]
    Output(#[source] io::Error),
}

/// Runs the command to its end. Prints errors to standard error.
pub async fn run(args: Args) -> ExitCode {
    let print =
        |text: String| write_text(&mut io::stdout(), &format!("{}\n", escape(&text))).map_err(WaitError::Output);
    let Err(error) = wait(&args).await.and_then(print) else { return ExitCode::SUCCESS };
    for line in error.to_string().lines() {
        print_line(format_args!("error: {line}"));
    }
    ExitCode::FAILURE
}

async fn wait(args: &Args) -> Result<String, WaitError> {
    if !args.file.is_empty() {
        let Args { file, config_map, namespace, timeout, .. } = args;
        let wait = crate::commands::local::Wait {
            manifests: file,
            config_map,
            namespace: namespace.as_deref(),
            timeout: timeout.unwrap_or(DEFAULT_TIMEOUT),
        };
        return wait.run().await.map_err(WaitError::Local);
    }
    let start = Instant::now();
    let limit = args.timeout.unwrap_or(DEFAULT_TIMEOUT);
    let Ok(client) = timeout(limit, args.cluster.client()).await else {
        return Err(WaitError::TimedOut(limit, "the kubeconfig's credential plugin has not finished".to_owned()));
    };
    let client = client.map_err(WaitError::Client)?;
    let namespace = args.namespace.clone().unwrap_or_else(|| client.default_namespace().to_owned());
    let reason = "the API server has not answered".to_owned();
    let mut waiter = Waiter {
        args,
        client,
        namespace,
        initial_files: None,
        leader: Some(Leader::default()),
        reason,
        running_pods: RunningPods::default(),
        warnings: Vec::new(),
        notes: Vec::new(),
        rollout_time: Duration::ZERO,
    };
    let decided = waiter.until_decided(start).await;
    for warning in &waiter.warnings {
        print_line(format_args!("warning: {warning}"));
    }
    let summary = decided?;
    for note in &waiter.notes {
        print_line(format_args!("note: {note}"));
    }
    Ok(summary)
}

/// The state that is kept from one poll to the next.
struct Waiter<'a> {
    args: &'a Args,
    client: kube::Client,
    namespace: String,
    /// The files that the ConfigMap had at the first poll.
    initial_files: Option<BTreeMap<String, Bytes>>,
    /// None if the user may not read the Lease.
    leader: Option<Leader>,
    /// What the command is waiting for.
    reason: String,
    running_pods: RunningPods,
    warnings: Vec<String>,
    /// These are printed only after a success.
    notes: Vec<String>,
    /// The time that rollouts add to the default timeout.
    rollout_time: Duration,
}

impl Waiter<'_> {
    /// Polls until the wait succeeds, fails or times out. Returns a summary for standard output.
    async fn until_decided(&mut self, start: Instant) -> Result<String, WaitError> {
        let mut last_printed = String::new();
        let mut refused_since: Option<Instant> = None;
        loop {
            // The default timeout grows when a poll finds a rollout.
            let limit = self.args.timeout.unwrap_or(DEFAULT_TIMEOUT + self.rollout_time);
            let Ok(verdict) = timeout(limit.saturating_sub(start.elapsed()), self.poll()).await else {
                return Err(WaitError::TimedOut(limit, self.reason.clone()));
            };
            let is_rollout_step = matches!(verdict, Ok(Verdict::Observing(..)));
            let is_refused = matches!(verdict, Ok(Verdict::Refused(_)));
            if !is_refused {
                refused_since = None;
            } else if refused_since.is_none() {
                refused_since = Some(Instant::now());
            }
            let is_refusal_final = refused_since.is_some_and(|since| since.elapsed() >= REFUSAL_GRACE);
            self.reason = match verdict {
                Ok(Verdict::Applied(summary)) => return Ok(summary),
                Ok(Verdict::Refused(summary)) if is_refusal_final => return Err(WaitError::Refused(summary)),
                Ok(Verdict::Refused(reason) | Verdict::Observing(reason) | Verdict::Pending(reason)) => reason,
                // The API server has answered before, so this error may be temporary.
                Err(error @ WaitError::Request { .. }) if self.initial_files.is_some() => error.to_string(),
                Err(error) => return Err(error),
            };

            // Print each new reason once. A quick change prints nothing, and nor does a refusal that may still end.
            let is_early = start.elapsed() < FAST_POLL_TIME;
            if (is_rollout_step || !is_early) && !is_refused && last_printed != self.reason {
                let preface = if is_rollout_step { "" } else { "waiting: " };
                print_line(format_args!("{preface}{}", self.reason));
                last_printed.clone_from(&self.reason);
            }
            let pause = if is_early { SHORT_PAUSE } else { LONG_PAUSE };
            sleep(pause.min(limit.saturating_sub(start.elapsed()))).await;
        }
    }

    /// Reads the ConfigMap and the OverlayNodes once, and returns the verdict.
    async fn poll(&mut self) -> Result<Verdict, WaitError> {
        let namespace = self.namespace.clone();
        let name = self.args.config_map.clone();
        let config_maps = Api::<ConfigMap>::namespaced(self.client.clone(), &namespace);
        let nodes = Api::<DeserializeGuard<OverlayNode>>::namespaced(self.client.clone(), &namespace);
        let all = ListParams::default();
        let (found, nodes) = match tokio::try_join!(read::get(&config_maps, &name), nodes.list(&all)) {
            Ok((Some(found), nodes)) => (found, nodes),
            Ok((None, _)) => return Err(WaitError::Missing { namespace, name }),
            Err(error) => return Err(WaitError::Request { namespace, name, reason: describe(&error) }),
        };
        let resource_version = found.resource_version().unwrap_or_default();
        self.warnings = mistyped(found.annotations()).collect();
        let files = config_map::files(found);
        // An edit of the metadata changes the `resourceVersion` too, but only an edit of the files ends the wait.
        let initial_files = self.initial_files.get_or_insert_with(|| files.clone());
        if *initial_files != files {
            return Err(WaitError::Changed(name));
        }
        let nodes = nodes.items.into_iter().map(require_readable).collect::<Result<Vec<_>, _>>()?;
        let entries: Vec<&str> = files.keys().map(String::as_str).collect();
        let goal = Goal { name: &name, resource_version: &resource_version, entries: &entries, pods: self.args.expect };
        self.rollout_time = self.rollout_time.max(goal.rollout_time(&nodes));
        self.warnings.extend(goal.warnings(&nodes));
        self.notes = goal.notes(&nodes);
        let verdict = goal.judge(&nodes).ok_or_else(|| WaitError::Unused { namespace, name: name.clone() })?;
        let mut doubt = self.doubt_about_operator(&nodes).await;
        if doubt.is_none() && matches!(verdict, Verdict::Applied(_)) {
            doubt = self.doubt_about_counts(&goal, &nodes).await;
        }
        Ok(match doubt {
            Some(doubt) => verdict.in_doubt(&doubt),
            None => verdict,
        })
    }

    /// Returns why the status may leave out running pods.
    async fn doubt_about_counts(&mut self, goal: &Goal<'_>, nodes: &[OverlayNode]) -> Option<String> {
        for node in nodes {
            for file in goal.files_in(node) {
                if let Some(doubt) = self.running_pods.doubt(&self.client, node, file).await {
                    return Some(doubt);
                }
            }
        }
        None
    }

    /// Returns why the status may be stale. One operator manages all meshes of a namespace, so any mesh can name its
    /// Lease.
    async fn doubt_about_operator(&mut self, nodes: &[OverlayNode]) -> Option<String> {
        let leader = self.leader.as_mut()?;
        let lease = nodes.iter().find_map(|node| node.status.as_ref()?.operator_lease.as_ref())?;
        let (namespace, name) = lease.split_once('/')?;
        match read::get(&Api::<Lease>::namespaced(self.client.clone(), namespace), name).await {
            Ok(found) => {
                let spec = found.and_then(|lease| lease.spec).unwrap_or_default();
                leader.doubt(&spec, Timestamp::now()).map(str::to_owned)
            }
            Err(kube::Error::Api(status)) if status.is_forbidden() => {
                self.leader = None;
                None
            }
            Err(error) => Some(format!("cannot read the operator's Lease {lease}: {error}")),
        }
    }
}

/// Fails for an OverlayNode that cannot be parsed. If it were skipped, the command would succeed without its pods.
fn require_readable(DeserializeGuard(node): DeserializeGuard<OverlayNode>) -> Result<OverlayNode, WaitError> {
    node.map_err(|invalid| {
        let name = invalid.metadata.name.unwrap_or_default();
        WaitError::Unreadable { name, reason: invalid.error }
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_mesh_that_cannot_be_read_is_named() {
        let read = |replicas: Value| {
            let node = json!({ "metadata": { "name": "mesh" }, "spec": { "replicas": replicas } });
            require_readable(serde_json::from_value(node).unwrap())
        };
        read(json!(3)).unwrap();
        assert!(read(json!("three")).unwrap_err().to_string().starts_with("cannot read OverlayNode mesh,"));
    }
}
