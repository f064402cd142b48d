//! What all clones of a client know of values: the [`View`] of each tenant, with its mirrors.
//!
//! Requests, mirrors and watches run on different tasks, but each must see what the others have learnt. So one lock guards
//! all views. It is held for one update or one batch of changes.
//!
//! A mirror is read in these steps:
//!
//! 1. [`ValueViews::open_reader`] finds a mirror with the wanted [`MirrorSpec`], or adds one and starts its task.
//! 2. The task passes each update of its daemon to [`ValueViews::handle_update`], which wakes the readers that it concerns.
//! 3. Each reader holds a [`MirrorHandle`], and so does `Copies`. The mirror ends when its last handle is dropped.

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

use super::copy_tokens::CopyTokens;
use super::error::ValueError;
use super::mirror_spec::{MirrorKey, MirrorSignals, MirrorSpec, MirrorStatus};
use super::shared_memory::SharedMemory;
use super::token_snapshot::{AcceptedToken, TokenSnapshot};
use crate::elapsed::ElapsedClock;

/// How many mirrors a client may have. Each needs a session.
const MAX_MIRRORS: usize = 128;

/// Owns a mirror and the task that fills it. Dropping it ends both, and takes the lock of [`ValueViews`].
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
        state.tokens.remove(self.id);
        state.view(self.id.tenant).remove_mirror(self.id.mirror);
        state.count_memory();
    }
}

/// A new reader of a mirror. Pass it to [`ValueViews::close_reader`] when it is no longer needed.
pub(super) struct OpenedReader {
    pub(super) handle: Arc<MirrorHandle>,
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

/// What a new reader needs in order to share a mirror.
struct RunningMirror {
    spec: MirrorSpec,
    handle: Weak<MirrorHandle>,
    signals: MirrorSignals,
}

impl RunningMirror {
    fn serves(&self, spec: &MirrorSpec) -> bool {
        self.spec == *spec && !self.signals.has_ended()
    }
}

struct State {
    clock: ElapsedClock,
    views: BTreeMap<TenantId, View>,
    mirrors: BTreeMap<MirrorKey, RunningMirror>,
    tokens: CopyTokens,
    /// How to wake each open reader.
    readers: BTreeMap<(TenantId, ReaderId), Arc<Notify>>,
    memory: Option<SharedMemory>,
    /// If set, this limit replaces the one with which the task of each mirror was started.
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

    fn find_mirror(&self, spec: &MirrorSpec) -> Option<(&MirrorKey, &RunningMirror)> {
        self.mirrors.iter().find(|(_, running)| running.serves(spec))
    }

    fn is_running(&self, id: MirrorKey) -> bool {
        self.mirrors.get(&id).is_some_and(|running| !running.signals.has_ended())
    }

    /// Keeps a copy from evicting the keys that are still watched with an earlier token. Those watches will come back with
    /// the renewed token, and should find their keys in its copy.
    fn keep_watched(&mut self, copy: MirrorKey, now: Millis) {
        let Some(view) = self.views.get_mut(&copy.tenant) else { return };
        for earlier in self.tokens.replaced_by(copy) {
            view.keep_watched(copy.mirror, earlier.mirror, now);
        }
    }

    fn end_mirror(&mut self, id: MirrorKey, error: ValueError) {
        self.tokens.remove(id);
        if let Some(running) = self.mirrors.get(&id) {
            running.signals.status.send_replace(MirrorStatus::Ended(error));
        }
        if let Some(mirror) = self.view(id.tenant).mirror(id.mirror) {
            mirror.evict_all();
        }
    }
}

/// The views of all tenants, behind one lock.
pub(crate) struct ValueViews {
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
            tokens: CopyTokens::default(),
            readers: BTreeMap::new(),
            memory: None,
            max_watched_bytes: None,
        };
        Self { state: Mutex::new(state) }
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

    /// Like [`Self::with_view`], for one mirror. None if its last handle has been dropped.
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
        let is_usable = |id: &MirrorKey| id.tenant == tenant && state.is_running(*id);
        let id = state.tokens.readable_with(token, time.unix_ms).find(is_usable)?;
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
        let Some((id, running)) = state.find_mirror(copy) else { return true };
        let has_other_token = state.tokens.get(*id).is_some_and(|accepted| accepted.hash != token.hash);
        if has_other_token {
            running.signals.wake_task.notify_one();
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
        // Dropping a handle takes the lock. So `handle` is declared before the guard, and is dropped after it.
        let handle;
        let mut state = self.lock();
        let now = state.clock.time().now;
        let mut serving = state.mirrors.values().filter(|running| running.serves(spec));
        let existing = serving.find_map(|running| running.handle.upgrade());
        handle = match existing {
            Some(handle) => handle,
            None => self.add_mirror(&mut state, spec, now, task)?,
        };

        let Some(reader) = state.view(spec.tenant).open(handle.id.mirror, keys, now) else {
            let reason = format!("one token watches at most {MAX_WATCHED_KEYS} keys at a time: watch their prefix");
            return Err(ValueError::Unavailable(reason));
        };
        let changed = Arc::new(Notify::new());
        state.readers.insert((spec.tenant, reader.id()), Arc::clone(&changed));
        handle.signals.wake_task.notify_one();
        Ok(OpenedReader { handle: Arc::clone(&handle), reader, changed })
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
        let handle = Arc::new(MirrorHandle { views: Arc::clone(self), id, signals: signals.clone(), _task: tasks });
        state.mirrors.insert(id, RunningMirror { spec: spec.clone(), handle: Arc::downgrade(&handle), signals });
        Ok(handle)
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
        if !state.mirrors.contains_key(&id) {
            return;
        }
        let token_before = state.tokens.insert(id, token);
        if token_before.is_none()
            && let Some(predecessor) = state.tokens.predecessor(id)
        {
            let now = state.clock.time().now;
            state.with_view(id.tenant, |view| view.inherit(id.mirror, predecessor.mirror, now));
        }
    }

    /// Stops reads from a mirror whose token a daemon has refused, until one accepts the next token.
    pub(super) fn handle_refused_token(&self, id: MirrorKey) {
        self.lock().tokens.remove(id);
        self.with_mirror(id, |mirror, _| mirror.handle_refusal());
    }

    /// Evicts the keys that a mirror no longer needs, and ends the mirror if none is left. Returns whether it has ended.
    pub(super) fn evict_idle(&self, id: MirrorKey) -> bool {
        let mut state = self.lock();
        let time = state.clock.time();
        let has_expired = state.tokens.get(id).is_some_and(|token| token.has_expired(time.unix_ms));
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
