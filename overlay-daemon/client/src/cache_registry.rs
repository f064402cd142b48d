//! The caches of one client, and the tasks that send their invalidations.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use overlay_protocol::counts::Cause;
use overlay_protocol::identity::{TenantId, Topic};
use overlay_protocol::time::Millis;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::currency::Currency;

/// How long a client that closes waits for unsent keys.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// [`Client::set_current`](crate::Client::set_current) was called for a client of a real mesh.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("only a client for tests can be given an outage: create it with Client::in_memory()")]
#[non_exhaustive]
pub struct NotInMemory;

/// Which entries of a cache are out of date.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Invalidation {
    Keys(Vec<String>),
    All,
}

/// A cache, whatever the type of its values.
pub(crate) trait Member: Send + Sync {
    fn is_on(&self, tenant: TenantId, topic: &Topic) -> bool;
    fn handle_invalidation(&self, invalidation: &Invalidation);
    fn set_currency(&self, currency: Currency);
    fn close(&self);
}

pub(crate) struct CacheRegistry(Mutex<State>);

struct State {
    members: Vec<Weak<dyn Member>>,
    /// They outlast their caches, so that the keys of a failed call are still sent. None once the client is closed.
    senders: Option<JoinSet<()>>,
    /// What all caches of a client in memory go by. None for any other client.
    in_memory: Option<Currency>,
}

impl CacheRegistry {
    pub(crate) fn new(is_in_memory: bool) -> Self {
        let in_memory = is_in_memory.then_some(Currency::Until(Millis::NEVER));
        Self(Mutex::new(State { members: Vec::new(), senders: Some(JoinSet::new()), in_memory }))
    }

    pub(crate) fn is_in_memory(&self) -> bool {
        self.lock().in_memory.is_some()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.lock().senders.is_none()
    }

    pub(crate) fn add(&self, member: &Arc<dyn Member>) {
        let mut state = self.lock();
        state.members.retain(|member| member.strong_count() > 0);
        state.members.push(Arc::downgrade(member));
        if let Some(currency) = state.in_memory {
            member.set_currency(currency);
        }
        if state.senders.is_none() {
            member.close();
        }
    }

    /// Drops entries from all caches on a topic.
    pub(crate) fn invalidate(&self, tenant: TenantId, topic: &Topic, invalidation: &Invalidation) {
        for member in self.members().iter().filter(|member| member.is_on(tenant, topic)) {
            member.handle_invalidation(invalidation);
        }
    }

    /// Begins or ends a partition for the caches of a client in memory.
    pub(crate) fn set_current(&self, is_current: bool) -> Result<(), NotInMemory> {
        let currency =
            if is_current { Currency::Until(Millis::NEVER) } else { Currency::Lost(Cause::Partition.label()) };
        *self.lock().in_memory.as_mut().ok_or(NotInMemory)? = currency;
        for member in self.members() {
            member.set_currency(currency);
        }
        Ok(())
    }

    /// Runs a task that sends invalidations. A closed client drops it.
    pub(crate) fn spawn_sender(&self, sender: impl Future<Output = ()> + Send + 'static) {
        if let Some(senders) = &mut self.lock().senders {
            while senders.try_join_next().is_some() {}
            senders.spawn(sender);
        }
    }

    /// Closes all caches, and gives their unsent keys some time.
    pub(crate) async fn close(&self) {
        let Some(mut senders) = self.lock().senders.take() else { return };
        for member in self.members() {
            member.close();
        }
        if senders.is_empty() {
            return;
        }
        let _ = timeout(CLOSE_TIMEOUT, async { while senders.join_next().await.is_some() {} }).await;
        senders.shutdown().await;
    }

    /// The caller drops these outside the lock, since the last reference to a cache drops the application's values.
    fn members(&self) -> Vec<Arc<dyn Member>> {
        self.lock().members.iter().filter_map(Weak::upgrade).collect()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for CacheRegistry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CacheRegistry").finish_non_exhaustive()
    }
}
