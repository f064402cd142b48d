//! Whether the operator is ready: a leader needs all its watches, a standby must be able to read
//! the lease and to list what a leader watches.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tokio::time::Instant;

/// What the operator watches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Watch {
    OverlayNode,
    StatefulSet,
    ConfigMap,
    Service,
    ServiceAccount,
    PodDisruptionBudget,
    Pod,
}

impl Watch {
    /// Every watch.
    pub(crate) const ALL: [Self; 7] = [
        Self::OverlayNode,
        Self::StatefulSet,
        Self::ConfigMap,
        Self::Service,
        Self::ServiceAccount,
        Self::PodDisruptionBudget,
        Self::Pod,
    ];
}

/// What an operator does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// Waits for the lease.
    Standby,
    /// Reconciles.
    Leader,
}

impl Role {
    /// The text in `/readyz`.
    #[must_use]
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Standby => "standby",
            Self::Leader => "leader",
        }
    }
}

/// The state behind `/readyz`, updated by the parts of the operator.
pub(crate) struct Health {
    started: Instant,
    /// Indexed by `Watch as usize`.
    watches: [WatchState; Watch::ALL.len()],
    is_leader: AtomicBool,
    /// Whether a standby's last attempt to read the lease succeeded.
    lease_read: AtomicBool,
    /// Whether a standby's last attempt to list the watched kinds succeeded.
    lists_read: AtomicBool,
    stopping: AtomicBool,
}

#[derive(Default)]
struct WatchState {
    /// Whether the first list is complete.
    synced: AtomicBool,
    /// Until when the watch counts as failed, in milliseconds after [`Health::started`]. 0 after an object arrived.
    failed_until_ms: AtomicU64,
}

impl Health {
    /// A standby that has not read the lease yet.
    #[must_use]
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            started: now,
            watches: Default::default(),
            is_leader: AtomicBool::new(false),
            lease_read: AtomicBool::new(false),
            lists_read: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
        }
    }

    /// The operator holds the lease. It stays the leader until the process ends.
    pub(crate) fn handle_leading(&self) {
        self.is_leader.store(true, Ordering::Release);
    }

    /// A standby tried to read the lease.
    pub(crate) fn handle_lease(&self, succeeded: bool) {
        self.lease_read.store(succeeded, Ordering::Release);
    }

    /// A standby tried to list the watched kinds.
    pub(crate) fn handle_lists(&self, succeeded: bool) {
        self.lists_read.store(succeeded, Ordering::Release);
    }

    /// The current role.
    #[must_use]
    pub(crate) fn role(&self) -> Role {
        if self.is_leader.load(Ordering::Acquire) { Role::Leader } else { Role::Standby }
    }

    /// The cache of `watch` is complete.
    pub(crate) fn handle_synced(&self, watch: Watch) {
        self.watches[watch as usize].synced.store(true, Ordering::Release);
    }

    /// `watch` received an object.
    pub(crate) fn handle_event(&self, watch: Watch) {
        self.watches[watch as usize].failed_until_ms.store(0, Ordering::Release);
    }

    /// `watch` failed. It counts as failed until the next object, or until `until`.
    pub(crate) fn handle_error(&self, watch: Watch, until: Instant) {
        self.watches[watch as usize].failed_until_ms.store(self.millis_since_start(until), Ordering::Release);
    }

    /// The operator received a termination signal.
    pub(crate) fn handle_stopping(&self) {
        self.stopping.store(true, Ordering::Release);
    }

    /// What keeps the operator from being ready; empty when it is.
    #[must_use]
    pub(crate) fn missing(&self, now: Instant) -> Vec<String> {
        let mut missing = match self.role() {
            Role::Leader => self.missing_watches(now),
            Role::Standby if !self.lease_read.load(Ordering::Acquire) => vec!["lease: cannot be read".to_owned()],
            Role::Standby if !self.lists_read.load(Ordering::Acquire) => vec!["lists: cannot be read".to_owned()],
            Role::Standby => Vec::new(),
        };
        if self.stopping.load(Ordering::Acquire) {
            missing.push("stopping".to_owned());
        }
        missing
    }

    fn missing_watches(&self, now: Instant) -> Vec<String> {
        let missing = Watch::ALL.into_iter().filter_map(|watch| {
            let state = &self.watches[watch as usize];
            if !state.synced.load(Ordering::Acquire) {
                Some(format!("watch {watch:?}: not synced yet"))
            } else if self.millis_since_start(now) < state.failed_until_ms.load(Ordering::Acquire) {
                Some(format!("watch {watch:?}: failed"))
            } else {
                None
            }
        });
        missing.collect()
    }

    fn millis_since_start(&self, now: Instant) -> u64 {
        u64::try_from(now.saturating_duration_since(self.started).as_millis()).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// I-6
    #[test]
    fn a_leader_is_ready_while_every_watch_works() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let health = Health::new(start);
        assert_eq!(health.missing(at(0)), ["lease: cannot be read"]);
        health.handle_lease(true);
        assert_eq!(health.missing(at(0)), ["lists: cannot be read"]);
        health.handle_lists(true);
        assert_eq!((health.missing(at(0)), health.role()), (Vec::new(), Role::Standby), "ready to take over");
        health.handle_leading();
        assert_eq!((health.missing(at(0)).len(), health.role()), (Watch::ALL.len(), Role::Leader));
        for watch in Watch::ALL {
            health.handle_synced(watch);
        }
        assert!(health.missing(at(1)).is_empty());
        health.handle_error(Watch::Service, at(32));
        assert_eq!(health.missing(at(31)), ["watch Service: failed"]);
        assert!(health.missing(at(32)).is_empty(), "no error since: the watch was resumed");
        health.handle_error(Watch::Service, at(100));
        health.handle_event(Watch::Service);
        assert!(health.missing(at(71)).is_empty());
        health.handle_stopping();
        assert_eq!(health.missing(at(72)), ["stopping"]);
    }
}
