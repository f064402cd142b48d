//! Injects the sidecar and the follower of files into one pod.
//!
//! [`Injection::prepare`] removes the previous injection, if there is one, and needs no cluster. [`Injection::apply`]
//! adds the containers that the OverlayNode offers now.
//!
//! Users may edit an injected container, for example to add a variable. Such an edit survives the next run unless the
//! OverlayNode offers another sidecar by then. A hash in an annotation of the pod shows whether it does.

use overlay_api::build::{labels, names};
use overlay_api::k8s::pod_json::{containers, list};
use overlay_api::resource::{ApplicationFiles, SidecarStatus, quantity_units};
use overlay_process::stderr::print_line;
use serde_json::Value;

use super::conflicts::{self, History};
use super::error::InjectError;
use super::lookup::{Lookup, Offer};
use super::pod_limits::DerivedLimits;
use super::resources::{self, Injected, Load};
use super::takeover::{self, TakeoverPlan};
use super::workload::{self, Mesh, Owner, Pod};
use super::{files, memory_share, pod, undo};

/// A pod that is about to get a sidecar.
pub(super) struct Injection<'a> {
    pub(super) pod: Pod<'a>,
    /// The OverlayNode in the pod's label, as `NAME` or `NAME.NAMESPACE`.
    pub(super) label: String,
    previous: PreviousInjection,
}

impl<'a> Injection<'a> {
    /// Removes the previous injection from `pod`. Returns None if the pod gets no new sidecar.
    pub(super) fn prepare(pod: Pod<'a>) -> Option<Self> {
        let previous = PreviousInjection::take_from(pod.value);
        let had_sidecar = previous.sidecar.is_some();
        let title = &pod.owner.title;
        match workload::mesh_label(pod.value).map(str::to_owned) {
            // An injected sidecar has just been removed, so the user has written this container.
            Some(_) if containers(pod.value).any(pod::is_sidecar) => {
                let name = names::SIDECAR_CONTAINER;
                let warning = format!(
                    "its container {name} was not injected, and stays as it is: remove it to get the latest sidecar"
                );
                warn(&pod.owner, &warning);
                return None;
            }
            // With hostNetwork, every process on the node could use the sidecar.
            Some(label) if pod.value["spec"]["hostNetwork"] == true => {
                print_line(format_args!(
                    "note: {title}: a pod for OverlayNode {label} gets no sidecar, because it uses hostNetwork"
                ));
                // This tells the operator and the command `check` why a labelled pod has no sidecar.
                pod::annotate(pod.value, labels::NO_SIDECAR_ON_HOST_NETWORK);
            }
            Some(label) => return Some(Self { pod, label, previous }),
            // The user has removed the label since the last run.
            None if had_sidecar => {
                print_line(format_args!(
                    "note: {title}: its sidecar is removed, because it has no label {}",
                    labels::SIDECAR
                ));
            }
            None => {}
        }
        // Only a pod that loses its sidecar needs this. A new sidecar replaces these variables and volumes itself.
        if had_sidecar {
            pod::remove_variables_and_volumes(pod.value);
        }
        None
    }

    /// Changes the pod as the admission policy would, and prints the warnings about the pod.
    ///
    /// `manifests` are the OverlayNodes in the input, which the user is about to apply together with the pod.
    pub(super) async fn apply(
        self,
        lookup: &mut Lookup,
        default_namespace: &str,
        manifests: &[Mesh],
    ) -> Result<(), InjectError> {
        let Self { pod: Pod { owner, value: pod }, label, previous } = self;

        // The label selects the mesh, and the ServiceAccount selects an application of that mesh.
        let namespace = owner.namespace.as_deref().unwrap_or(default_namespace);
        let (mesh, mesh_namespace) = names::resolve(&label, namespace);
        let is_in_mesh_namespace = mesh_namespace == namespace;
        let application = names::application(mesh_namespace, namespace, pod::service_account(pod));
        let offer = lookup.offer(mesh_namespace, mesh, &application).await?;
        let manifest =
            manifests.iter().find(|node| node.name == mesh && node.namespace(default_namespace) == mesh_namespace);
        if manifest.is_some_and(|manifest| offer.is_changed_by(manifest, &application)) {
            let warning = format!(
                "it gets an outdated sidecar, because these manifests change OverlayNode {mesh} for ServiceAccount \
                 {application}: apply them, then run inject and apply again"
            );
            // Print it at once, since it also explains the error for an application that is not listed yet.
            warn(&owner, &warning);
        }
        let mut sidecar = match offer.sidecar_of(&application) {
            Some(sidecar) => sidecar,
            // An unlisted ServiceAccount gets the shared credentials, which exist only in the mesh's namespace.
            None if is_in_mesh_namespace && offer.has_shared_credentials() => offer.sidecar.clone(),
            None => return Err(InjectError::NotListed { mesh: mesh.to_owned(), application }),
        };
        let mut files = offer.files_of(&application);

        // Conflicts and takeovers depend on the user's own fields, so find them before the pod changes.
        let mut warnings = conflicts::warnings(pod, &sidecar, previous.history());
        if is_in_mesh_namespace {
            warnings.extend(conflicts::missed_application(pod, &owner.name, &sidecar));
        }
        let unchanged_pod = pod.clone();
        let takeovers = files.as_ref().map(|files| files.takeovers.clone()).unwrap_or_default();
        let plans: Vec<_> =
            takeovers.iter().filter_map(|takeover| TakeoverPlan::new(&unchanged_pod, takeover)).collect();
        if let Some(files) = &mut files {
            // A takeover reuses the pod's mounts, and needs no new mount.
            files.volume_mounts.retain(|mount| plans.iter().all(|plan| plan.files_volume() != mount.name));
            if let Some(conflict) = files::refusal(pod, files) {
                return Err(InjectError::Files { title: owner.title, conflict });
            }
            warnings.extend(files::missing_group(pod, files));
        }

        // All pods of an application get the same offer, so adapt it to this pod.
        let ranges = lookup.limit_ranges(namespace).await.to_vec();
        let mut admitted = resources::with_defaults(&pod["spec"], &ranges);
        let follower_bytes = files.as_ref().and_then(follower_request).unwrap_or(0);
        let share = memory_share::share(&admitted, offer.memory_limit, follower_bytes);
        let mut pod_limits = DerivedLimits::of(&admitted);
        if !pod_limits.is_empty() && !lookup.derives_pod_limits().await? {
            pod_limits = DerivedLimits::default();
        }
        pod_limits.write(&mut admitted);
        let injected = injected_resources(&offer, &mut sidecar, files.as_mut(), &plans);
        resources::fit(injected, &admitted, &ranges);
        warnings.extend(previous.resource_warning(&sidecar)?);
        let pull_secret_warning = inherit_pull_secrets(&mut sidecar, pod, namespace, lookup).await;
        warnings.extend(pull_secret_warning);

        // Takeovers and the memory share come last, since they change the containers that `restore_edits` replaces.
        pod::add(pod, &sidecar)?;
        if let Some(files) = &files {
            files::add(pod, files)?;
        }
        // The offer is the same as in the last run, so the user's edits of the injected containers survive.
        if previous.hash == sidecar.hash {
            previous.restore_edits(pod);
        }
        if let Some(files) = &files {
            takeover::apply(pod, files, &plans)?;
            warnings.extend(files::warnings(pod, files, &offer.rollouts));
        }
        if let Some(bytes) = share {
            memory_share::set(pod, bytes);
        }
        pod_limits.cover_requests(&resources::with_defaults(&pod["spec"], &ranges));
        pod_limits.write(&mut pod["spec"]);
        pod_limits.record(pod);

        for warning in &warnings {
            warn(&owner, warning);
        }
        Ok(())
    }
}

/// The containers that an earlier run added to a pod, with any edits of the user.
struct PreviousInjection {
    sidecar: Option<Value>,
    follower: Option<Value>,
    /// The pod's annotation [`labels::SIDECAR_STATUS`]: the hash of the offer that the pod got, or why it got none.
    /// Null if there was no earlier run.
    hash: Value,
}

impl PreviousInjection {
    /// Removes the injected containers from `pod`, and restores the fields that takeovers have changed.
    fn take_from(pod: &mut Value) -> Self {
        let hash = pod["metadata"]["annotations"][labels::SIDECAR_STATUS].clone();
        if !hash.is_null() {
            undo::restore(pod);
        }
        // This also removes the annotation. Without the annotation, containers with our names are the user's, and stay.
        let sidecar = pod::take_sidecar(pod);
        let follower = if sidecar.is_some() { files::take_follower(pod) } else { None };
        Self { sidecar, follower, hash }
    }

    fn history(&self) -> History {
        if self.sidecar.is_some() { History::InjectedBefore } else { History::FirstInjection }
    }

    /// Returns a warning if `sidecar` has other resources than the previous sidecar, whose resources are never kept.
    fn resource_warning(&self, sidecar: &SidecarStatus) -> Result<Option<String>, serde_json::Error> {
        let fitted = serde_json::to_value(&sidecar.container.resources)?;
        if self.sidecar.as_ref().is_none_or(|previous| previous["resources"] == fitted) {
            return Ok(None);
        }
        Ok(Some(format!("the sidecar's resources change to {fitted}: set spec.sidecar.resources to choose them")))
    }

    /// Replaces the new containers with the previous ones. Only the new resources stay, since the pod may have changed.
    fn restore_edits(self, pod: &mut Value) {
        for mut previous in [self.sidecar, self.follower].into_iter().flatten() {
            let mut containers = pod["spec"]["initContainers"].as_array_mut().into_iter().flatten();
            if let Some(container) = containers.find(|container| container["name"] == previous["name"]) {
                previous["resources"] = container["resources"].take();
                *container = previous;
            }
        }
    }
}

/// The bytes of memory that the follower asks for.
fn follower_request(files: &ApplicationFiles) -> Option<u64> {
    quantity_units(&files.container.resources.as_ref()?.requests.as_ref()?.get("memory")?.0)
}

/// Collects the input of [`resources::fit`].
fn injected_resources<'a>(
    offer: &Offer,
    sidecar: &'a mut SidecarStatus,
    files: Option<&'a mut ApplicationFiles>,
    plans: &[TakeoverPlan<'_>],
) -> Injected<'a> {
    let mut injected = Injected {
        resources: vec![sidecar.container.resources.get_or_insert_default()],
        is_configured: offer.has_configured_resources,
        load: Load::Any,
    };
    if let Some(files) = files {
        // The offer has separate resources for a sidecar whose only client is the follower. Their presence selects
        // a `Load` with lower default limits.
        let serves_only_small_files = files.sidecar_resources.is_some();
        if serves_only_small_files {
            // With a takeover, the first files come from the ConfigMap's volume. Without one, they come from the mesh,
            // so the pod also waits for the sidecar to start.
            injected.load = if plans.is_empty() { Load::SmallFilesFromMesh } else { Load::SmallFilesFromVolume };
        }
        injected.is_configured |= files.has_chosen_resources;
        injected.resources.push(files.container.resources.get_or_insert_default());
    }
    injected
}

/// Adds the pull secrets of the pod's ServiceAccount to those of the sidecar. Returns a warning if they are unknown.
///
/// Kubernetes adds a ServiceAccount's pull secrets only to pods that have none, so the sidecar's would displace them.
async fn inherit_pull_secrets(
    sidecar: &mut SidecarStatus,
    pod: &Value,
    namespace: &str,
    lookup: &mut Lookup,
) -> Option<String> {
    // Nothing is displaced if the sidecar has no pull secrets, or if the pod already has its own.
    if sidecar.image_pull_secrets.is_empty() || !list(&pod["spec"]["imagePullSecrets"]).is_empty() {
        return None;
    }
    let account = pod::service_account(pod);
    let Some(inherited) = lookup.pull_secrets(namespace, account).await else {
        return Some(format!(
            "cannot read ServiceAccount {account}: if it has imagePullSecrets, add them to the pod, since the \
             sidecar's take their place"
        ));
    };
    sidecar.image_pull_secrets.splice(..0, inherited);
    None
}

fn warn(owner: &Owner, text: &str) {
    print_line(format_args!("warning: {}: {text}", owner.title));
}
