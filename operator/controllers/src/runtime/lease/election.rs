//! The election algorithm of Kubernetes' client-go, as a function of the current Lease and the time.
//! Performs no I/O.
//!
//! The lease of another operator has expired if it has not changed for its whole duration, measured
//! by our own monotonic clock. So the clocks of different machines are never compared.
//!
//! At each attempt, the `Candidate` in `mod.rs` passes the current Lease to `Election::step`. Unless the result is
//! `Wait`, the candidate then writes the Lease that `with_holder` returns. If two operators do so at once, the API
//! server accepts only one of the writes.

use std::time::Duration;

use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use k8s_openapi::jiff::Timestamp;
use kube::api::ObjectMeta;
use tokio::time::Instant;

/// How long after a renewal no other operator takes the lease.
pub(super) const DURATION: Duration = Duration::from_secs(15);

/// What an operator does about the Lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Create it: it does not exist, and nobody is known to rely on it.
    Create,
    /// Take it: it is released or has expired.
    Take,
    /// Renew it: this operator holds it.
    Renew,
    /// Wait: another operator holds it.
    Wait,
}

/// Remembers the lease of another operator between steps, to notice when it expires.
#[derive(Default)]
pub(super) struct Election {
    observed: Option<ObservedLease>,
}

/// Another operator's lease, as last read. Each renewal changes `spec`, because it sets `renewTime`.
struct ObservedLease {
    spec: LeaseSpec,
    /// Whether the Lease has been deleted since.
    is_deleted: bool,
    /// When this operator first saw this `spec`, or the deletion.
    unchanged_since: Instant,
}

impl ObservedLease {
    fn has_expired(&self, now: Instant) -> bool {
        // Another version of the operator may use a longer duration.
        let seconds = self.spec.lease_duration_seconds.and_then(|seconds| u64::try_from(seconds).ok());
        let duration = seconds.map_or(DURATION, Duration::from_secs).max(DURATION);
        now.saturating_duration_since(self.unchanged_since) >= duration
    }
}

impl Election {
    /// Decides what the operator `identity` does about `current`, which is None if the Lease does not exist.
    pub(super) fn step(&mut self, current: Option<&Lease>, identity: &str, now: Instant) -> Step {
        let Some(current) = current else {
            let Some(observed) = &mut self.observed else { return Step::Create };
            // The holder still trusts its last renewal, which this operator may have missed, and creates the Lease again.
            if !observed.is_deleted {
                observed.is_deleted = true;
                observed.unchanged_since = now;
            }
            return if observed.has_expired(now) { Step::Create } else { Step::Wait };
        };
        let spec = current.spec.clone().unwrap_or_default();
        match spec.holder_identity.as_deref() {
            Some(holder) if holder == identity => {
                self.observed = None;
                return Step::Renew;
            }
            // The last holder has released the lease.
            None | Some("") => {
                self.observed = None;
                return Step::Take;
            }
            Some(_) => {}
        }
        // A lease that is renewed, or seen for the first time, gets its whole duration from now.
        let since = match &self.observed {
            Some(observed) if observed.spec == spec => observed.unchanged_since,
            _ => now,
        };
        let observed = self.observed.insert(ObservedLease { spec, is_deleted: false, unchanged_since: since });
        if observed.has_expired(now) { Step::Take } else { Step::Wait }
    }
}

/// The Lease as `identity` acquires or renews it at `now`. Keeps the resource version of `current`, so
/// that the API server rejects the write if the Lease has changed.
#[must_use]
pub(super) fn with_holder(current: Option<&Lease>, name: &str, identity: &str, now: Timestamp) -> Lease {
    let mut lease = current.cloned().unwrap_or_else(|| Lease {
        metadata: ObjectMeta { name: Some(name.to_owned()), ..Default::default() },
        spec: None,
    });
    let mut spec = lease.spec.take().unwrap_or_default();
    if spec.holder_identity.as_deref() != Some(identity) {
        // The holder changes. `leaseTransitions` counts these changes, and is 0 for the first holder.
        spec.acquire_time = Some(MicroTime(now));
        spec.lease_transitions = Some(spec.lease_transitions.map_or(0, |n| n.saturating_add(1)));
        spec.holder_identity = Some(identity.to_owned());
    }
    spec.renew_time = Some(MicroTime(now));
    spec.lease_duration_seconds = i32::try_from(DURATION.as_secs()).ok();
    lease.spec = Some(spec);
    lease
}

/// The Lease without a holder, as its last holder releases it.
#[must_use]
pub(super) fn without_holder(current: &Lease, now: Timestamp) -> Lease {
    let mut lease = current.clone();
    let spec = lease.spec.get_or_insert_default();
    spec.holder_identity = None;
    spec.renew_time = Some(MicroTime(now));
    // `step` ignores the duration of a released lease. The value is the one that client-go writes.
    spec.lease_duration_seconds = Some(1);
    lease
}

#[cfg(test)]
mod tests {
    use super::*;

    fn t(seconds: i64) -> Timestamp {
        Timestamp::from_second(1_800_000_000 + seconds).unwrap()
    }

    #[test]
    fn a_lease_is_taken_when_it_expires_or_is_released() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut two = Election::default();
        assert_eq!(two.step(None, "two", at(0)), Step::Create);

        let one = with_holder(None, "l", "one", t(0));
        assert_eq!(Election::default().step(Some(&one), "one", at(0)), Step::Renew);
        assert_eq!(two.step(Some(&one), "two", at(100)), Step::Wait, "its age counts from when it was first seen");
        assert_eq!(two.step(Some(&one), "two", at(114)), Step::Wait);
        let renewed = with_holder(Some(&one), "l", "one", t(2));
        assert_eq!(two.step(Some(&renewed), "two", at(114)), Step::Wait);
        assert_eq!(two.step(Some(&renewed), "two", at(128)), Step::Wait);
        assert_eq!(two.step(Some(&renewed), "two", at(129)), Step::Take);

        let taken = with_holder(Some(&renewed), "l", "two", t(17)).spec.unwrap();
        assert_eq!((taken.lease_transitions, taken.holder_identity.as_deref()), (Some(1), Some("two")));
        assert_eq!((taken.acquire_time, taken.renew_time), (Some(MicroTime(t(17))), Some(MicroTime(t(17)))));
        assert_eq!(renewed.spec.as_ref().unwrap().acquire_time, Some(MicroTime(t(0))), "a renewal keeps it");

        let free = without_holder(&renewed, t(3));
        assert_eq!(two.step(Some(&free), "two", at(130)), Step::Take, "released");
        let mut empty = free.clone();
        empty.spec.as_mut().unwrap().holder_identity = Some(String::new());
        assert_eq!(two.step(Some(&empty), "two", at(130)), Step::Take, "an empty holder means released, too");
    }

    #[test]
    fn a_deleted_lease_is_created_only_after_its_expiry() {
        let start = Instant::now();
        let mut two = Election::default();
        assert_eq!(two.step(Some(&with_holder(None, "l", "one", t(0))), "two", start), Step::Wait);
        let deleted = start + Duration::from_secs(100);
        assert_eq!(two.step(None, "two", deleted), Step::Wait, "it may have been renewed just before");
        assert_eq!(two.step(None, "two", deleted + Duration::from_secs(14)), Step::Wait);
        assert_eq!(two.step(None, "two", deleted + DURATION), Step::Create);
    }

    /// So the API server accepts only one of two concurrent writes.
    #[test]
    fn a_write_keeps_the_resource_version() {
        let mut live = with_holder(None, "l", "one", t(0));
        live.metadata.resource_version = Some("7".into());
        live.metadata.annotations = Some([("a".to_owned(), "b".to_owned())].into());
        assert_eq!(with_holder(Some(&live), "l", "two", t(20)).metadata, live.metadata);
        assert_eq!(without_holder(&live, t(20)).metadata, live.metadata);
    }

    #[test]
    fn a_longer_duration_of_the_holder_counts() {
        let now = Instant::now();
        let mut lease = with_holder(None, "l", "one", t(0));
        lease.spec.as_mut().unwrap().lease_duration_seconds = Some(60);
        let mut two = Election::default();
        assert_eq!(two.step(Some(&lease), "two", now), Step::Wait);
        assert_eq!(two.step(Some(&lease), "two", now + Duration::from_secs(59)), Step::Wait);
        assert_eq!(two.step(Some(&lease), "two", now + Duration::from_secs(60)), Step::Take);
    }
}
