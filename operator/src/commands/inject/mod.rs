//! `overlay-operator inject`: adds sidecars to the manifests of applications, for clusters that don't add them to pods
//! themselves.

mod workload;
mod resources;
mod lookup;
mod pod;
mod files;
mod undo;
mod takeover;
mod conflicts;

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use overlay_service::stderr::print_line;
use overlay_service::stdout::write_text;
use serde_json::Value;

use self::lookup::{Lookup, LookupError};
use self::resources::{Injected, Load};
use self::takeover::Claim;
use self::workload::{Contents, Owner, Pod};
use crate::build::{labels, names};
use crate::k8s::cluster::ClusterArgs;
use crate::k8s::pod_json::{containers, list};
use crate::manifest;

/// Add sidecars to manifests of applications
///
/// Prints the manifests with the sidecar and the application's files in every pod and pod template that has the label
/// overlay.rustyonions.io/sidecar with the name of an OverlayNode. A sidecar that this command added before is
/// replaced if it is outdated, and removed if the label is gone. Warnings on standard error name what is probably a mistake. Use it where
/// the cluster does not add sidecars itself, which needs Kubernetes 1.36.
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
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// The manifests cannot be printed.
#[derive(Debug, thiserror::Error)]
enum InjectError {
    #[error("{0}")]
    Manifests(String),
    #[error(transparent)]
    Lookup(#[from] LookupError),
    #[error(
        "{title}: the label {} is {label:?}: write NAME or NAME.NAMESPACE of an OverlayNode, or remove it",
        labels::SIDECAR
    )]
    Label { title: String, label: String },
    #[error(
        "OverlayNode {mesh} is in these manifests, but does not exist in namespace {namespace} yet: apply it first"
    )]
    NotApplied { namespace: String, mesh: String },
    #[error("OverlayNode {mesh} does not list ServiceAccount {application}: add it to spec.sidecar.applications")]
    NotListed { mesh: String, application: String },
    #[error("{title}: {conflict}")]
    Files { title: String, conflict: String },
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
    let Contents { pods, meshes, warnings, .. } = Contents::of(&mut objects);
    warnings.iter().for_each(|warning| print_line(format_args!("warning: {warning}")));
    let requests: Vec<Request<'_>> = pods.into_iter().filter_map(prepare).collect();
    for Request { pod, label, .. } in &requests {
        let (mesh, namespace) = names::resolve(label, names::DEFAULT_NAMESPACE);
        if !is_name(mesh) || !is_name(namespace) {
            return Err(InjectError::Label { title: pod.owner.title.clone(), label: label.clone() });
        }
    }
    if !requests.is_empty() {
        let mut lookup = Lookup::connect(&args.cluster).await?;
        let namespace = args.namespace.clone().unwrap_or_else(|| lookup.default_namespace().to_owned());
        for request in requests {
            serve(request, &mut lookup, &namespace).await.map_err(|error| match error {
                InjectError::Lookup(LookupError::NoMesh { namespace, mesh }) if meshes.contains(&mesh) => {
                    InjectError::NotApplied { namespace, mesh }
                }
                other => other,
            })?;
        }
    }
    Ok(manifest::to_yaml(objects.iter().map(|object| &object.value)))
}

/// A pod that is to get a sidecar.
struct Request<'a> {
    pod: Pod<'a>,
    label: String,
    /// The container that was injected before, and is taken out now.
    earlier: Option<Value>,
    /// The same for the container that keeps its files.
    earlier_follower: Option<Value>,
    /// The hash of what was injected before.
    earlier_hash: Value,
}

/// Takes an earlier sidecar out of `pod`, which may have changed since. Returns a request if it is to get a new one.
fn prepare(pod: Pod<'_>) -> Option<Request<'_>> {
    let earlier_hash = pod.value["metadata"]["annotations"][labels::SIDECAR_STATUS].clone();
    if !earlier_hash.is_null() {
        undo::restore(pod.value);
    }
    let earlier = pod::take_sidecar(pod.value);
    let earlier_follower = if earlier.is_some() { files::take(pod.value) } else { None };
    let title = &pod.owner.title;
    match workload::mesh(pod.value).map(str::to_owned) {
        Some(_) if containers(pod.value).any(pod::is_sidecar) => {
            let name = names::SIDECAR_CONTAINER;
            warn(
                &pod.owner,
                &format!(
                    "its container {name} was not injected, and stays as it is: remove it to get the latest sidecar"
                ),
            );
            return None;
        }
        Some(label) if pod.value["spec"]["hostNetwork"] == true => {
            print_line(format_args!(
                "note: {title}: a pod for OverlayNode {label} gets no sidecar, because it uses hostNetwork"
            ));
            pod::annotate(pod.value, labels::NO_SIDECAR_ON_HOST_NETWORK);
        }
        Some(label) => return Some(Request { pod, label, earlier, earlier_follower, earlier_hash }),
        None if earlier.is_some() => {
            print_line(format_args!(
                "note: {title}: its sidecar is removed, because it has no label {}",
                labels::SIDECAR
            ));
        }
        None => {}
    }
    if earlier.is_some() {
        pod::remove_traces(pod.value);
    }
    None
}

/// Adds the sidecar that the cluster would add.
async fn serve(request: Request<'_>, lookup: &mut Lookup, default_namespace: &str) -> Result<(), InjectError> {
    let Request { pod: Pod { owner, value: pod }, label, earlier, earlier_follower, earlier_hash } = request;
    let namespace = owner.namespace.as_deref().unwrap_or(default_namespace);
    let (mesh, mesh_namespace) = names::resolve(&label, namespace);
    let account = pod::service_account(pod);
    let application = names::application(mesh_namespace, namespace, account);
    let offer = lookup.offer(mesh_namespace, mesh).await?;
    let Some(mut sidecar) = pod::sidecar_of(&offer.sidecar, &application, mesh_namespace == namespace) else {
        return Err(InjectError::NotListed { mesh: mesh.to_owned(), application });
    };
    let mut warnings = conflicts::conflicts(pod, &sidecar, earlier.is_some());
    if mesh_namespace == namespace {
        warnings.extend(conflicts::missed_application(pod, &owner.name, &sidecar));
    }

    let entry = offer.sidecar.applications.iter().find(|entry| entry.name == application);
    let mut files = entry.and_then(|entry| entry.files.clone());
    let before = pod.clone();
    let takeovers = files.as_ref().map(|files| files.takeovers.clone()).unwrap_or_default();
    let claims: Vec<_> = takeovers.iter().filter_map(|takeover| Claim::find(&before, takeover)).collect();
    if let Some(files) = &mut files {
        files.volume_mounts.retain(|mount| claims.iter().all(|claim| claim.volume() != mount.name));
    }
    if let Some(conflict) = files.as_ref().and_then(|files| files::refusal(pod, files)) {
        return Err(InjectError::Files { title: owner.title, conflict });
    }
    warnings.extend(files.as_ref().and_then(|files| files::missing_group(pod, files)));

    let is_chosen = offer.has_chosen_resources || files.as_ref().is_some_and(|files| files.has_chosen_resources);
    let load = match files.as_ref().and_then(|files| files.sidecar_resources.as_ref()) {
        None => Load::Any,
        Some(_) if claims.is_empty() => Load::SmallFilesFromMesh,
        Some(_) => Load::SmallFilesFromVolume,
    };
    let follower = files.as_mut().map(|files| &mut files.container);
    let containers = [&mut sidecar.container].into_iter().chain(follower);
    let injected = Injected {
        resources: containers.map(|container| container.resources.get_or_insert_default()).collect(),
        is_chosen,
        load,
    };
    resources::fit(injected, &pod["spec"], lookup.limit_ranges(namespace).await);
    let fitted = serde_json::to_value(&sidecar.container.resources)?;
    if earlier.as_ref().is_some_and(|earlier| earlier["resources"] != fitted) {
        warnings.push(format!("the sidecar's resources change to {fitted}: set spec.sidecar.resources to choose them"));
    }
    // Kubernetes adds the pull secrets of the ServiceAccount only to pods that have none.
    if !sidecar.image_pull_secrets.is_empty() && list(&pod["spec"]["imagePullSecrets"]).is_empty() {
        match lookup.pull_secrets(namespace, account).await {
            Some(inherited) => drop(sidecar.image_pull_secrets.splice(..0, inherited)),
            None => warnings.push(format!(
                "cannot read ServiceAccount {account}: if it has imagePullSecrets, add them to the pod, since the \
                 sidecar's take their place"
            )),
        }
    }
    pod::add(pod, &sidecar)?;
    if let Some(files) = &files {
        files::add(pod, files)?;
    }
    if earlier_hash == sidecar.hash {
        keep_edits(pod, earlier);
        keep_edits(pod, earlier_follower);
    }
    if let Some(files) = &files {
        takeover::apply(pod, files, &claims);
        warnings.extend(files::warnings(pod, files, &offer.rollouts));
    }
    warnings.iter().for_each(|warning| warn(&owner, warning));
    Ok(())
}

/// While an injected container is the latest, what somebody has edited in it stays, except for its resources.
fn keep_edits(pod: &mut Value, earlier: Option<Value>) {
    let Some(mut earlier) = earlier else { return };
    let mut containers = pod["spec"]["initContainers"].as_array_mut().into_iter().flatten();
    if let Some(container) = containers.find(|container| container["name"] == earlier["name"]) {
        earlier["resources"] = container["resources"].take();
        *container = earlier;
    }
}

fn warn(owner: &Owner, text: &str) {
    print_line(format_args!("warning: {}: {text}", owner.title));
}

/// Whether `text` can be the name of an OverlayNode or a namespace.
fn is_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}
