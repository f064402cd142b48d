//! Runs the application's loaders, and tells whether a read comes from within one.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::BoxFuture;

use super::store::Caller;

pub(super) type Load<V, E> = Box<dyn Fn(String) -> BoxFuture<'static, Result<V, E>> + Send + Sync>;
pub(super) type LoadMany<V, E> =
    Box<dyn Fn(Vec<String>) -> BoxFuture<'static, Result<HashMap<String, V>, E>> + Send + Sync>;

/// Two keys of a load of many that may be the same, in two spellings.
#[derive(Debug, thiserror::Error)]
#[error(
    "the result of its loader for many keys lacks the key {lacking:?} and adds {added:?}: return only the keys that it \
     was given, in the same spelling"
)]
pub(super) struct Misspelling {
    lacking: String,
    added: String,
}

impl Misspelling {
    pub(super) fn find<V>(keys: &[&str], loaded: &HashMap<String, V>) -> Option<Self> {
        let lacking = keys.iter().filter(|key| !loaded.contains_key(**key)).min()?;
        let asked: HashSet<&str> = keys.iter().copied().collect();
        let added = loaded.keys().filter(|key| !asked.contains(key.as_str())).min()?;
        Some(Self { lacking: (*lacking).to_owned(), added: added.clone() })
    }
}

tokio::task_local! {
    /// The cache whose loader is running. None if those of several caches are, one within the other.
    static LOADING: Option<LoaderId>;
}

/// Tells the loaders of one cache from those of all others in this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LoaderId(u64);

impl LoaderId {
    pub(super) fn new() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }

    /// Who is reading this loader's cache.
    pub(super) fn caller(self) -> Caller {
        let is_other = LOADING.try_with(|loading| *loading != Some(self)).unwrap_or(false);
        if is_other { Caller::OtherLoader } else { Caller::Application }
    }

    /// Runs a load in its caller's task.
    pub(super) async fn run<T>(self, load: BoxFuture<'static, T>) -> T {
        let loading = (self.caller() == Caller::Application).then_some(self);
        LOADING.scope(loading, load).await
    }
}
