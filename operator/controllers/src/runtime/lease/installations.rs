//! Notices a second installation: another deployment of the operator, with its own namespace, Lease and CA.
//!
//! Two installations would overwrite each other's objects, so the installation with the younger Lease doesn't run. The
//! chart refuses a second installation too, but can see the cluster only during `helm install`.
//!
//! The replicas of one installation share a Lease for leader election. So a Lease of the same name in another namespace
//! shows another installation. The operator calls `older` at its start, and `until_older` while it runs. If either
//! finds an older installation, the operator exits with an error.

use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::api::{Api, ListParams};
use kube::{Client, ResourceExt};
use tokio::time::{sleep, timeout};

use crate::log_target;

/// How often the Leases are read, and how long that may take.
const INTERVAL: Duration = Duration::from_secs(5);
/// A Lease that wasn't renewed for this long belongs to an installation that no longer runs. The time is generous,
/// because the holder's clock may differ from ours.
const MAX_AGE: SignedDuration = SignedDuration::from_secs(60);

/// The installations of a cluster, as their Leases show them.
pub(crate) struct Installations {
    pub client: Client,
    /// The namespace of this installation.
    pub namespace: String,
    /// The name of this installation's Lease. Only Leases with this name are compared.
    pub lease: String,
    /// Whether this installation manages all namespaces. Otherwise it may not list the Leases of other namespaces.
    pub is_cluster_wide: bool,
}

impl Installations {
    /// The namespace of an older installation that runs, if there is one.
    ///
    /// Also returns None if the Leases cannot be listed in time, so that the operator keeps running. RBAC roles that
    /// were written by hand may forbid that list.
    pub(crate) async fn older(&self) -> Option<String> {
        if !self.is_cluster_wide {
            return None;
        }
        let params = ListParams::default().fields(&format!("metadata.name={}", self.lease)).match_any();
        let leases = timeout(INTERVAL, Api::<Lease>::all(self.client.clone()).list(&params)).await.ok()?;
        let leases = match leases {
            Ok(leases) => leases,
            Err(error) => {
                tracing::debug!(target: log_target::LEASE_INSTALLATIONS, %error, "cannot look for other installations");
                return None;
            }
        };
        let is_own = |lease: &Lease| lease.metadata.namespace.as_ref() == Some(&self.namespace);
        // This installation runs even if nobody holds its Lease yet, as after a restart, so that Lease always counts.
        let running = leases.into_iter().filter(|lease| is_own(lease) || is_held(lease));
        // The namespace breaks a tie, so that both installations choose the same Lease.
        let oldest = running.min_by_key(|lease| (lease.creation_timestamp(), lease.namespace()))?;
        if is_own(&oldest) { None } else { oldest.namespace() }
    }

    /// Waits until an older installation runs, and returns its namespace.
    /// The check at the start is not enough, because the older installation may be down at that time.
    pub(crate) async fn until_older(&self) -> String {
        loop {
            sleep(INTERVAL).await;
            if let Some(namespace) = self.older().await {
                return namespace;
            }
        }
    }
}

/// Whether `lease` has a holder, and was renewed within [`MAX_AGE`].
/// A renewal time in the future, from a clock that is ahead, counts within the same limit.
fn is_held(lease: &Lease) -> bool {
    lease.spec.as_ref().is_some_and(|spec| {
        spec.holder_identity.as_ref().is_some_and(|holder| !holder.is_empty())
            && spec.renew_time.as_ref().is_some_and(|at| Timestamp::now().duration_since(at.0).abs() < MAX_AGE)
    })
}
