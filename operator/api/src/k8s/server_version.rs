//! What the API server does depending on its version, where its discovery documents don't tell.

use k8s_openapi::apimachinery::pkg::version::Info;
use kube::Client;

use crate::resource::minor_version;

/// The first Kubernetes that derives pod-level limits from the limits of a pod's containers.
const FIRST_WITH_DERIVED_LIMITS: (u32, u32) = (1, 37);

/// Whether the API server derives pod-level limits. None if its answer names no version.
pub async fn derives_pod_limits(client: &Client) -> Result<Option<bool>, kube::Error> {
    let info = client.apiserver_version().await?;
    Ok(effective_version(&info).map(|version| version >= FIRST_WITH_DERIVED_LIMITS))
}

/// During an upgrade, an API server may emulate an earlier version than its own.
fn effective_version(info: &Info) -> Option<(u32, u32)> {
    let number = |text: &Option<String>| text.as_ref()?.parse().ok();
    let emulated = number(&info.emulation_major).zip(number(&info.emulation_minor));
    emulated.or_else(|| minor_version(&info.git_version))
}
