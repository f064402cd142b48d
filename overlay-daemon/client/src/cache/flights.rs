//! Decides which callers load a key, and which share another's load.
//!
//! A *flight* has the callers of one key that may share a result. One of them loads, and all get the first success. After
//! an error, each loads for itself. If the newest load is cancelled or slow, one waiter starts another, since that waiter
//! may hold what the loader needs. In a flight that bypasses the cache, a load serves only those who came before it began.
//!
//! A caller joins a flight, calls [`Flights::poll`] until it has a value or must load, reports the load's outcome, and in
//! any case calls [`Flights::leave`]. So there are no more flights than callers.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::task::Waker;

use overlay_protocol::time::Millis;

/// After so long, a load may be stuck.
const SLOW_LOAD_MS: u64 = 1_000;

/// Names flights, callers and loads, in the order in which they began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Serial(u64);

/// One caller's membership in a flight.
#[derive(Clone, Copy, Debug)]
pub(super) struct Turn {
    flight: Serial,
    caller: Serial,
}

/// When a load began.
#[derive(Clone, Copy, Debug)]
pub(super) struct Start {
    pub(super) serial: Serial,
    pub(super) at: Millis,
}

/// What a caller does next.
pub(super) enum Step<V> {
    Share(V),
    Load(Start),
    /// It polls again when it is woken, and at this time at the latest.
    Wait(Millis),
}

/// What the result of a load means for the entry of its key.
pub(super) enum Effect {
    /// The value, if there is one, becomes the entry.
    Keep,
    /// The value is not kept. An entry whose load began before this may be older, and no read may go back to it.
    Supersede(Serial),
}

#[derive(Default)]
struct Waiter {
    waker: Option<Waker>,
    /// It reads many keys. For a read of one key, only its own loader can say what an absent key means.
    takes_absence: bool,
}

impl Waiter {
    fn wake(self) {
        if let Some(waker) = self.waker {
            waker.wake();
        }
    }
}

struct Flight<V> {
    key: Arc<str>,
    began_at: Millis,
    /// Its callers came while the cache was not in use.
    is_bypass: bool,
    waiters: BTreeMap<Serial, Waiter>,
    /// The results that callers have got from another's load. None stands for an absent key.
    shared: HashMap<Serial, Option<V>>,
    /// The callers that load, or were told to.
    loaders: Vec<Serial>,
    /// The last of those, until it has finished. Without one, nobody waits.
    newest: Option<Serial>,
    /// When one more waiter is told to load.
    slow_at: Millis,
    takes_newest: bool,
    /// The first success ends the flight, so a bypass has none.
    first: Option<V>,
}

impl<V: Clone> Flight<V> {
    fn release_one(&mut self, now: Millis) {
        // The oldest waiter must get its turn. But the newest may be the last loader itself, which reads its own key.
        let waiter = if self.takes_newest { self.waiters.pop_last() } else { self.waiters.pop_first() };
        let Some((caller, waiter)) = waiter else { return };
        self.takes_newest = !self.takes_newest;
        self.add_loader(caller, now);
        waiter.wake();
    }

    fn add_loader(&mut self, caller: Serial, now: Millis) {
        self.loaders.push(caller);
        self.newest = Some(caller);
        self.slow_at = now.after(SLOW_LOAD_MS);
    }

    fn remove_loader(&mut self, caller: Serial, now: Millis) {
        self.loaders.retain(|loader| *loader != caller);
        if self.newest.take_if(|newest| *newest == caller).is_some() {
            self.takes_newest = false;
            self.release_one(now);
        }
    }

    /// A load is fresh enough for the callers before this one.
    fn first_not_served_by(&self, start: Start) -> Serial {
        if self.is_bypass { start.serial } else { Serial(u64::MAX) }
    }

    fn share(&mut self, start: Start, result: Option<&V>) {
        let served = ..self.first_not_served_by(start);
        for (caller, waiter) in self.waiters.extract_if(served, |_, waiter| result.is_some() || waiter.takes_absence) {
            self.shared.insert(caller, result.cloned());
            waiter.wake();
        }
    }
}

pub(super) struct Flights<V> {
    all: HashMap<Serial, Flight<V>>,
    /// The flights that will fill an entry. An invalidation detaches one, so that nobody joins it and nothing is kept.
    attached: HashMap<Arc<str>, Serial>,
    bypasses: HashMap<Arc<str>, Serial>,
    last: Serial,
}

impl<V: Clone> Flights<V> {
    pub(super) fn new() -> Self {
        Self { all: HashMap::new(), attached: HashMap::new(), bypasses: HashMap::new(), last: Serial(0) }
    }

    /// Adds a caller that has missed a key. It shares no flight that is older than the entries' lifetime.
    pub(super) fn join_miss(&mut self, key: &str, ttl_ms: u64, now: Millis) -> Turn {
        let is_young = |id: &Serial| self.all.get(id).is_some_and(|flight| now.since(flight.began_at) < ttl_ms);
        if let Some(id) = self.attached.get(key).copied().filter(is_young) {
            return self.join(id, now);
        }
        let id = self.create(key, false, now);
        self.attached.insert(key.into(), id);
        self.join(id, now)
    }

    /// Adds a caller that may share only a load which begins from now on.
    pub(super) fn join_bypass(&mut self, key: &str, now: Millis) -> Turn {
        if let Some(&id) = self.bypasses.get(key) {
            return self.join(id, now);
        }
        let id = self.create(key, true, now);
        self.bypasses.insert(key.into(), id);
        self.join(id, now)
    }

    /// From now on, the caller must ask [`Self::is_absent`] before each poll.
    pub(super) fn accept_absence(&mut self, turn: Turn) {
        if let Some(waiter) = self.all.get_mut(&turn.flight).and_then(|flight| flight.waiters.get_mut(&turn.caller)) {
            waiter.takes_absence = true;
        }
    }

    /// Whether the caller has shared a load that has left its key out.
    pub(super) fn is_absent(&self, turn: Turn) -> bool {
        self.all.get(&turn.flight).is_some_and(|flight| matches!(flight.shared.get(&turn.caller), Some(None)))
    }

    pub(super) fn poll(&mut self, turn: Turn, waker: &Waker, now: Millis) -> Step<V> {
        if let Some(flight) = self.all.get_mut(&turn.flight) {
            if let Some(value) = flight.shared.get(&turn.caller).unwrap_or(&flight.first) {
                return Step::Share(value.clone());
            }
            if flight.slow_at <= now && flight.waiters.contains_key(&turn.caller) {
                flight.release_one(now);
            }
            if let Some(waiter) = flight.waiters.get_mut(&turn.caller) {
                waiter.waker = Some(waker.clone());
                return Step::Wait(flight.slow_at);
            }
        }
        Step::Load(Start { serial: self.next_serial(), at: now })
    }

    /// What the caller of a load gets in place of its own result, which may be newer than the entry.
    pub(super) fn first_success(&self, turn: Turn) -> Option<V> {
        self.all.get(&turn.flight)?.first.clone()
    }

    /// Takes the result of a load in a flight that has had no success. None stands for an absent key.
    pub(super) fn handle_result(
        &mut self,
        turn: Turn,
        start: Start,
        result: Option<&V>,
        now: Millis,
    ) -> Option<Effect> {
        let flight = self.all.get_mut(&turn.flight)?;
        if !flight.is_bypass {
            flight.first = result.cloned();
        }
        flight.share(start, result);

        // A load that an invalidation has overtaken must spare the flight that began after it, or a busy key would never
        // be kept again.
        let newer_than = if flight.is_bypass { Serial(u64::MAX) } else { start.serial };
        let attached = self.attached.get(&flight.key).copied();
        if attached.is_some_and(|attached| attached < newer_than) {
            self.attached.remove(&flight.key);
        }
        self.leave(turn, now);
        Some(if attached == Some(turn.flight) { Effect::Keep } else { Effect::Supersede(newer_than) })
    }

    /// The caller's load has failed, so all who have waited for it run their own.
    pub(super) fn handle_failure(&mut self, turn: Turn, start: Start, now: Millis) {
        let Some(flight) = self.all.get_mut(&turn.flight) else { return };
        let later = flight.waiters.split_off(&flight.first_not_served_by(start));
        for (caller, waiter) in std::mem::replace(&mut flight.waiters, later) {
            flight.add_loader(caller, now);
            waiter.wake();
        }
        // If the caller stayed, the next one could join meanwhile, and wait for a load that has ended.
        self.leave(turn, now);
    }

    /// Removes a caller. If it was the last to be told to load, a waiter is next.
    pub(super) fn leave(&mut self, turn: Turn, now: Millis) {
        let Some(flight) = self.all.get_mut(&turn.flight) else { return };
        flight.waiters.remove(&turn.caller);
        flight.shared.remove(&turn.caller);
        flight.remove_loader(turn.caller, now);
        if !flight.loaders.is_empty() || !flight.shared.is_empty() {
            return;
        }
        let joinable = if flight.is_bypass { &mut self.bypasses } else { &mut self.attached };
        if joinable.get(&flight.key) == Some(&turn.flight) {
            joinable.remove(&flight.key);
        }
        self.all.remove(&turn.flight);
    }

    pub(super) fn detach(&mut self, key: &str) {
        self.attached.remove(key);
    }

    pub(super) fn detach_all(&mut self) {
        self.attached.clear();
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty() && self.attached.is_empty() && self.bypasses.is_empty()
    }

    fn create(&mut self, key: &str, is_bypass: bool, now: Millis) -> Serial {
        let id = self.next_serial();
        let flight = Flight {
            key: key.into(),
            began_at: now,
            is_bypass,
            waiters: BTreeMap::new(),
            shared: HashMap::new(),
            loaders: Vec::new(),
            newest: None,
            slow_at: now,
            takes_newest: false,
            first: None,
        };
        self.all.insert(id, flight);
        id
    }

    fn join(&mut self, id: Serial, now: Millis) -> Turn {
        let caller = self.next_serial();
        match self.all.get_mut(&id) {
            Some(flight) if flight.newest.is_none() => flight.add_loader(caller, now),
            Some(flight) => drop(flight.waiters.insert(caller, Waiter::default())),
            None => {}
        }
        Turn { flight: id, caller }
    }

    fn next_serial(&mut self) -> Serial {
        self.last.0 += 1;
        self.last
    }
}
