//! The cache that applications hold.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use overlay_protocol::identity::{TenantId, Topic};
use overlay_transport::system::restart::after_panics;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::flights::Start;
use super::loader::{Load, LoadMany, LoaderId, Misspelling};
use super::locked_store::{LockedStore, Progress, Read, Ready};
use super::receiver::InvalidationReceiver;
use super::sender::Sender;
use super::store::{CacheStats, Config, HEARTBEAT_MS, NO_RELAY};
use crate::cache_registry::{Invalidation, Member};
use crate::client::Client;
use crate::currency::{Currency, NotCurrent, wait_for};
use crate::error::PublishError;

/// A read-through cache that all replicas invalidate together, from [`Client::cache`]. Clones share their entries.
///
/// It is in use only while it [is current](Self::is_current). Otherwise each read gets a value that was loaded after its
/// call. A read clones its value, so put a large one into an [`Arc`].
///
/// ```
/// # async fn read_price(_key: String) -> std::io::Result<u32> { Ok(3) }
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let client = overlay_client::Client::in_memory();
/// let prices = client.cache("prices".parse()?, read_price).build();
/// assert_eq!(prices.get("tea").await?, 3);
/// // After a change of the price is committed:
/// prices.invalidate(["tea"]).await?;
/// # Ok(())
/// # }
/// ```
pub struct Cache<V, E>(Arc<Inner<V, E>>);

struct Inner<V, E> {
    client: Client,
    topic: Topic,
    store: Arc<LockedStore<V>>,
    load: Load<V, E>,
    load_many: Option<LoadMany<V, E>>,
    loader_id: LoaderId,
    has_warned_of_spelling: AtomicBool,
    sender: Arc<Sender>,
    /// None if the cache is closed, or its client is in memory.
    receiver: Mutex<Option<JoinSet<()>>>,
    receiver_failure: watch::Sender<Option<String>>,
}

impl<V: Clone + Send + Sync + 'static, E: 'static> Cache<V, E> {
    pub(super) fn new(
        client: Client,
        topic: Topic,
        config: Config,
        load: Load<V, E>,
        load_many: Option<LoadMany<V, E>>,
    ) -> Self {
        let is_in_memory = client.caches().is_in_memory();
        let config = Config { requires_relay: config.requires_relay && !is_in_memory, ..config };
        let cache = Self(Arc::new(Inner {
            store: Arc::new(LockedStore::new(config)),
            load,
            load_many,
            loader_id: LoaderId::new(),
            has_warned_of_spelling: AtomicBool::new(false),
            sender: Arc::new(Sender::new(client.clone(), topic.clone())),
            receiver: Mutex::new((!is_in_memory).then(JoinSet::new)),
            receiver_failure: watch::Sender::default(),
            client,
            topic,
        }));
        let member: Arc<dyn Member> = cache.0.clone();
        cache.0.client.caches().add(&member);
        cache.ensure_receiver();
        cache
    }

    /// Returns the cached value, or else the loader's. Callers that miss the same key share one load, which runs in the
    /// task of one of them. Cancel safe: if that caller is dropped, or its load takes over a second, another one loads.
    ///
    /// # Errors
    /// This caller's own load has failed. Errors are neither shared nor kept.
    pub async fn get(&self, key: &str) -> Result<V, E> {
        let value = match self.0.store.lookup(key, self.0.loader_id.caller()) {
            Ok(value) => value,
            Err(read) => self.read(read).await?,
        };
        Ok(V::clone(&value))
    }

    /// Like [`Self::get`] for each key, with one call of [the loader for many keys](super::CacheBuilder::with_load_many)
    /// for those that this caller must load. A key that this loader leaves out is missing in the result.
    ///
    /// If the loader's result lacks one key and adds another, that may be one key in two spellings. The cache then warns,
    /// and gets the keys that the result lacks from the loader for one key.
    ///
    /// # Errors
    /// This caller's own load has failed.
    pub async fn get_many(&self, keys: impl IntoIterator<Item = impl Into<String>>) -> Result<HashMap<String, V>, E> {
        let mut keys: Vec<String> = keys.into_iter().map(Into::into).collect();
        let mut seen = HashSet::new();
        keys.retain(|key| seen.insert(key.clone()));

        let mut values = HashMap::new();
        let Some(load_many) = &self.0.load_many else {
            for key in keys {
                let value = self.get(&key).await?;
                values.insert(key, value);
            }
            return Ok(values);
        };
        let mut reads = Vec::new();
        for (key, lookup) in keys.iter().zip(self.0.store.lookup_all(&keys, self.0.loader_id.caller())) {
            match lookup {
                Ok(value) => drop(values.insert(key.clone(), V::clone(&value))),
                Err(read) => reads.push(read),
            }
        }
        // The first round loads without a wait. Otherwise two callers with the same keys could wait for each other.
        while !reads.is_empty() {
            self.ensure_receiver();
            let steps = self.0.store.wait_for_any(&reads).await;
            let mut own = Vec::new();
            for (read, step) in std::mem::take(&mut reads).into_iter().zip(steps) {
                match step {
                    Progress::Ready(Ready::Share(value)) => drop(values.insert(read.key.to_owned(), V::clone(&value))),
                    Progress::Ready(Ready::Load(start)) => own.push((read, start)),
                    Progress::Absent => {}
                    Progress::Waiting(_) => reads.push(read),
                }
            }
            if !own.is_empty() {
                values.extend(self.load_many(load_many, own).await?);
            }
        }
        Ok(values)
    }

    /// Drops the keys from this client's caches on the topic, and waits until the mesh has accepted them for all other
    /// replicas. Call it after the change is committed.
    ///
    /// # Errors
    /// The mesh has not accepted the keys within [the client's timeout](Client::with_publish_timeout). Then, or if the
    /// call is dropped while it waits, the cache goes on trying. Only keys that get 400 or 403 are given up.
    pub async fn invalidate(&self, keys: impl IntoIterator<Item = impl Into<String>>) -> Result<(), PublishError> {
        let keys = keys.into_iter().map(Into::into).collect();
        self.send(Invalidation::Keys(keys)).await
    }

    /// Like [`Self::invalidate`], for all keys.
    ///
    /// # Errors
    /// As [`Self::invalidate`].
    pub async fn clear(&self) -> Result<(), PublishError> {
        self.send(Invalidation::All).await
    }

    /// Whether the cache is in use. This goes by the clock, so it turns false even while the runtime is blocked.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.reason().is_none()
    }

    /// Why the cache is not current: a word of [`Doubt::reason`](crate::Doubt::reason), or `no_relay`. None if it is.
    #[must_use]
    pub fn reason(&self) -> Option<&'static str> {
        self.ensure_receiver();
        self.0.store.with(|store, time| store.reason(time.now))
    }

    /// Waits until the cache is current.
    ///
    /// # Errors
    /// It is not current after `timeout`, or it is closed.
    pub async fn wait_until_current(&self, timeout: Duration) -> Result<(), NotCurrent> {
        let is_closed = || self.0.store.with(|store, _| store.is_closed());
        wait_for(&self.0.store.changed, timeout, || self.is_current() || is_closed()).await;
        let Some(reason) = self.reason() else { return Ok(()) };
        let detail = if is_closed() {
            "the cache is closed".to_owned()
        } else if reason == NO_RELAY {
            format!("no relay has sent a heartbeat on {} in the last {} s", self.0.topic, HEARTBEAT_MS / 1_000)
        } else if self.0.client.caches().is_in_memory() {
            "the test has called set_current(false)".to_owned()
        } else if let Some(refusal) = self.0.receiver_failure.borrow().clone() {
            refusal
        } else if let Some(attempt) = self.0.client.attempts().last_failure() {
            format!("{}: {}", NotCurrent::new(reason).detail, attempt.reason)
        } else {
            NotCurrent::new(reason).detail
        };
        Err(NotCurrent { reason, detail })
    }

    /// The counts for the application's metrics.
    #[must_use]
    pub fn stats(&self) -> CacheStats {
        let stats = self.0.store.with(|store, _| store.stats());
        CacheStats { unsent_keys: self.0.sender.unsent_keys(), ..stats }
    }

    /// Ends the subscription, as dropping the last clone does. From then on, the cache is not current. It can still
    /// invalidate.
    pub fn close(&self) {
        self.0.close();
    }

    async fn read(&self, read: Read<'_, V>) -> Result<Arc<V>, E> {
        self.ensure_receiver();
        let start = match self.0.store.wait_for(&read).await {
            Ready::Share(value) => return Ok(value),
            Ready::Load(start) => start,
        };
        self.0.store.with(|store, _| store.count_load());
        match self.0.loader_id.run((self.0.load)(read.key.to_owned())).await {
            Ok(value) => Ok(read.succeed(start, value)),
            Err(error) => {
                read.fail(start);
                Err(error)
            }
        }
    }

    async fn load_many(&self, load: &LoadMany<V, E>, reads: Vec<(Read<'_, V>, Start)>) -> Result<Vec<(String, V)>, E> {
        let keys: Vec<&str> = reads.iter().map(|(read, _)| read.key).collect();
        let loaded = self.load_checked(load, &keys).await.inspect_err(|_| self.0.store.fail_all(&reads))?;
        let values = self.0.store.finish_all(&reads, loaded);
        Ok(values.into_iter().map(|(key, value)| (key, V::clone(&value))).collect())
    }

    /// The other libraries fail for a key in another spelling. Here, only a loader can make an error.
    async fn load_checked(&self, load: &LoadMany<V, E>, keys: &[&str]) -> Result<HashMap<String, V>, E> {
        self.0.store.with(|store, _| store.count_load());
        let call = load(keys.iter().map(ToString::to_string).collect());
        let mut loaded = self.0.loader_id.run(call).await?;
        let Some(misspelling) = Misspelling::find(keys, &loaded) else { return Ok(loaded) };
        if !self.0.has_warned_of_spelling.swap(true, Ordering::Relaxed) {
            tracing::warn!("the cache of {} loads keys one by one, because {misspelling}", self.0.topic);
        }
        for &key in keys {
            if !loaded.contains_key(key) {
                self.0.store.with(|store, _| store.count_load());
                let value = self.0.loader_id.run((self.0.load)(key.to_owned())).await?;
                loaded.insert(key.to_owned(), value);
            }
        }
        Ok(loaded)
    }

    async fn send(&self, invalidation: Invalidation) -> Result<(), PublishError> {
        let caches = self.0.client.caches();
        caches.invalidate(self.0.client.tenant(), &self.0.topic, &invalidation);
        if caches.is_closed() {
            return Err(PublishError::Closed);
        }
        if caches.is_in_memory() {
            return Ok(());
        }
        self.0.sender.send(invalidation).await
    }

    /// Starts the subscription's task unless it runs. The cache may have been built outside a runtime, or in one that has
    /// ended.
    fn ensure_receiver(&self) {
        let mut tasks = self.0.receiver();
        let Some(tasks) = tasks.as_mut() else { return };
        tasks.try_join_next();
        if tasks.is_empty()
            && let Ok(runtime) = Handle::try_current()
        {
            let receiver = InvalidationReceiver {
                client: self.0.client.clone(),
                topic: self.0.topic.clone(),
                store: Arc::clone(&self.0.store),
                failure: self.0.receiver_failure.clone(),
            };
            tasks.spawn_on(async move { after_panics(|| receiver.run()).await }, &runtime);
        }
    }

    #[cfg(test)]
    pub(super) fn has_flights(&self) -> bool {
        self.0.store.with(|store, _| store.has_flights())
    }
}

impl<V, E> Inner<V, E> {
    fn receiver(&self) -> MutexGuard<'_, Option<JoinSet<()>>> {
        self.receiver.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<V: Send + Sync, E> Member for Inner<V, E> {
    fn is_on(&self, tenant: TenantId, topic: &Topic) -> bool {
        self.client.tenant() == tenant && self.topic == *topic
    }

    fn handle_invalidation(&self, invalidation: &Invalidation) {
        self.store.with(|store, _| store.handle_invalidation(invalidation));
    }

    fn set_currency(&self, currency: Currency) {
        self.store.update(|store, _| store.set_currency(currency));
    }

    fn close(&self) {
        self.store.update(|store, _| store.close());
        self.receiver().take();
    }
}

impl<V, E> Clone for Cache<V, E> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<V, E> fmt::Debug for Cache<V, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cache").field("topic", &self.0.topic).finish_non_exhaustive()
    }
}
