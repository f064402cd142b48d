//! Finds the *hanging* pods: those in which the kubelet is stopping a container that has failed its liveness probe.
//!
//! A pod's status shows the failure only after `preStop` and the grace period. With a grace period of five minutes, for
//! example, a deadlocked canary could look healthy until more pods get its version. The event `Killing` comes at once,
//! so the operator reads those events before a rollout goes on to more pods.
//!
//! A hanging pod does not count as healthy, and a hanging canary counts as evidence against the new version.

use k8s_openapi::api::core::v1::Event;
use k8s_openapi::jiff::Timestamp;
use kube::Api;
use kube::api::ListParams;
use overlay_api::k8s::paging::Pages;

use crate::files::observed::Pods;
use crate::files::observed::vitals::is_own;

const EVENTS_PER_PAGE: u32 = 200;

/// Sets `is_hanging` in those of `pods` that hang. `pods` has the pods of one application in `namespace`, by name.
pub(super) async fn mark(cluster: &kube::Client, namespace: &str, pods: &mut Pods) -> kube::Result<()> {
    // If no pod has a probe, none can hang, and the events need not be read.
    let has_liveness_probe = pods.values().any(|pod| !pod.vitals.liveness_delay.is_zero());
    if !has_liveness_probe {
        return Ok(());
    }
    let api = Api::<Event>::namespaced(cluster.clone(), namespace);
    let request = ListParams::default().fields("reason=Killing,involvedObject.kind=Pod").limit(EVENTS_PER_PAGE);
    let mut pages = Pages::new(api, request);
    while let Some(events) = pages.next_page().await? {
        for event in &events {
            let subject = &event.involved_object;
            // The UID excludes the events of an earlier pod with the same name, as in a StatefulSet.
            if let Some(pod) = subject.name.as_ref().and_then(|name| pods.get_mut(name))
                && subject.uid.as_ref() == Some(&pod.uid)
            {
                // `started` is the latest start among the application's running containers. An older event is about a
                // run that has ended. Both times come from the node's clock. None sorts before any time: an unrelated
                // event never counts, and a failed probe always counts while none of those containers runs.
                if failed_liveness_at(event) > pod.vitals.started {
                    pod.is_hanging = true;
                }
            }
        }
    }
    Ok(())
}

/// The time of the event, if it says that one of the application's containers has failed its liveness probe.
fn failed_liveness_at(event: &Event) -> Option<Timestamp> {
    // The kubelet writes "Container NAME failed liveness probe", or "Init container NAME …" for a sidecar.
    let (subject, _) = event.message.as_ref()?.split_once(" failed liveness probe")?;
    let container = subject.rsplit(' ').next()?;
    // Failures of the injected containers say nothing about the application's files.
    is_own(container).then_some(event.last_timestamp.as_ref()?.0)
}
