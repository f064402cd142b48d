//! Finds out whether a standby could do a leader's work.
//!
//! A standby watches nothing. If it were ready without permissions, a rolling update would replace a working leader
//! with it. So it tries the lists on which a leader's readiness depends.

use std::convert::Infallible;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use kube::Client;
use kube::api::{Api, ApiResource, DynamicObject, ListParams};
use overlay_api::k8s::client_error::describe;
use overlay_api::resource::OverlayNode;
use tokio::time::sleep;

use crate::k8s::kind::ObjectKind;
use crate::k8s::scope;
use crate::log_target;
use crate::telemetry::health::{Health, Watch};

/// An operator that gets the lease at once needs no check.
const FIRST_DELAY: Duration = Duration::from_secs(1);
const INTERVAL: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_secs(5);

/// Tells `health` whether the lists work in `namespaces`, or in the whole cluster if there are none.
pub(super) async fn keep_checking(client: &Client, namespaces: &[String], health: &Health) -> Infallible {
    sleep(FIRST_DELAY).await;
    loop {
        let result = check(client, namespaces).await;
        health.handle_lists(result.is_ok());
        if let Err(error) = &result {
            tracing::warn!(target: log_target::RUNTIME, "not ready to take over: {error}");
        }
        sleep(if result.is_ok() { INTERVAL } else { RETRY }).await;
    }
}

async fn check(client: &Client, namespaces: &[String]) -> Result<(), String> {
    if namespaces.is_empty() {
        return try_lists(|resource| Api::all_with(client.clone(), resource)).await;
    }
    for namespace in namespaces {
        let listed = try_lists(|resource| Api::namespaced_with(client.clone(), namespace, resource)).await;
        if listed.is_err() && !scope::is_deleted(client, namespace).await {
            return listed;
        }
    }
    Ok(())
}

/// Lists the metadata of one object of each watched kind.
async fn try_lists(api: impl Fn(&ApiResource) -> Api<DynamicObject>) -> Result<(), String> {
    for watch in Watch::ALL {
        let api = api(&resource(watch));
        if let Err(error) = api.list_metadata(&ListParams::default().limit(1)).await {
            return Err(format!("cannot list {}: {}", api.resource_url(), describe(&error)));
        }
    }
    Ok(())
}

fn resource(watch: Watch) -> ApiResource {
    match watch {
        Watch::OverlayNode => ApiResource::erase::<OverlayNode>(&()),
        Watch::StatefulSet => ObjectKind::StatefulSet.resource(),
        Watch::ConfigMap => ObjectKind::ConfigMap.resource(),
        Watch::Service => ObjectKind::Service.resource(),
        Watch::ServiceAccount => ObjectKind::ServiceAccount.resource(),
        Watch::PodDisruptionBudget => ObjectKind::PodDisruptionBudget.resource(),
        Watch::Pod => ApiResource::erase::<Pod>(&()),
    }
}
