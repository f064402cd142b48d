//! What all clones of a client know of values.
//!
//! Requests, mirrors and watches run on different tasks, but each must see what the others have learnt. So one lock
//! guards the protocol's [`View`] of each tenant, together with the registry of mirrors and readers. It is held for one
//! update or one batch of changes.
//!
//! The registry doesn't own the mirrors. Watches and `Copies` do, and a mirror ends when its last owner drops it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use futures::FutureExt;
use overlay_protocol::client::values::{MAX_WATCHED_KEYS, Mirror, MirrorId, Reader, ReaderId, StaleSession, View};
use overlay_protocol::identity::{TenantId, TopicFilter};
use overlay_protocol::time::{Millis, Time};
use overlay_protocol::values::Update;
use overlay_transport::system::clock::Clock;
use overlay_transport::system::restart::catch_panic;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::error::ValueError;
use super::mirror_spec::{MirrorKey, MirrorSignals, MirrorSpec, MirrorStatus};
use super::sessions::RequestSessions;
use super::shared_memory::SharedMemory;
use super::token_snapshot::{AcceptedToken, TokenSnapshot};
use crate::elapsed::ElapsedClock;

/// How many mirrors a client may have. Each needs a session.
const MAX_MIRRORS: usize = 128;

/// Owns a mirror and the task that fills it. Dropping it ends both, and takes the lock of the views.
pub(super) struct MirrorHandle {
    pub(super) views: Arc<ValueViews>,
    pub(super) id: MirrorKey,
    pub(super) signals: MirrorSignals,
    _task: JoinSet<()>,
}

impl Drop for MirrorHandle {
    fn drop(&mut self) {
        let mut state = self.views.lock();
        state.mirrors.remove(&self.id);
        state.view(self.id.tenant).remove_mirror(self.id.mirror);
        state.count_memory();
    }
}

/// A new reader of a mirror. Pass it to [`ValueViews::close_reader`] when it is no longer needed.
pub(super) struct OpenedReader {
    pub(super) mirror: Arc<MirrorHandle>,
    pub(super) reader: Reader,
    /// Wakes the reader when the mirror has changes for it.
    pub(super) changed: Arc<Notify>,
}

/// What all mirrors hold together.
pub(super) struct MirroredSize {
    pub(super) entries: u64,
    pub(super) bytes: u64,
}

/// Whether a read may add its key to a copy.
pub(super) enum CopyRoom {
    Available,
    Full,
    /// The token has no copy so far.
    NoCopy,
}

/// The entry of a mirror in the registry.
struct Registration {
    spec: MirrorSpec,
    /// The token that may read this mirror. Only a copy has one, and only after a daemon has accepted it.
    accepted_token: Option<AcceptedToken>,
    mirror: Weak<MirrorHandle>,
    signals: MirrorSignals,
}

impl Registration {
    fn serves(&self, spec: &MirrorSpec) -> bool {
        self.spec == *spec && !self.signals.has_ended()
    }

    fn is_readable_with(&self, token: &TokenSnapshot, time: Time) -> bool {
        let Some(accepted) = &self.accepted_token else { return false };
        accepted.hash == token.hash && !accepted.has_expired(time.unix_ms) && !self.signals.has_ended()
    }
}

struct State {
    clock: ElapsedClock,
    views: BTreeMap<TenantId, View>,
    mirrors: BTreeMap<MirrorKey, Registration>,
    /// How to wake each open reader.
    readers: BTreeMap<(TenantId, ReaderId), Arc<Notify>>,
    memory: Option<SharedMemory>,
    /// Takes the place of the limit with which a mirror has begun.
    max_watched_bytes: Option<u64>,
}

impl State {
    fn view(&mut self, tenant: TenantId) -> &mut View {
        self.views.entry(tenant).or_default()
    }

    /// Runs `work` on a tenant's view, and then wakes the readers for which something has changed.
    fn with_view<T>(&mut self, tenant: TenantId, work: impl FnOnce(&mut View) -> T) -> T {
        let view = self.views.entry(tenant).or_default();
        let result = work(view);
        for reader in view.take_woken() {
            if let Some(changed) = self.readers.get(&(tenant, reader)) {
                changed.notify_one();
            }
        }
        self.count_memory();
        result
    }

    fn count_memory(&mut self) {
        if let Some(memory) = &mut self.memory {
            memory.update(self.views.values().map(View::memory).sum(), self.mirrors.len());
        }
    }

    fn find_mirror(&self, spec: &MirrorSpec) -> Option<(&MirrorKey, &Registration)> {
        self.mirrors.iter().find(|(_, registration)| registration.serves(spec))
    }

    /// Finds the copy of an earlier token that `token` replaces. If there are several, the token that expires last
    /// wins.
    fn predecessor(&self, tenant: TenantId, token: &AcceptedToken) -> Option<MirrorId> {
        let renewable = self.mirrors.iter().filter_map(|(id, registration)| {
            let earlier_token = registration.accepted_token.as_ref()?;
            let is_renewable = id.tenant == tenant && token.renews(earlier_token);
            is_renewable.then_some((earlier_token.claims.exp, id.mirror))
        });
        let (_, mirror) = renewable.max()?;
        Some(mirror)
    }

    /// Keeps in the copy `id` what is still watched with the tokens that its token has replaced.
    fn keep_watched(&mut self, id: MirrorKey, now: Millis) {
        let Some(token) = self.mirrors.get(&id).and_then(|mirror| mirror.accepted_token.as_ref()) else { return };
        let Some(view) = self.views.get_mut(&id.tenant) else { return };
        for (other, registration) in &self.mirrors {
            let is_earlier = registration.accepted_token.as_ref().is_some_and(|earlier| token.renews(earlier));
            if is_earlier && other.tenant == id.tenant && *other != id {
                view.keep_watched(id.mirror, other.mirror, now);
            }
        }
    }

    fn end_mirror(&mut self, id: MirrorKey, error: ValueError) {
        if let Some(registration) = self.mirrors.get_mut(&id) {
            registration.accepted_token = None;
            registration.signals.status.send_replace(MirrorStatus::Ended(error));
        }
        if let Some(mirror) = self.view(id.tenant).mirror(id.mirror) {
            mirror.evict_all();
        }
    }
}

pub(crate) struct ValueViews {
    /// The sessions for requests, which all clones share too.
    pub(super) sessions: RequestSessions,
    state: Mutex<State>,
}

/// Access to the views.
impl ValueViews {
    pub(crate) fn new(clock: Clock) -> Self {
        let clock = ElapsedClock::new(clock);
        let state = State {
            clock,
            views: BTreeMap::new(),
            mirrors: BTreeMap::new(),
            readers: BTreeMap::new(),
            memory: None,
            max_watched_bytes: None,
        };
        Self { sessions: RequestSessions::new(), state: Mutex::new(state) }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn time(&self) -> Time {
        self.lock().clock.time()
    }

    pub(super) fn instant_at(&self, at: Millis) -> Instant {
        self.lock().clock.instant_at(at)
    }

    /// Converts an instant. None if the machine may have stood still since then.
    pub(super) fn millis_at(&self, at: Instant) -> Option<Millis> {
        let mut state = self.lock();
        // The clock notices a standstill only when it is read.
        state.clock.time();
        state.clock.millis_at(at)
    }

    /// Runs `work` on a tenant's view, and then wakes the readers for which something has changed.
    pub(super) fn with_view<T>(&self, tenant: TenantId, work: impl FnOnce(&mut View, Time) -> T) -> T {
        let mut state = self.lock();
        let time = state.clock.time();
        state.with_view(tenant, |view| work(view, time))
    }

    /// Like [`Self::with_view`], for one mirror. None if that mirror has been dropped.
    pub(super) fn with_mirror<T>(&self, id: MirrorKey, work: impl FnOnce(&mut Mirror, Time) -> T) -> Option<T> {
        self.with_view(id.tenant, |view, time| {
            let mirror = view.mirror(id.mirror)?;
            Some(work(mirror, time))
        })
    }

    /// Runs `read` on the copy of `token`. None unless a daemon has accepted that token, and it has neither expired nor
    /// been refused since.
    pub(super) fn read_copy<T>(
        &self,
        tenant: TenantId,
        token: &TokenSnapshot,
        read: impl FnOnce(&mut View, MirrorId, Time) -> Option<T>,
    ) -> Option<T> {
        let mut state = self.lock();
        let time = state.clock.time();
        let (&id, _) =
            state.mirrors.iter().find(|(id, mirror)| id.tenant == tenant && mirror.is_readable_with(token, time))?;
        state.with_view(tenant, |view| read(view, id.mirror, time))
    }

    pub(super) fn count_in(&self, memory: SharedMemory) {
        let mut state = self.lock();
        state.memory = Some(memory);
        state.count_memory();
    }

    /// Whether the budget that the mirrors share with others has no room for an update.
    pub(super) fn lacks_room(&self) -> bool {
        let lacks_room = self.lock().memory.as_ref().map(|memory| Arc::clone(&memory.lacks_room));
        lacks_room.is_some_and(|lacks_room| lacks_room())
    }

    pub(super) fn limit_watches(&self, max_bytes: Option<u64>) {
        self.lock().max_watched_bytes = max_bytes;
    }

    /// Evicts about `bytes` of what no watch needs.
    pub(super) fn evict_reads(&self, tenant: TenantId, bytes: u64) {
        self.with_view(tenant, |view, time| view.evict_reads(view.mirrored_bytes().saturating_sub(bytes), time.now));
    }

    pub(super) fn size(&self) -> MirroredSize {
        let state = self.lock();
        let entries = state.views.values().map(View::mirrored_entries).sum();
        let bytes = state.views.values().map(View::mirrored_bytes).sum();
        MirroredSize { entries, bytes }
    }
}

/// What readers call.
impl ValueViews {
    /// Checks whether `copy` exists and has room for the key of a read. `max_bytes` is the limit for all mirrors
    /// together.
    pub(super) fn room_for_read(&self, copy: &MirrorSpec, max_bytes: u64) -> CopyRoom {
        let state = self.lock();
        let Some((id, _)) = state.find_mirror(copy) else { return CopyRoom::NoCopy };
        let Some(view) = state.views.get(&id.tenant) else { return CopyRoom::NoCopy };
        if view.takes_reads(id.mirror, max_bytes) { CopyRoom::Available } else { CopyRoom::Full }
    }

    /// Whether a watch of `keys` may read from `copy`.
    ///
    /// It may not if the token's file has changed since a daemon accepted it. The copy's task is then woken, so that it
    /// presents the new token.
    pub(super) fn admit_watch(&self, copy: &MirrorSpec, token: &TokenSnapshot, keys: &[TopicFilter]) -> bool {
        let state = self.lock();
        let Some((id, registration)) = state.find_mirror(copy) else { return true };
        let has_other_token = registration.accepted_token.as_ref().is_some_and(|accepted| accepted.hash != token.hash);
        if has_other_token {
            registration.signals.wake_task.notify_one();
            return false;
        }
        state.views.get(&id.tenant).is_some_and(|view| view.takes_watch(id.mirror, keys))
    }

    /// Opens a reader of `keys` at the mirror with this spec. If there is no such mirror, this adds one, and spawns the
    /// future that `task` returns to fill it.
    pub(super) fn open_reader<F: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        spec: &MirrorSpec,
        keys: Vec<TopicFilter>,
        task: impl FnOnce(MirrorKey, MirrorSignals) -> F,
    ) -> Result<OpenedReader, ValueError> {
        // Dropping a mirror takes the lock. So `mirror` is declared before the guard, and is dropped after it.
        let mirror;
        let mut state = self.lock();
        let now = state.clock.time().now;
        let serving = state.mirrors.values().filter(|registration| registration.serves(spec));
        let existing = serving.map(|registration| &registration.mirror).find_map(Weak::upgrade);
        mirror = match existing {
            Some(mirror) => mirror,
            None => self.add_mirror(&mut state, spec, now, task)?,
        };

        let Some(reader) = state.view(spec.tenant).open(mirror.id.mirror, keys, now) else {
            let reason = format!("one token watches at most {MAX_WATCHED_KEYS} keys at a time: watch their prefix");
            return Err(ValueError::Unavailable(reason));
        };
        let changed = Arc::new(Notify::new());
        state.readers.insert((spec.tenant, reader.id()), Arc::clone(&changed));
        mirror.signals.wake_task.notify_one();
        Ok(OpenedReader { mirror: Arc::clone(&mirror), reader, changed })
    }

    fn add_mirror<F: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        state: &mut State,
        spec: &MirrorSpec,
        now: Millis,
        task: impl FnOnce(MirrorKey, MirrorSignals) -> F,
    ) -> Result<Arc<MirrorHandle>, ValueError> {
        if state.mirrors.len() >= MAX_MIRRORS {
            let reason = format!("{MAX_MIRRORS} different watches or tokens are in use, and each needs a session");
            return Err(ValueError::Unavailable(reason));
        }
        let mirror = state.view(spec.tenant).add_mirror(now);
        let id = MirrorKey { tenant: spec.tenant, mirror };
        let signals = MirrorSignals::new();
        let mut tasks = JoinSet::new();
        tasks.spawn(catch_panic(task(id, signals.clone())).map(drop));
        let mirror = Arc::new(MirrorHandle { views: Arc::clone(self), id, signals: signals.clone(), _task: tasks });
        let registration =
            Registration { spec: spec.clone(), accepted_token: None, mirror: Arc::downgrade(&mirror), signals };
        state.mirrors.insert(id, registration);
        Ok(mirror)
    }

    pub(super) fn close_reader(&self, id: MirrorKey, reader: &Reader) {
        self.lock().readers.remove(&(id.tenant, reader.id()));
        self.with_mirror(id, |mirror, time| mirror.close(reader, time.now));
    }
}

/// What the tasks of mirrors call.
impl ValueViews {
    /// Passes an update to a mirror, and keeps all mirrors within `max_bytes` and the shared memory.
    pub(super) fn handle_update(&self, id: MirrorKey, update: Update, max_bytes: u64) -> Result<(), StaleSession> {
        let mut state = self.lock();
        let time = state.clock.time();
        let max_bytes = state.max_watched_bytes.unwrap_or(max_bytes);
        let before = state.view(id.tenant).mirrored_bytes();
        let after = state.with_view(id.tenant, |view| {
            view.handle_update(id.mirror, update, time)?;
            view.make_room(id.mirror, max_bytes, time.now);
            Ok(view.mirrored_bytes())
        })?;
        if let Some(max_bytes) = state.memory.as_ref().and_then(|memory| memory.max_mirrored(before, after)) {
            state.with_view(id.tenant, |view| view.make_room(id.mirror, max_bytes, time.now));
        }
        Ok(())
    }

    /// Lets `token` read the copy `id`, because a daemon has accepted it.
    ///
    /// A renewed fixed token gets a copy of its own. That inherits the values of the previous token's copy, so that
    /// they needn't be downloaded again.
    pub(super) fn handle_accepted_token(&self, id: MirrorKey, token: AcceptedToken) {
        let mut state = self.lock();
        let predecessor = state.predecessor(id.tenant, &token);
        let Some(registration) = state.mirrors.get_mut(&id) else { return };
        let had_token = registration.accepted_token.is_some();
        registration.accepted_token = Some(token);
        if !had_token && let Some(predecessor) = predecessor {
            let now = state.clock.time().now;
            state.with_view(id.tenant, |view| view.inherit(id.mirror, predecessor, now));
        }
    }

    /// Stops reads from a mirror whose token a daemon has refused, until one accepts the next token.
    pub(super) fn handle_refused_token(&self, id: MirrorKey) {
        if let Some(registration) = self.lock().mirrors.get_mut(&id) {
            registration.accepted_token = None;
        }
        self.with_mirror(id, |mirror, _| mirror.handle_refusal());
    }

    /// Evicts the keys that a mirror no longer needs, and ends the mirror if none is left. Returns whether it has ended.
    pub(super) fn evict_idle(&self, id: MirrorKey) -> bool {
        let mut state = self.lock();
        let time = state.clock.time();
        let token = state.mirrors.get(&id).and_then(|registration| registration.accepted_token.as_ref());
        let has_expired = token.is_some_and(|token| token.has_expired(time.unix_ms));
        state.keep_watched(id, time.now);
        let Some(mirror) = state.view(id.tenant).mirror(id.mirror) else { return true };
        if has_expired {
            mirror.evict_all();
        }
        mirror.evict_idle(time.now);
        if !mirror.is_unused() {
            return false;
        }
        // The lock is still held, so no reader can have opened since the check.
        state.end_mirror(id, ValueError::watch_ended());
        true
    }

    /// Ends a mirror for good. Its readers get `error`.
    pub(super) fn end_mirror(&self, id: MirrorKey, error: ValueError) {
        self.lock().end_mirror(id, error);
    }
}

impl std::fmt::Debug for ValueViews {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ValueViews").finish_non_exhaustive()
    }
}
