//! Checks the counts of a status against the pods that run.
//!
//! The operator delays a status in which only counts have changed. Right after `helm upgrade --wait`, the status may
//! thus say "1 of 1" although two pods run, and the second may be about to refuse its files.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::ListParams;
use kube::core::PartialObjectMeta;
use overlay_api::build::{labels, names};
use overlay_api::k8s::paging::Pages;
use overlay_api::resource::{FileStatus, OverlayNode};

const PODS_PER_PAGE: u32 = 500;

/// The numbers of running pods that the command has seen.
#[derive(Default)]
pub(super) struct RunningPods {
    /// The lowest number so far, by mesh and application. The status might never catch up with the latest number of an
    /// application that keeps growing.
    fewest: BTreeMap<(String, String), usize>,
}

impl RunningPods {
    /// Returns why `file` may leave out pods. Pods that the user may not list cause no doubt.
    pub(super) async fn doubt(
        &mut self,
        client: &kube::Client,
        node: &OverlayNode,
        file: &FileStatus,
    ) -> Option<String> {
        let sidecar = node.status.as_ref()?.sidecar.as_ref()?;
        let mut running = 0;
        for application in &sidecar.applications {
            let mut entries = application.files.iter().flat_map(|files| &files.entries);
            if !entries.any(|entry| entry.key == file.key) {
                continue;
            }
            let count = match count_running(client, node, &application.name).await {
                Ok(count) => count,
                Err(kube::Error::Api(status)) if status.is_forbidden() => continue,
                Err(error) => return Some(format!("cannot list the pods of {}: {error}", application.name)),
            };
            let fewest = self.fewest.entry((names::name(node).to_owned(), application.name.clone())).or_insert(count);
            *fewest = count.min(*fewest);
            running += *fewest;
        }
        let counted = usize::try_from(file.pods).unwrap_or(0);
        (counted < running)
            .then(|| format!("the operator has counted only {counted} of the {running} running pods with {}", file.key))
    }
}

/// The number of an application's pods that run and are not terminating. The operator counts all of these.
async fn count_running(client: &kube::Client, node: &OverlayNode, application: &str) -> kube::Result<usize> {
    let mesh_namespace = names::namespace(node);
    let (namespace, account) = application.split_once('/').unwrap_or((mesh_namespace, application));
    let request = ListParams::default()
        .labels(&labels::sidecar_selector(names::name(node), mesh_namespace, namespace))
        .fields(&format!("spec.serviceAccountName={account},status.phase=Running"))
        .limit(PODS_PER_PAGE);
    let mut pages = Pages::new(Api::<PartialObjectMeta<Pod>>::namespaced(client.clone(), namespace), request);
    let mut count = 0;
    while let Some(page) = pages.next_page().await? {
        count += page.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none()).count();
    }
    Ok(count)
}
