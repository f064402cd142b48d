//! A [`Store`] that tasks share, with its clock.

use std::collections::HashMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

use overlay_protocol::time::{Millis, Time};
use overlay_transport::system::clock::Clock;
use tokio::sync::Notify;
use tokio::time::sleep_until;

use super::flights::{Start, Step, Turn};
use super::store::{Caller, Config, Lookup, Store};
use crate::elapsed::ElapsedClock;

/// The store has each value in an [`Arc`], so that no application's `clone` runs under the lock.
pub(super) struct LockedStore<V> {
    state: Mutex<State<V>>,
    /// The cache may have become current, or was closed.
    pub(super) changed: Notify,
}

struct State<V> {
    clock: ElapsedClock,
    store: Store<Arc<V>>,
}

impl<V> LockedStore<V> {
    pub(super) fn new(config: Config) -> Self {
        let state = State { clock: ElapsedClock::new(Clock::start()), store: Store::new(config) };
        Self { state: Mutex::new(state), changed: Notify::new() }
    }

    pub(super) fn with<T>(&self, work: impl FnOnce(&mut Store<Arc<V>>, Time) -> T) -> T {
        let mut state = self.lock();
        let time = state.clock.time();
        state.store.handle_time(time.now);
        work(&mut state.store, time)
    }

    /// Like [`Self::with`], for work that may end a wait until the cache is current.
    pub(super) fn update(&self, work: impl FnOnce(&mut Store<Arc<V>>, Time)) {
        self.with(work);
        self.changed.notify_waiters();
    }

    /// Returns the key's entry, or else the read that must get it.
    pub(super) fn lookup<'a>(&'a self, key: &'a str, caller: Caller) -> Result<Arc<V>, Read<'a, V>> {
        let lookup = self.with(|store, time| store.lookup(key, caller, time.now));
        self.entry_or_read(key, lookup)
    }

    /// Like [`Self::lookup`] for each key, for reads that also share an absence. It takes one lock, so that two callers of
    /// the same keys don't get some each.
    pub(super) fn lookup_all<'a>(&'a self, keys: &'a [String], caller: Caller) -> Vec<Result<Arc<V>, Read<'a, V>>> {
        let mut lookups = Vec::new();
        self.with(|store, time| {
            for key in keys {
                let lookup = store.lookup(key, caller, time.now);
                if let Lookup::Miss(turn) = lookup {
                    store.accept_absence(turn);
                }
                lookups.push(lookup);
            }
        });
        keys.iter().zip(lookups).map(|(key, lookup)| self.entry_or_read(key, lookup)).collect()
    }

    /// Reports the result of a load of many keys, and returns what its caller gets. It takes one lock, so that a waiter
    /// who must load next learns of all its keys at once.
    pub(super) fn finish_all(
        &self,
        reads: &[(Read<'_, V>, Start)],
        mut loaded: HashMap<String, V>,
    ) -> Vec<(String, Arc<V>)> {
        let mut values = Vec::new();
        self.with(|store, time| {
            for (read, start) in reads {
                let own = loaded.remove(read.key).map(Arc::new);
                let first = store.handle_result(read.key, read.turn, *start, own.as_ref(), time.now);
                if let Some(value) = first.or(own) {
                    values.push((read.key.to_owned(), value));
                }
            }
        });
        values
    }

    /// Like [`Self::finish_all`], for a load that has failed.
    pub(super) fn fail_all(&self, reads: &[(Read<'_, V>, Start)]) {
        self.with(|store, time| {
            for (read, start) in reads {
                store.handle_failure(read.turn, *start, time.now);
            }
        });
    }

    fn entry_or_read<'a>(&'a self, key: &'a str, lookup: Lookup<Arc<V>>) -> Result<Arc<V>, Read<'a, V>> {
        match lookup {
            Lookup::Hit(value) => Ok(value),
            Lookup::Miss(turn) => Err(Read { store: self, key, turn }),
        }
    }

    /// Waits until one read is ready.
    pub(super) async fn wait_for(&self, read: &Read<'_, V>) -> Ready<V> {
        self.wait(|store, waker, now| Ready::of(store.poll(read.turn, waker, now))).await
    }

    /// Waits until any of the reads need not wait. Returns an item for each.
    pub(super) async fn wait_for_any(&self, reads: &[Read<'_, V>]) -> Vec<Progress<V>> {
        self.wait(|store, waker, now| {
            let mut steps = Vec::new();
            for read in reads {
                if store.is_absent(read.turn) {
                    steps.push(Progress::Absent);
                    continue;
                }
                let step = Ready::of(store.poll(read.turn, waker, now));
                steps.push(step.map_or_else(Progress::Waiting, Progress::Ready));
            }
            let mut due = Millis::NEVER;
            for step in &steps {
                let Progress::Waiting(until) = step else { return Ok(steps) };
                due = due.min(*until);
            }
            Err(due)
        })
        .await
    }

    /// Calls `poll` until it has a result. Its error is the time for the next call, unless the waker is woken before.
    async fn wait<T>(&self, mut poll: impl FnMut(&mut Store<Arc<V>>, &Waker, Millis) -> Result<T, Millis>) -> T {
        let mut timer = pin!(None);
        poll_fn(|context| {
            let due = match self.with(|store, time| poll(store, context.waker(), time.now)) {
                Ok(result) => return Poll::Ready(result),
                Err(due) => self.lock().clock.instant_at(due),
            };
            timer.set(Some(sleep_until(due)));
            if timer.as_mut().as_pin_mut().is_some_and(|timer| timer.poll(context).is_ready()) {
                context.waker().wake_by_ref();
            }
            Poll::Pending
        })
        .await
    }

    fn lock(&self) -> MutexGuard<'_, State<V>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// How far one of several reads has got.
pub(super) enum Progress<V> {
    Ready(Ready<V>),
    Absent,
    /// It must be polled again at this time.
    Waiting(Millis),
}

/// How a read goes on after its wait.
pub(super) enum Ready<V> {
    Share(Arc<V>),
    Load(Start),
}

impl<V> Ready<V> {
    fn of(step: Step<Arc<V>>) -> Result<Self, Millis> {
        match step {
            Step::Share(value) => Ok(Self::Share(value)),
            Step::Load(start) => Ok(Self::Load(start)),
            Step::Wait(until) => Err(until),
        }
    }
}

/// The read of a key that was no hit. Dropping it leaves its flight, also after a cancellation or a panic.
pub(super) struct Read<'a, V> {
    store: &'a LockedStore<V>,
    pub(super) key: &'a str,
    turn: Turn,
}

impl<V> Read<'_, V> {
    /// Returns what the caller gets.
    pub(super) fn succeed(self, start: Start, value: V) -> Arc<V> {
        let value = Arc::new(value);
        self.store.with(|store, time| store.handle_success(self.key, self.turn, start, value, time.now))
    }

    pub(super) fn fail(self, start: Start) {
        self.store.with(|store, time| store.handle_failure(self.turn, start, time.now));
    }
}

impl<V> Drop for Read<'_, V> {
    fn drop(&mut self) {
        self.store.with(|store, time| store.leave(self.turn, time.now));
    }
}
