//! Raises the limit of open files, and says when it is too low.
//!
//! Each watch takes a connection, and containerd 2 starts a container with a soft limit of 1,024.

use std::convert::Infallible;
use std::time::Duration;

use overlay_transport::DescriptorLimit;
use rustix::process::{Resource, getrlimit};
use tokio::time::sleep;

use super::clients::MAX_CONCURRENT_REQUESTS;
use crate::log_target;
use crate::telemetry::health::Watch;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const WARN_AT_PERCENT: u8 = 90;
const REMEDY: &str = "raise the hard limit of open files, which is LimitNOFILE in the unit of the container runtime";

/// The hard limit has no room for the watches.
#[derive(Debug, thiserror::Error)]
#[error(
    "this process may open only {limit} files, but needs at least {needed} to watch its namespaces: {REMEDY}, or manage \
     fewer namespaces, or the whole cluster"
)]
pub struct TooFewFiles {
    limit: u64,
    needed: usize,
}

/// The raised limit.
pub(super) struct OpenFiles(DescriptorLimit);

impl OpenFiles {
    /// Raises the soft limit to the hard limit. `namespaces` is the number of chosen ones, or 0 for the whole cluster.
    pub(super) fn raise(namespaces: usize) -> Result<Self, TooFewFiles> {
        let raised = Self(DescriptorLimit::from_system());
        // Only a limit that can't work is refused. The signer, for one, has a further watch only in some clusters.
        let needed = Watch::ALL.len() * namespaces.max(1) + MAX_CONCURRENT_REQUESTS;
        let limit = limit();
        if limit < needed as u64 { Err(TooFewFiles { limit, needed }) } else { Ok(raised) }
    }

    /// Warns each time that files become scarce. The start can't foresee that: meshes with ConfigMaps take further ones.
    pub(super) async fn keep_checking(&self) -> Infallible {
        let mut was_scarce = false;
        loop {
            sleep(CHECK_INTERVAL).await;
            let is_scarce = self.0.utilization() >= WARN_AT_PERCENT;
            if is_scarce && !was_scarce {
                tracing::warn!(target: log_target::RUNTIME, limit = limit(), "running out of open files: {REMEDY}");
            }
            was_scarce = is_scarce;
        }
    }
}

fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}
