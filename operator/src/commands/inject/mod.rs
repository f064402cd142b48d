//! `overlay-operator inject`: adds sidecars to the manifests of applications.
//!
//! From Kubernetes 1.36 on, the chart's admission policy adds the sidecar when a pod is created. This command makes the
//! same changes to manifests, for clusters without that policy. Both copy the containers from the status of the
//! OverlayNode.
//!
//! The input may be the output of an earlier run. So each pod first loses the containers of the previous injection, and
//! then gets the current ones. In this folder, "pod" also means a pod template.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | `workload` | finds the pods in the manifests |
//! | `lookup` | reads OverlayNodes, LimitRanges and ServiceAccounts from the cluster |
//! | `injection` | takes one pod through the modules below |
//! | `conflicts` | warns of ports, variables and mounts that the sidecar also uses |
//! | `resources` | chooses the cpu and memory of the new containers |
//! | `pod_limits` | keeps the pod-level limits that Kubernetes would derive without them |
//! | `memory_share` | tells the sidecar its share of a pod-level limit |
//! | `pod`, `files` | add and remove the sidecar and the follower |
//! | `takeover`, `follower_settings` | point the pod's mounts of a ConfigMap at the follower's files |
//! | `undo` | records the changes to the pod's own fields, so that the next run can revert them |

mod workload;
mod lookup;
mod injection;
mod conflicts;
mod resources;
mod pod_limits;
mod memory_share;
mod pod;
mod files;
mod takeover;
mod follower_settings;
mod undo;
mod error;

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use overlay_api::build::names;
use overlay_api::k8s::cluster::ClusterArgs;
use overlay_api::manifest;
use overlay_process::stderr::print_line;
use overlay_process::stdout::write_text;

use self::error::InjectError;
use self::injection::Injection;
use self::lookup::{Lookup, LookupError};
use self::workload::Contents;

/// Add sidecars to manifests of applications
///
/// Prints the manifests with the sidecar and the application's files in every pod and pod template that has the label
/// overlay.rustyonions.io/sidecar with the name of an OverlayNode. A sidecar that this command added before is
/// replaced if it is outdated, and removed if the label is gone. Warnings on standard error name what is probably a mistake. Use it where
/// the cluster does not add sidecars itself, which needs Kubernetes 1.36.
///
/// The sidecar comes from the status of the OverlayNode, so your kubeconfig must allow you to get it. A new
/// OverlayNode has one when its first daemon is ready, which this command waits for. It also waits until the operator
/// has applied a change of the pod's entry in spec.sidecar.applications.
///
///   overlay-operator inject app.yaml | kubectl apply -f -
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// Manifests: files, directories, or - for standard input
    #[arg(value_name = "FILE|DIR|-", required = true)]
    inputs: Vec<PathBuf>,
    /// Namespace of manifests that do not set one [default: that of your kubeconfig]
    #[arg(long, short, value_name = "NAMESPACE")]
    namespace: Option<String>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Runs the command to its end. Prints errors to standard error.
pub async fn run(args: Args) -> ExitCode {
    let print = |text: String| write_text(&mut io::stdout(), &text).map_err(InjectError::Output);
    let Err(error) = inject(&args).await.and_then(print) else { return ExitCode::SUCCESS };
    for line in error.to_string().lines() {
        print_line(format_args!("error: {line}"));
    }
    ExitCode::FAILURE
}

/// Returns the manifests with sidecars, as YAML.
async fn inject(args: &Args) -> Result<String, InjectError> {
    let mut objects = manifest::load_objects(&args.inputs).map_err(|errors| {
        let lines: Vec<String> = errors.iter().map(ToString::to_string).collect();
        InjectError::Manifests(lines.join("\n"))
    })?;
    // `pods` borrows from `objects`, so the steps below edit the manifests in place.
    let Contents { pods, meshes, warnings, .. } = Contents::of(&mut objects);
    for warning in &warnings {
        print_line(format_args!("warning: {warning}"));
    }

    let mut injections = Vec::new();
    for pod in pods {
        injections.extend(Injection::prepare(pod));
    }

    // A label's name and namespace go into the path of a request to the API server, so check all labels before the
    // first request. `DEFAULT_NAMESPACE` is only a placeholder for this check: `apply` uses the pod's real namespace.
    for Injection { pod, label, .. } in &injections {
        let (mesh, namespace) = names::resolve(label, names::DEFAULT_NAMESPACE);
        if !is_name(mesh) || !is_name(namespace) {
            return Err(InjectError::Label { title: pod.owner.title.clone(), label: label.clone() });
        }
    }

    // Removing sidecars works without a cluster.
    if !injections.is_empty() {
        let mut lookup = Lookup::connect(&args.cluster).await?;
        let default_namespace = args.namespace.clone().unwrap_or_else(|| lookup.default_namespace().to_owned());
        let is_in_manifests = |name: &str| meshes.iter().any(|mesh| mesh.name == name);
        for injection in injections {
            match injection.apply(&mut lookup, &default_namespace, &meshes).await {
                Ok(()) => {}
                // The OverlayNode is in these manifests, but not in the cluster. The user has to apply it first.
                Err(InjectError::Lookup(LookupError::NoMesh { namespace, mesh })) if is_in_manifests(&mesh) => {
                    return Err(InjectError::NotApplied { namespace, mesh });
                }
                Err(error) => return Err(error),
            }
        }
    }
    manifest::to_yaml(objects.iter().map(|object| &object.value)).map_err(InjectError::Yaml)
}

/// Whether `text` can be the name of an OverlayNode or a namespace.
fn is_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}
