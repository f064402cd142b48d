//! Finds the pods in which the kubelet is stopping a container that has failed its liveness probe.
//!
//! A pod's status shows that only after `preStop` and the grace period, which can take minutes. The event `Killing` comes at once.

use k8s_openapi::api::core::v1::Event;
use k8s_openapi::jiff::Timestamp;
use kube::Api;
use kube::api::ListParams;

use crate::controllers::files::observed::Pods;
use crate::controllers::files::observed::health::is_own;

const EVENTS_PER_PAGE: u32 = 200;

/// Sets `is_hanging` in these pods of one namespace.
pub(crate) async fn mark(cluster: &kube::Client, namespace: &str, pods: &mut Pods) -> kube::Result<()> {
    if pods.values().all(|pod| pod.vitals.liveness_delay.is_zero()) {
        return Ok(());
    }
    let api = Api::<Event>::namespaced(cluster.clone(), namespace);
    let mut request = ListParams::default().fields("reason=Killing,involvedObject.kind=Pod").limit(EVENTS_PER_PAGE);
    loop {
        let page = api.list(&request).await?;
        for event in &page.items {
            let subject = &event.involved_object;
            if let Some(pod) = subject.name.as_ref().and_then(|name| pods.get_mut(name))
                && subject.uid.as_ref() == Some(&pod.uid)
            {
                // An earlier event is about a run that has ended. Both times come from the node's clock.
                pod.is_hanging |= failed_liveness_at(event) > pod.vitals.started;
            }
        }
        request.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
        if request.continue_token.is_none() {
            return Ok(());
        }
    }
}

/// The kubelet writes "Container NAME failed liveness probe", or "Init container NAME …" for a sidecar.
fn failed_liveness_at(event: &Event) -> Option<Timestamp> {
    let (subject, _) = event.message.as_ref()?.split_once(" failed liveness probe")?;
    let container = subject.rsplit(' ').next()?;
    is_own(container).then_some(event.last_timestamp.as_ref()?.0)
}
