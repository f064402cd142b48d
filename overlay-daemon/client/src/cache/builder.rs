//! The options of a cache.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use overlay_protocol::identity::Topic;

use super::handle::Cache;
use super::loader::{Load, LoadMany};
use super::store::Config;
use crate::client::Client;
use crate::timeouts::lifetime_ms;

const DEFAULT: Config = Config { max_entries: 10_000, ttl_ms: 3_600_000, requires_relay: false };

impl Client {
    /// Begins a [`Cache`] of what `load` returns for a key. Messages on `topic` drop its keys, so the token needs the
    /// permission to subscribe there, and a writer's to publish.
    ///
    /// If `load` reads another cache, that read goes to the other cache's loader, since the two may get their invalidations
    /// in any order. A task that `load` spawns is an ordinary reader.
    pub fn cache<V, E, F>(&self, topic: Topic, load: impl Fn(String) -> F + Send + Sync + 'static) -> CacheBuilder<V, E>
    where
        F: Future<Output = Result<V, E>> + Send + 'static,
    {
        CacheBuilder { client: self.clone(), topic, config: DEFAULT, load: Box::new(boxed(load)), load_many: None }
    }
}

/// The options of a [`Cache`], from [`Client::cache`].
#[must_use = "only `build` creates the cache"]
pub struct CacheBuilder<V, E> {
    client: Client,
    topic: Topic,
    config: Config,
    load: Load<V, E>,
    load_many: Option<LoadMany<V, E>>,
}

impl<V: Clone + Send + Sync + 'static, E: 'static> CacheBuilder<V, E> {
    /// Sets the number beyond which the least recently used entry is evicted. The default is 10,000.
    pub fn with_max_entries(self, max_entries: usize) -> Self {
        Self { config: Config { max_entries, ..self.config }, ..self }
    }

    /// Sets the lifetime of an entry, from the start of its load. The default is one hour.
    pub fn with_ttl(self, ttl: Duration) -> Self {
        Self { config: Config { ttl_ms: lifetime_ms(ttl), ..self.config }, ..self }
    }

    /// Keeps entries until they are invalidated or evicted. If a writer fails to invalidate one, it stays stale.
    pub fn without_ttl(self) -> Self {
        self.with_ttl(Duration::MAX)
    }

    /// Makes the cache current only while a relay vouches, by heartbeats on the topic, that it passes on every change of the
    /// database. With [a client in memory](Client::in_memory), a cache needs no heartbeats.
    pub fn require_relay(self) -> Self {
        Self { config: Config { requires_relay: true, ..self.config }, ..self }
    }

    /// Sets the loader for [`Cache::get_many`]. Without one, that calls [`Cache::get`] for each key in turn.
    pub fn with_load_many<F>(self, load_many: impl Fn(Vec<String>) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<HashMap<String, V>, E>> + Send + 'static,
    {
        Self { load_many: Some(Box::new(boxed(load_many))), ..self }
    }

    /// Creates the cache. It subscribes in the background: at once within a runtime of tokio, and otherwise at its first use.
    #[must_use]
    pub fn build(self) -> Cache<V, E> {
        Cache::new(self.client, self.topic, self.config, self.load, self.load_many)
    }
}

/// The loader is called only when its future is polled, so all of it runs as a load.
fn boxed<K: Send + 'static, F: Future + Send + 'static>(
    load: impl Fn(K) -> F + Send + Sync + 'static,
) -> impl Fn(K) -> BoxFuture<'static, F::Output> + Send + Sync + 'static {
    let load = Arc::new(load);
    move |keys| {
        let load = Arc::clone(&load);
        async move { load(keys).await }.boxed()
    }
}

impl<V, E> fmt::Debug for CacheBuilder<V, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CacheBuilder").field("topic", &self.topic).field("config", &self.config).finish_non_exhaustive()
    }
}
