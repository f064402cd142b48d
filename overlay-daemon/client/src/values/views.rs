//! What all clones of a client know of values.
//!
//! Requests, feeds and watches run on different tasks, but each must see what the others have learnt. So one lock
//! guards the core's [`View`] of each tenant, together with the registry of feeds and readers. It is held for one
//! update or one batch of changes.
//!
//! The registry doesn't own the feeds. Watches and `Copies` do, and a feed ends when its last owner drops it.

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
use super::feed::{FeedId, FeedSignals, FeedSpec, FeedStatus};
use super::sessions::RequestSessions;
use super::shared_memory::SharedMemory;
use super::token_snapshot::{AcceptedToken, TokenSnapshot};
use crate::elapsed::ElapsedClock;

/// How many feeds a client may have. Each needs a session.
const MAX_FEEDS: usize = 128;

/// Owns a mirror and the task that fills it. Dropping it ends both, and takes the cache's lock.
pub(super) struct Feed {
    pub(super) cache: Arc<Cache>,
    pub(super) id: FeedId,
    pub(super) signals: FeedSignals,
    _task: JoinSet<()>,
}

impl Drop for Feed {
    fn drop(&mut self) {
        let mut state = self.cache.lock();
        state.feeds.remove(&self.id);
        state.view(self.id.tenant).remove_mirror(self.id.mirror);
        state.count_memory();
    }
}

/// A new reader of a feed. Pass it to [`Cache::close_reader`] when it is no longer needed.
pub(super) struct OpenedReader {
    pub(super) feed: Arc<Feed>,
    pub(super) reader: Reader,
    /// Wakes the reader when the mirror has changes for it.
    pub(super) changed: Arc<Notify>,
}

/// What all mirrors hold together.
pub(super) struct CacheSize {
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

/// The entry of a feed in the registry.
struct Registration {
    spec: FeedSpec,
    /// The token that may read this feed. Only a copy has one, and only after a daemon has accepted it.
    accepted_token: Option<AcceptedToken>,
    feed: Weak<Feed>,
    signals: FeedSignals,
}

impl Registration {
    fn serves(&self, spec: &FeedSpec) -> bool {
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
    feeds: BTreeMap<FeedId, Registration>,
    /// How to wake each open reader.
    readers: BTreeMap<(TenantId, ReaderId), Arc<Notify>>,
    memory: Option<SharedMemory>,
    /// Takes the place of the limit with which a feed has begun.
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
            memory.update(self.views.values().map(View::memory).sum(), self.feeds.len());
        }
    }

    fn find_feed(&self, spec: &FeedSpec) -> Option<(&FeedId, &Registration)> {
        self.feeds.iter().find(|(_, registration)| registration.serves(spec))
    }

    /// Finds the copy of an earlier token that `token` replaces. If there are several, the token that expires last
    /// wins.
    fn predecessor(&self, tenant: TenantId, token: &AcceptedToken) -> Option<MirrorId> {
        let renewable = self.feeds.iter().filter_map(|(id, registration)| {
            let earlier_token = registration.accepted_token.as_ref()?;
            let is_renewable = id.tenant == tenant && token.renews(earlier_token);
            is_renewable.then_some((earlier_token.claims.exp, id.mirror))
        });
        let (_, mirror) = renewable.max()?;
        Some(mirror)
    }

    /// Keeps in the copy `id` what is still watched with the tokens that its token has replaced.
    fn keep_watched(&mut self, id: FeedId, now: Millis) {
        let Some(token) = self.feeds.get(&id).and_then(|feed| feed.accepted_token.as_ref()) else { return };
        let Some(view) = self.views.get_mut(&id.tenant) else { return };
        for (other, registration) in &self.feeds {
            let is_earlier = registration.accepted_token.as_ref().is_some_and(|earlier| token.renews(earlier));
            if is_earlier && other.tenant == id.tenant && *other != id {
                view.keep_watched(id.mirror, other.mirror, now);
            }
        }
    }

    fn end_feed(&mut self, id: FeedId, error: ValueError) {
        if let Some(registration) = self.feeds.get_mut(&id) {
            registration.accepted_token = None;
            registration.signals.status.send_replace(FeedStatus::Ended(error));
        }
        if let Some(mirror) = self.view(id.tenant).mirror(id.mirror) {
            mirror.evict_all();
        }
    }
}

pub(crate) struct Cache {
    /// The sessions for requests, which all clones share too.
    pub(super) sessions: RequestSessions,
    state: Mutex<State>,
}

/// Access to the views.
impl Cache {
    pub(crate) fn new(clock: Clock) -> Self {
        let clock = ElapsedClock::new(clock);
        let state = State {
            clock,
            views: BTreeMap::new(),
            feeds: BTreeMap::new(),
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

    /// Like [`Self::with_view`], for the mirror of one feed. None if that feed has been dropped.
    pub(super) fn with_mirror<T>(&self, id: FeedId, work: impl FnOnce(&mut Mirror, Time) -> T) -> Option<T> {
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
            state.feeds.iter().find(|(id, feed)| id.tenant == tenant && feed.is_readable_with(token, time))?;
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

    pub(super) fn size(&self) -> CacheSize {
        let state = self.lock();
        let entries = state.views.values().map(View::mirrored_entries).sum();
        let bytes = state.views.values().map(View::mirrored_bytes).sum();
        CacheSize { entries, bytes }
    }
}

/// What readers call.
impl Cache {
    /// Checks whether `copy` exists and has room for the key of a read. `max_bytes` is the limit for all mirrors
    /// together.
    pub(super) fn room_for_read(&self, copy: &FeedSpec, max_bytes: u64) -> CopyRoom {
        let state = self.lock();
        let Some((id, _)) = state.find_feed(copy) else { return CopyRoom::NoCopy };
        let Some(view) = state.views.get(&id.tenant) else { return CopyRoom::NoCopy };
        if view.takes_reads(id.mirror, max_bytes) { CopyRoom::Available } else { CopyRoom::Full }
    }

    /// Whether a watch of `keys` may read from `copy`.
    ///
    /// It may not if the token's file has changed since a daemon accepted it. The copy's task is then woken, so that it
    /// presents the new token.
    pub(super) fn admit_watch(&self, copy: &FeedSpec, token: &TokenSnapshot, keys: &[TopicFilter]) -> bool {
        let state = self.lock();
        let Some((id, registration)) = state.find_feed(copy) else { return true };
        let has_other_token = registration.accepted_token.as_ref().is_some_and(|accepted| accepted.hash != token.hash);
        if has_other_token {
            registration.signals.wake_task.notify_one();
            return false;
        }
        state.views.get(&id.tenant).is_some_and(|view| view.takes_watch(id.mirror, keys))
    }

    /// Opens a reader of `keys` at the feed with this spec. If there is no such feed, this adds one, and spawns the
    /// future that `task` returns to fill it.
    pub(super) fn open_reader<F: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        spec: &FeedSpec,
        keys: Vec<TopicFilter>,
        task: impl FnOnce(FeedId, FeedSignals) -> F,
    ) -> Result<OpenedReader, ValueError> {
        // Dropping a feed takes the lock. So `feed` is declared before the guard, and is dropped after it.
        let feed;
        let mut state = self.lock();
        let now = state.clock.time().now;
        let serving = state.feeds.values().filter(|registration| registration.serves(spec));
        let existing = serving.map(|registration| &registration.feed).find_map(Weak::upgrade);
        feed = match existing {
            Some(feed) => feed,
            None => self.add_feed(&mut state, spec, now, task)?,
        };

        let Some(reader) = state.view(spec.tenant).open(feed.id.mirror, keys, now) else {
            let reason = format!("one token watches at most {MAX_WATCHED_KEYS} keys at a time: watch their prefix");
            return Err(ValueError::Unavailable(reason));
        };
        let changed = Arc::new(Notify::new());
        state.readers.insert((spec.tenant, reader.id()), Arc::clone(&changed));
        feed.signals.wake_task.notify_one();
        Ok(OpenedReader { feed: Arc::clone(&feed), reader, changed })
    }

    fn add_feed<F: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        state: &mut State,
        spec: &FeedSpec,
        now: Millis,
        task: impl FnOnce(FeedId, FeedSignals) -> F,
    ) -> Result<Arc<Feed>, ValueError> {
        if state.feeds.len() >= MAX_FEEDS {
            let reason = format!("{MAX_FEEDS} different watches or tokens are in use, and each needs a session");
            return Err(ValueError::Unavailable(reason));
        }
        let mirror = state.view(spec.tenant).add_mirror(now);
        let id = FeedId { tenant: spec.tenant, mirror };
        let signals = FeedSignals::new();
        let mut tasks = JoinSet::new();
        tasks.spawn(catch_panic(task(id, signals.clone())).map(drop));
        let feed = Arc::new(Feed { cache: Arc::clone(self), id, signals: signals.clone(), _task: tasks });
        let registration =
            Registration { spec: spec.clone(), accepted_token: None, feed: Arc::downgrade(&feed), signals };
        state.feeds.insert(id, registration);
        Ok(feed)
    }

    pub(super) fn close_reader(&self, id: FeedId, reader: &Reader) {
        self.lock().readers.remove(&(id.tenant, reader.id()));
        self.with_mirror(id, |mirror, time| mirror.close(reader, time.now));
    }
}

/// What the tasks of feeds call.
impl Cache {
    /// Passes an update to the mirror of a feed, and keeps all mirrors within `max_bytes` and the shared memory.
    pub(super) fn handle_update(&self, id: FeedId, update: Update, max_bytes: u64) -> Result<(), StaleSession> {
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
    pub(super) fn handle_accepted_token(&self, id: FeedId, token: AcceptedToken) {
        let mut state = self.lock();
        let predecessor = state.predecessor(id.tenant, &token);
        let Some(registration) = state.feeds.get_mut(&id) else { return };
        let had_token = registration.accepted_token.is_some();
        registration.accepted_token = Some(token);
        if !had_token && let Some(predecessor) = predecessor {
            let now = state.clock.time().now;
            state.with_view(id.tenant, |view| view.inherit(id.mirror, predecessor, now));
        }
    }

    /// Stops reads from a feed whose token a daemon has refused, until one accepts the next token.
    pub(super) fn handle_refused_token(&self, id: FeedId) {
        if let Some(registration) = self.lock().feeds.get_mut(&id) {
            registration.accepted_token = None;
        }
        self.with_mirror(id, |mirror, _| mirror.handle_refusal());
    }

    /// Evicts the keys that a feed no longer needs, and ends the feed if none is left. Returns whether it has ended.
    pub(super) fn evict_idle(&self, id: FeedId) -> bool {
        let mut state = self.lock();
        let time = state.clock.time();
        let token = state.feeds.get(&id).and_then(|registration| registration.accepted_token.as_ref());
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
        state.end_feed(id, ValueError::watch_ended());
        true
    }

    /// Ends a feed for good. Its readers get `error`.
    pub(super) fn end_feed(&self, id: FeedId, error: ValueError) {
        self.lock().end_feed(id, error);
    }
}

impl std::fmt::Debug for Cache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cache").finish_non_exhaustive()
    }
}
