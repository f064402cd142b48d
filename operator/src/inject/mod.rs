//! `overlay-operator inject`: adds sidecars to the manifests of applications, for clusters that don't add them to pods
//! themselves.

mod pod;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use kube::{Api, Client};
use overlay_service::stderr::print_line;
use overlay_service::stdout::write_text;
use serde_json::Value;

use self::pod::Outcome;
use crate::api::{OverlayNode, SidecarStatus};
use crate::build::{labels, names};
use crate::{cluster, manifest};

/// How often a mesh that starts is asked for its sidecar, once a second.
const ATTEMPTS: u32 = 120;

/// Add sidecars to manifests of applications
///
/// Prints the manifests with the sidecar in every pod and pod template that has the label
/// overlay.rustyonions.io/sidecar with the name of an OverlayNode. Others stay as they are. A sidecar that this
/// command added before is replaced. Use it where the cluster does not do this itself, which needs Kubernetes 1.36.
///
/// The sidecar comes from the status of the OverlayNode, so your kubeconfig must allow you to get it. A new
/// OverlayNode has one when its first daemon is ready, which this command waits for.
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
}

/// The manifests cannot be printed.
#[derive(Debug, thiserror::Error)]
enum InjectError {
    #[error("{0}")]
    Manifests(String),
    #[error("cannot connect to a cluster: {0}")]
    Client(#[source] kube::Error),
    #[error("cannot read OverlayNode {mesh} in namespace {namespace}: {source}")]
    Request { namespace: String, mesh: String, source: kube::Error },
    #[error(
        "OverlayNode {mesh} does not exist in namespace {namespace}: correct the label {}, or use --namespace",
        labels::SIDECAR
    )]
    NoMesh { namespace: String, mesh: String },
    #[error(
        "OverlayNode {mesh} in namespace {namespace} has no status.sidecar: set spec.sidecar, and look at `kubectl get overlaynode` for why no daemon is ready"
    )]
    NoSidecar { namespace: String, mesh: String },
    #[error("OverlayNode {mesh} does not list ServiceAccount {application}: add it to spec.sidecar.applications")]
    NotListed { mesh: String, application: String },
    #[error("cannot write a manifest: {0}")]
    Json(#[from] serde_json::Error),
    #[error("cannot write to standard output: {0}")]
    Output(#[source] io::Error),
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

/// The manifests with sidecars, as YAML.
async fn inject(args: &Args) -> Result<String, InjectError> {
    let mut objects = manifest::load_objects(&args.inputs).map_err(|errors| {
        InjectError::Manifests(errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))
    })?;
    let mut pods = Vec::new();
    objects.iter_mut().for_each(|object| pod::pods(&mut object.value, None, &mut pods));
    pods.retain(|(_, pod)| pod::mesh(pod).is_some());
    if !pods.is_empty() {
        let client = cluster::client().await.map_err(InjectError::Client)?;
        let default = args.namespace.clone().unwrap_or_else(|| client.default_namespace().to_owned());
        inject_all(&client, &default, pods).await?;
    }
    Ok(manifest::to_yaml(objects.iter().map(|object| &object.value)))
}

async fn inject_all(
    client: &Client,
    default_namespace: &str,
    pods: Vec<(Option<String>, &mut Value)>,
) -> Result<(), InjectError> {
    let mut sidecars: BTreeMap<(String, String), SidecarStatus> = BTreeMap::new();
    for (namespace, pod) in pods {
        let namespace = namespace.unwrap_or_else(|| default_namespace.to_owned());
        let (mesh, mesh_namespace) = names::resolve(pod::mesh(pod).unwrap_or_default(), &namespace);
        let application = names::application(mesh_namespace, &namespace, pod::service_account(pod));
        let key = (mesh_namespace.to_owned(), mesh.to_owned());
        if !sidecars.contains_key(&key) {
            sidecars.insert(key.clone(), sidecar(client, &key.0, &key.1).await?);
        }
        let Some(sidecar) = sidecars.get(&key) else { continue };
        let Some(sidecar) = pod::sidecar_of(sidecar, &application, key.0 == namespace) else {
            return Err(InjectError::NotListed { mesh: key.1, application });
        };
        if pod::inject(pod, &sidecar)? == Outcome::HostNetwork {
            print_line(format_args!(
                "note: a pod for OverlayNode {} gets no sidecar, because it uses hostNetwork",
                key.1
            ));
        }
    }
    Ok(())
}

async fn sidecar(client: &Client, namespace: &str, mesh: &str) -> Result<SidecarStatus, InjectError> {
    let (namespace, mesh) = (namespace.to_owned(), mesh.to_owned());
    for attempt in 0..ATTEMPTS {
        match Api::<OverlayNode>::namespaced(client.clone(), &namespace).get_opt(&mesh).await {
            Err(source) => return Err(InjectError::Request { namespace, mesh, source }),
            Ok(None) => return Err(InjectError::NoMesh { namespace, mesh }),
            Ok(Some(node)) => match node.status.and_then(|status| status.sidecar) {
                Some(sidecar) => return Ok(sidecar),
                None if node.spec.sidecar.is_none() => break,
                None if attempt == 0 => print_line(format_args!("waiting for a ready daemon of OverlayNode {mesh}")),
                None => {}
            },
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Err(InjectError::NoSidecar { namespace, mesh })
}
