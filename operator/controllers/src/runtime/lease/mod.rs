//! Leader election: of several operators, only the one that holds the lease writes.
//!
//! The runtime calls `acquire`, runs the controllers beside `renew_until_lost`, and calls `release` when it stops.
//!
//! Others may take the lease [`election::DURATION`] after they saw its last renewal. The leader
//! itself relies on it only for the shorter [`TRUSTED`], counted from before it sent the renewal.
//! The difference is for writes that are still in transit when the [`WriteFence`] closes.
//!
//! A leader that loses the lease exits. This discards its caches and unfinished work, and Kubernetes
//! restarts it as a standby.
//!
//! `election` decides whether to take, renew or wait. `installations` reads the Leases of other namespaces, to notice a
//! second deployment of the operator.

mod election;
pub(crate) mod fence;
pub(crate) mod installations;

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::jiff::Timestamp;
use kube::Client;
use kube::api::{Api, PostParams};
use overlay_api::build::labels;
use overlay_api::k8s::client_error::describe;
use overlay_api::k8s::read;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use self::election::{Election, Step};
use self::fence::WriteFence;
use crate::log_target;
use crate::telemetry::health::Health;

/// How often a standby checks the lease, and so the delay until it takes a released one.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The time from the start of one renewal to the start of the next, unless the first takes longer.
const RENEW_INTERVAL: Duration = Duration::from_secs(2);
/// How long after the start of a renewal the leader may write.
const TRUSTED: Duration = Duration::from_secs(10);
/// Time limit for one request. The next renewal must be answered while the last is trusted, so two fit into [`TRUSTED`].
const LEASE_REQUEST_TIMEOUT: Duration = Duration::from_secs(TRUSTED.as_secs() / 2);

/// Why the lease was lost.
#[derive(Debug, thiserror::Error)]
pub enum LeaseLost {
    /// Another operator holds it.
    #[error("{0} holds it now")]
    Taken(String),
    /// The API server did not accept a renewal in time.
    #[error("it could not be renewed in time: {0}")]
    NotRenewed(String),
}

/// Why a request about the Lease has failed.
#[derive(Debug, thiserror::Error)]
enum RequestError {
    #[error("{}", describe(.0))]
    Failed(#[from] kube::Error),
    #[error("no response within {} s", LEASE_REQUEST_TIMEOUT.as_secs())]
    TimedOut,
}

/// The result of an attempt to acquire or renew the lease.
enum Attempt {
    /// This operator holds the lease, and the fence is open.
    Holding,
    /// Another operator holds the lease, or the Lease has changed since it was read.
    Contended,
}

/// An operator that waits for the lease or holds it.
pub(crate) struct Candidate {
    api: Api<Lease>,
    /// The name of the Lease.
    name: String,
    /// This process's `holderIdentity`: the pod's name and a random suffix.
    identity: String,
    fence: Arc<WriteFence>,
    /// Remembers since when another operator's lease is unchanged, to tell when it has expired.
    election: Election,
    /// The Lease as this operator last wrote it, which saves the next renewal a read. None if the Lease may have changed
    /// since. The next attempt then reads it first.
    written: Option<Lease>,
    /// Until when the operator may write. None if it has never held the lease.
    trusted_until: Option<Instant>,
}

impl Candidate {
    /// A candidate for the Lease `name` in `namespace`. The writes of `client` must bypass `fence`, since the fence
    /// opens only after a write of the Lease has succeeded.
    #[must_use]
    pub(crate) fn new(client: Client, namespace: &str, name: String, pod: &str, fence: Arc<WriteFence>) -> Self {
        // A restarted container has the same pod name, but must not continue the previous lease.
        let unique = fastrand::u64(..);
        Self {
            api: Api::namespaced(client, namespace),
            name,
            identity: format!("{pod}_{unique:016x}"),
            fence,
            election: Election::default(),
            written: None,
            trusted_until: None,
        }
    }

    /// The identity of this operator in the Lease.
    #[must_use]
    pub(crate) fn identity(&self) -> &str {
        &self.identity
    }

    /// Waits until this operator holds the lease, and opens the fence.
    ///
    /// Meanwhile, `health` learns whether each attempt has worked, which decides the readiness of a standby.
    pub(crate) async fn acquire(&mut self, health: &Health) {
        let mut last_error = None;
        loop {
            match self.attempt().await {
                Ok(Attempt::Holding) => return,
                Ok(Attempt::Contended) => {
                    // A standby only has to read the Lease, whoever the holder is.
                    health.handle_lease(true);
                    last_error = None;
                }
                Err(error) => {
                    health.handle_lease(false);
                    let error = error.to_string();
                    // Attempts come every second, so log an error only when it changes.
                    if last_error.as_ref() != Some(&error) {
                        tracing::warn!(
                            target: log_target::LEASE,
                            lease = self.name,
                            "cannot read or acquire the lease, retrying: {error}"
                        );
                    }
                    last_error = Some(error);
                }
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Renews the lease until it is lost, and closes the fence.
    pub(crate) async fn renew_until_lost(&mut self) -> LeaseLost {
        let mut last_error = "no response".to_owned();
        // The write that has acquired the lease counts as the first renewal.
        let mut due = self.trusted_until.map_or_else(Instant::now, |until| until - (TRUSTED - RENEW_INTERVAL));
        loop {
            let trusted_until = self.trusted_until.unwrap_or_else(Instant::now);
            sleep_until(due).await;
            due = Instant::now() + RENEW_INTERVAL;
            match timeout_at(trusted_until, self.attempt()).await {
                Ok(Ok(Attempt::Holding)) => continue,
                Ok(Ok(Attempt::Contended)) => {
                    // A conflict alone is no loss: somebody may only have edited the Lease, say its labels. The next
                    // attempt then reads it again.
                    if let Some(holder) = self.other_holder().await {
                        self.fence.close();
                        return LeaseLost::Taken(holder);
                    }
                }
                Ok(Err(error)) => {
                    tracing::warn!(
                        target: log_target::LEASE,
                        lease = self.name,
                        "cannot renew the lease, retrying: {error}"
                    );
                    last_error = error.to_string();
                }
                // `trusted_until` has passed during the attempt. The check below ends the loop.
                Err(_timeout) => {}
            }
            if Instant::now() >= trusted_until {
                self.fence.close();
                return LeaseLost::NotRenewed(last_error);
            }
        }
    }

    /// Closes the fence and releases the lease, so that another operator can take it at once. If this
    /// fails, the lease expires.
    pub(crate) async fn release(&mut self) {
        self.fence.close();
        if self.trusted_until.is_none() {
            return;
        }
        match self.try_release().await {
            Ok(true) => {
                tracing::info!(
                    target: log_target::LEASE,
                    lease = self.name,
                    identity = self.identity,
                    "released the lease"
                )
            }
            // The Lease is gone, or no longer names this operator.
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(target: log_target::LEASE, lease = self.name, "cannot release the lease: {error}")
            }
        }
    }

    /// Returns false if this operator is not the holder, and so has nothing to release.
    async fn try_release(&self) -> Result<bool, RequestError> {
        // `written` may be stale: an unfinished renewal may have succeeded.
        let Some(live) = self.read().await? else { return Ok(false) };
        let holder = live.spec.as_ref().and_then(|spec| spec.holder_identity.as_deref());
        if holder != Some(&self.identity) {
            return Ok(false);
        }
        let lease = election::without_holder(&live, Timestamp::now());
        limited(self.api.replace(&self.name, &params(), &lease)).await.map(|_| true)
    }

    /// Creates, takes or renews the lease if `election` allows that, and opens the fence on success.
    async fn attempt(&mut self) -> Result<Attempt, RequestError> {
        // A renewal needs no read: the API server rejects it if the Lease has changed since.
        let current = match self.written.take() {
            Some(written) => Some(written),
            None => self.read().await?,
        };
        // This is after the read, which may show a renewal that was made just before its response. And it is before the
        // write, which others may see long before its response arrives here.
        let now = Instant::now();
        // The Lease with this operator as its holder. It keeps the resource version of `current`, so only one of two
        // competing writes succeeds.
        let lease = election::with_holder(current.as_ref(), &self.name, &self.identity, Timestamp::now());
        let step = self.election.step(current.as_ref(), &self.identity, now);
        let result = match step {
            Step::Wait => return Ok(Attempt::Contended),
            Step::Create => limited(self.api.create(&params(), &lease)).await,
            Step::Take | Step::Renew => limited(self.api.replace(&self.name, &params(), &lease)).await,
        };
        match result {
            Ok(lease) => {
                self.written = Some(lease);
                let trusted_until = now + TRUSTED;
                self.trusted_until = Some(trusted_until);
                self.fence.open_until(trusted_until);
                Ok(Attempt::Holding)
            }
            // Somebody else has written the Lease first, usually another operator.
            Err(RequestError::Failed(kube::Error::Api(status)))
                if status.is_conflict() || status.is_already_exists() =>
            {
                Ok(Attempt::Contended)
            }
            Err(error) => {
                // A refusal has most likely changed nothing, and a slow API server leaves no time for a further read.
                let is_refused =
                    matches!(&error, RequestError::Failed(kube::Error::Api(status)) if !status.is_not_found());
                self.written = current.filter(|_| step == Step::Renew && is_refused);
                Err(error)
            }
        }
    }

    /// The holder of the lease, if it is another operator. Also None if the Lease can't be read: the leader then keeps
    /// trying to renew until `trusted_until`.
    async fn other_holder(&self) -> Option<String> {
        let live = self.read().await.ok()?;
        let holder = live?.spec?.holder_identity.filter(|holder| !holder.is_empty())?;
        (holder != self.identity).then_some(holder)
    }

    async fn read(&self) -> Result<Option<Lease>, RequestError> {
        limited(read::get(&self.api, &self.name)).await
    }
}

async fn limited<T>(request: impl Future<Output = kube::Result<T>>) -> Result<T, RequestError> {
    Ok(timeout(LEASE_REQUEST_TIMEOUT, request).await.map_err(|_| RequestError::TimedOut)??)
}

fn params() -> PostParams {
    PostParams { field_manager: Some(labels::OPERATOR.to_owned()), ..Default::default() }
}

#[cfg(test)]
mod tests;
