//! The entries of a cache, and the rules for when they may be used.

use std::task::Waker;

use lru::LruCache;
use overlay_protocol::counts::Cause;
use overlay_protocol::time::Millis;

use super::flights::{Effect, Flights, Start, Step, Turn};
use crate::cache_registry::Invalidation;
use crate::currency::Currency;

/// For how long a relay's heartbeat counts.
pub(super) const HEARTBEAT_MS: u64 = 5_000;
/// The reason of a cache whose subscription is current, but for which no heartbeat counts.
pub(super) const NO_RELAY: &str = "no_relay";

/// What a cache has done since it was created, and what it holds now. Each key of a read counts once, as a hit, as a miss
/// or as bypassed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CacheStats {
    /// The cache had the key.
    pub hits: u64,
    /// It lacked the key, so the caller loaded it or shared a load.
    pub misses: u64,
    /// It was not current, or the caller was the loader of another cache.
    pub bypassed: u64,
    /// The number of entries now.
    pub entries: usize,
    /// Entries that were dropped to stay within the maximum.
    pub evictions: u64,
    /// Calls of either loader, including those that have failed.
    pub loads: u64,
    /// How often the cache was emptied while it had entries.
    pub flushes: u64,
    /// The keys that the mesh has yet to accept. A waiting `clear` counts as one.
    pub unsent_keys: usize,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Config {
    pub(super) max_entries: usize,
    pub(super) ttl_ms: u64,
    pub(super) requires_relay: bool,
}

/// Who reads a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Caller {
    Application,
    /// The loader of another cache, which would keep what it gets. That cache may have had its invalidation first.
    OtherLoader,
}

pub(super) enum Lookup<V> {
    Hit(V),
    Miss(Turn),
}

struct Entry<V> {
    value: V,
    start: Start,
}

/// Evicts the least recently used entry beyond [`Config::max_entries`].
pub(super) struct Store<V> {
    config: Config,
    entries: LruCache<String, Entry<V>>,
    flights: Flights<V>,
    subscription: Currency,
    /// When the last heartbeat stops counting. None if none counts.
    vouched_until: Option<Millis>,
    is_closed: bool,
    stats: CacheStats,
}

impl<V: Clone> Store<V> {
    pub(super) fn new(config: Config) -> Self {
        Self {
            config,
            entries: LruCache::unbounded(),
            flights: Flights::new(),
            subscription: Currency::DISCONNECTED,
            vouched_until: None,
            is_closed: false,
            stats: CacheStats::default(),
        }
    }

    /// Call this before any other method, with the same time. Once no heartbeat counts, it empties the store, so that a
    /// heartbeat which was held up revives nothing.
    pub(super) fn handle_time(&mut self, now: Millis) {
        if self.vouched_until.take_if(|until| *until <= now).is_some() {
            self.flush();
        }
    }

    /// Why the cache is not current. None if it is.
    pub(super) fn reason(&self, now: Millis) -> Option<&'static str> {
        let lacks_relay = self.config.requires_relay && self.vouched_until.is_none();
        self.subscription.reason(now).or(lacks_relay.then_some(NO_RELAY))
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed
    }

    pub(super) fn stats(&self) -> CacheStats {
        CacheStats { entries: self.entries.len(), ..self.stats }
    }

    /// After a miss, the caller goes on as [`Flights`] describes.
    pub(super) fn lookup(&mut self, key: &str, caller: Caller, now: Millis) -> Lookup<V> {
        if self.reason(now).is_some() {
            self.stats.bypassed += 1;
            return Lookup::Miss(self.flights.join_bypass(key, now));
        }
        if caller == Caller::OtherLoader {
            // The new value replaces the entry, so no later read goes back.
            self.stats.bypassed += 1;
            self.drop_key(key);
            return Lookup::Miss(self.flights.join_miss(key, self.config.ttl_ms, now));
        }
        if let Some(entry) = self.entries.get(key) {
            if now.since(entry.start.at) < self.config.ttl_ms {
                self.stats.hits += 1;
                return Lookup::Hit(entry.value.clone());
            }
            self.entries.pop(key);
        }
        self.stats.misses += 1;
        Lookup::Miss(self.flights.join_miss(key, self.config.ttl_ms, now))
    }

    pub(super) fn poll(&mut self, turn: Turn, waker: &Waker, now: Millis) -> Step<V> {
        self.flights.poll(turn, waker, now)
    }

    pub(super) fn count_load(&mut self) {
        self.stats.loads += 1;
    }

    /// See [`Flights::accept_absence`].
    pub(super) fn accept_absence(&mut self, turn: Turn) {
        self.flights.accept_absence(turn);
    }

    pub(super) fn is_absent(&self, turn: Turn) -> bool {
        self.flights.is_absent(turn)
    }

    /// Returns what the caller of this load gets.
    pub(super) fn handle_success(&mut self, key: &str, turn: Turn, start: Start, value: V, now: Millis) -> V {
        self.handle_result(key, turn, start, Some(&value), now).unwrap_or(value)
    }

    /// `result` is None for an absent key. Returns what the caller gets in its place, if another load has succeeded first.
    pub(super) fn handle_result(
        &mut self,
        key: &str,
        turn: Turn,
        start: Start,
        result: Option<&V>,
        now: Millis,
    ) -> Option<V> {
        if let Some(first) = self.flights.first_success(turn) {
            return Some(first);
        }
        match (self.flights.handle_result(turn, start, result, now)?, result) {
            (Effect::Keep, Some(value)) => self.keep(key, Entry { value: value.clone(), start }),
            (Effect::Supersede(serial), _) if self.entries.peek(key).is_some_and(|old| old.start.serial < serial) => {
                self.entries.pop(key);
            }
            (Effect::Keep | Effect::Supersede(_), _) => {}
        }
        None
    }

    pub(super) fn handle_failure(&mut self, turn: Turn, start: Start, now: Millis) {
        self.flights.handle_failure(turn, start, now);
    }

    pub(super) fn leave(&mut self, turn: Turn, now: Millis) {
        self.flights.leave(turn, now);
    }

    pub(super) fn handle_invalidation(&mut self, invalidation: &Invalidation) {
        let Invalidation::Keys(keys) = invalidation else { return self.flush() };
        for key in keys {
            self.drop_key(key);
        }
    }

    pub(super) fn handle_heartbeat(&mut self, now: Millis) {
        if self.config.requires_relay && self.subscription.reason(now).is_none() {
            self.vouched_until = Some(now.after(HEARTBEAT_MS));
        }
    }

    pub(super) fn set_currency(&mut self, subscription: Currency) {
        if self.is_closed {
            return;
        }
        self.subscription = subscription;
        // Behind a cut, the mesh can lose a message without a gap.
        if subscription == Currency::Lost(Cause::Isolated.label()) {
            self.flush();
        }
    }

    pub(super) fn close(&mut self) {
        self.set_currency(Currency::DISCONNECTED);
        self.is_closed = true;
        self.entries.clear();
        self.flights.detach_all();
    }

    #[cfg(test)]
    pub(super) fn has_flights(&self) -> bool {
        !self.flights.is_empty()
    }

    fn keep(&mut self, key: &str, entry: Entry<V>) {
        self.entries.put(key.to_owned(), entry);
        if self.entries.len() > self.config.max_entries {
            self.entries.pop_lru();
            self.stats.evictions += 1;
        }
    }

    fn drop_key(&mut self, key: &str) {
        self.entries.pop(key);
        self.flights.detach(key);
    }

    fn flush(&mut self) {
        self.stats.flushes += u64::from(!self.entries.is_empty());
        self.entries.clear();
        self.flights.detach_all();
    }
}
