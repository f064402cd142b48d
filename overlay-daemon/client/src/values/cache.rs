//! What all clones of a client know of values, and who waits for changes of that.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use overlay_core::grant::Claims;
use overlay_core::identity::{TenantId, TopicFilter};
use overlay_core::time::{Millis, Time};
use overlay_core::values::{MAX_WATCHED_KEYS, Mirror, MirrorId, Reader, ReaderId, View};
use overlay_transport::clock::Clock;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::credential::has_expired;
use super::request::Pool;
use super::types::ValueError;
use crate::elapsed::ElapsedClock;
use crate::token::{Token, TokenFile};

/// How many feeds a client may have. Each has a session.
const MAX_FEEDS: usize = 128;

/// What a feed's daemons have said.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Health {
    /// The last attempt failed for this reason, if there was one.
    Connecting(Option<ValueError>),
    Accepted,
    Ended(ValueError),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FeedId {
    pub(super) tenant: TenantId,
    pub(super) mirror: MirrorId,
}

/// Whose a feed is.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Owner {
    Token(blake3::Hash),
    File(TokenFile),
}

impl Owner {
    pub(super) fn of(token: &Token) -> Self {
        match token {
            Token::File(file) => Self::File(file.clone()),
            Token::Fixed(_) => Self::Token(blake3::hash(&token.read().unwrap_or_default())),
        }
    }
}

/// Who shares a feed.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Audience {
    pub(super) tenant: TenantId,
    pub(super) owner: Owner,
    /// The keys of all its watches. None for the owner's copy, which has any keys.
    pub(super) keys: Option<Vec<TopicFilter>>,
}

/// How a feed's task and its users reach each other.
#[derive(Clone)]
pub(super) struct Link {
    pub(super) id: FeedId,
    pub(super) health: watch::Sender<Health>,
    /// The keys or the token may have changed.
    pub(super) nudge: Arc<Notify>,
}

/// A mirror and the task that fills it. Both end with the last owner of this.
pub(super) struct Feed {
    pub(super) cache: Arc<Cache>,
    pub(super) link: Link,
    _task: JoinSet<()>,
}

impl Drop for Feed {
    fn drop(&mut self) {
        let mut state = self.cache.state();
        state.feeds.remove(&self.link.id);
        state.view(self.link.id.tenant).remove_mirror(self.link.id.mirror);
    }
}

/// The token with which a copy may be read.
pub(super) struct Accepted {
    pub(super) hash: blake3::Hash,
    pub(super) claims: Claims,
}

struct Registration {
    audience: Audience,
    accepted: Option<Accepted>,
    feed: Weak<Feed>,
    link: Link,
}

impl Registration {
    fn serves(&self, audience: &Audience) -> bool {
        self.audience == *audience && !matches!(*self.link.health.borrow(), Health::Ended(_))
    }
}

/// A reader, and what keeps it going.
pub(super) struct Opened {
    pub(super) feed: Arc<Feed>,
    pub(super) reader: Reader,
    pub(super) news: Arc<Notify>,
}

struct State {
    clock: ElapsedClock,
    views: BTreeMap<TenantId, View>,
    feeds: BTreeMap<FeedId, Registration>,
    readers: BTreeMap<(TenantId, ReaderId), Arc<Notify>>,
}

impl State {
    fn view(&mut self, tenant: TenantId) -> &mut View {
        self.views.entry(tenant).or_default()
    }

    /// Works with a tenant's view, and wakes the readers that have news then.
    fn with_view<T>(&mut self, tenant: TenantId, time: Time, work: impl FnOnce(&mut View, Time) -> T) -> T {
        let view = self.views.entry(tenant).or_default();
        let result = work(view, time);
        for reader in view.take_woken() {
            if let Some(news) = self.readers.get(&(tenant, reader)) {
                news.notify_one();
            }
        }
        result
    }
}

pub(crate) struct Cache {
    pub(super) pool: Pool,
    state: Mutex<State>,
}

impl Cache {
    pub(crate) fn new(clock: Clock) -> Self {
        let clock = ElapsedClock::new(clock);
        let state = State { clock, views: BTreeMap::new(), feeds: BTreeMap::new(), readers: BTreeMap::new() };
        Self { pool: Pool::default(), state: Mutex::new(state) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn time(&self) -> Time {
        self.state().clock.time()
    }

    pub(super) fn instant_at(&self, at: Millis) -> Instant {
        self.state().clock.instant_at(at)
    }

    pub(super) fn with_view<T>(&self, tenant: TenantId, work: impl FnOnce(&mut View, Time) -> T) -> T {
        let mut state = self.state();
        let time = state.clock.time();
        state.with_view(tenant, time, work)
    }

    pub(super) fn with_mirror<T>(&self, id: FeedId, work: impl FnOnce(&mut Mirror, Time) -> T) -> Option<T> {
        self.with_view(id.tenant, |view, time| view.mirror(id.mirror).map(|mirror| work(mirror, time)))
    }

    /// Works with the copy of a token that a daemon has accepted, and that has neither expired nor been refused since.
    pub(super) fn read_copy<T>(
        &self,
        tenant: TenantId,
        token: &blake3::Hash,
        work: impl FnOnce(&mut View, MirrorId, Time) -> Option<T>,
    ) -> Option<T> {
        let mut state = self.state();
        let time = state.clock.time();
        let is_valid = |accepted: &Accepted| accepted.hash == *token && !has_expired(&accepted.claims, time.unix_ms);
        let mut feeds = state.feeds.iter().filter(|(id, _)| id.tenant == tenant);
        let mirror = feeds.find(|(_, feed)| feed.accepted.as_ref().is_some_and(is_valid))?.0.mirror;
        state.with_view(tenant, time, |view, time| work(view, mirror, time))
    }

    /// The entries and bytes of all mirrors.
    pub(super) fn size(&self) -> (u64, u64) {
        let state = self.state();
        (state.views.values().map(View::mirrored_entries).sum(), state.views.values().map(View::mirrored_bytes).sum())
    }

    /// Whether the feed of an audience has room for the key of a read. None if there is no such feed.
    pub(super) fn takes_reads(&self, audience: &Audience, max_bytes: u64) -> Option<bool> {
        let state = self.state();
        let (id, _) = state.feeds.iter().find(|(_, feed)| feed.serves(audience))?;
        Some(state.views.get(&id.tenant)?.takes_reads(id.mirror, max_bytes))
    }

    /// Whether a watch may use the copy of an audience, whose token is now this one.
    pub(super) fn takes_watch(&self, audience: &Audience, token: &blake3::Hash, keys: &[TopicFilter]) -> bool {
        let state = self.state();
        let Some((id, feed)) = state.feeds.iter().find(|(_, feed)| feed.serves(audience)) else { return true };
        if feed.accepted.as_ref().is_some_and(|accepted| accepted.hash != *token) {
            feed.link.nudge.notify_one();
            return false;
        }
        state.views.get(&id.tenant).is_some_and(|view| view.takes_watch(id.mirror, keys))
    }

    /// Opens a reader at the feed of an audience. If there is none, the future that `run` returns fills a new one.
    pub(super) fn open<F: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        audience: Audience,
        keys: Vec<TopicFilter>,
        run: impl FnOnce(Link) -> F,
    ) -> Result<Opened, ValueError> {
        // To drop a feed takes the lock, so this is declared before it.
        let feed;
        let mut state = self.state();
        let tenant = audience.tenant;
        let now = state.clock.time().now;
        let existing = state.feeds.values().filter(|feed| feed.serves(&audience)).find_map(|it| it.feed.upgrade());
        feed = match existing {
            Some(feed) => feed,
            None if state.feeds.len() < MAX_FEEDS => self.add_feed(&mut state, audience, now, run),
            None => {
                let reason = format!("{MAX_FEEDS} different watches or tokens are in use, and each needs a session");
                return Err(ValueError::Unavailable(reason));
            }
        };
        let Some(reader) = state.view(tenant).open(feed.link.id.mirror, keys, now) else {
            let reason = format!("one token watches at most {MAX_WATCHED_KEYS} keys at a time: watch their prefix");
            return Err(ValueError::Unavailable(reason));
        };
        let news = Arc::new(Notify::new());
        state.readers.insert((tenant, reader.id()), Arc::clone(&news));
        feed.link.nudge.notify_one();
        Ok(Opened { feed: Arc::clone(&feed), reader, news })
    }

    fn add_feed<F: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        state: &mut State,
        audience: Audience,
        now: Millis,
        run: impl FnOnce(Link) -> F,
    ) -> Arc<Feed> {
        let id = FeedId { tenant: audience.tenant, mirror: state.view(audience.tenant).add_mirror(now) };
        let link = Link { id, health: watch::Sender::new(Health::Connecting(None)), nudge: Arc::default() };
        let mut task = JoinSet::new();
        task.spawn(run(link.clone()));
        let feed = Arc::new(Feed { cache: Arc::clone(self), link: link.clone(), _task: task });
        state.feeds.insert(id, Registration { audience, accepted: None, feed: Arc::downgrade(&feed), link });
        feed
    }

    pub(super) fn close(&self, id: FeedId, reader: &Reader) {
        self.state().readers.remove(&(id.tenant, reader.id()));
        self.with_mirror(id, |mirror, time| mirror.close(reader, time.now));
    }

    /// A daemon has accepted the token of a copy. A new copy takes over from that of the token which its own has replaced.
    pub(super) fn handle_accepted(&self, id: FeedId, accepted: Accepted) {
        let mut state = self.state();
        let mut earlier: Option<(u64, MirrorId)> = None;
        for (other_id, other) in &state.feeds {
            if let Some(Accepted { claims, .. }) = &other.accepted
                && other_id.tenant == id.tenant
                && claims.sub == accepted.claims.sub
                && claims.exp <= accepted.claims.exp
            {
                earlier = earlier.max(Some((claims.exp, other_id.mirror)));
            }
        }
        let Some(feed) = state.feeds.get_mut(&id) else { return };
        let is_new = feed.accepted.replace(accepted).is_none();
        if let Some((_, earlier)) = earlier.filter(|_| is_new) {
            let time = state.clock.time();
            state.with_view(id.tenant, time, |view, time| view.inherit(id.mirror, earlier, time.now));
        }
    }

    /// A daemon has refused the token in a file. The copy can't be read until one has accepted the next.
    pub(super) fn handle_refused_token(&self, id: FeedId) {
        if let Some(feed) = self.state().feeds.get_mut(&id) {
            feed.accepted = None;
        }
        self.with_mirror(id, |mirror, _| mirror.handle_refusal());
    }

    /// Drops what a feed no longer needs, and ends it if that is all. Returns whether it has ended.
    pub(super) fn evict_idle(&self, id: FeedId) -> bool {
        let mut state = self.state();
        let time = state.clock.time();
        let accepted = state.feeds.get(&id).and_then(|feed| feed.accepted.as_ref());
        let is_expired = accepted.is_some_and(|accepted| has_expired(&accepted.claims, time.unix_ms));
        let Some(mirror) = state.view(id.tenant).mirror(id.mirror) else { return true };
        if is_expired {
            mirror.evict_all();
        }
        mirror.evict_idle(time.now);
        let is_unused = mirror.is_unused();
        if is_unused {
            // Within the same lock, so that no reader opens in between.
            Self::end_locked(&mut state, id, ended());
        }
        is_unused
    }

    pub(super) fn end(&self, id: FeedId, error: ValueError) {
        Self::end_locked(&mut self.state(), id, error);
    }

    fn end_locked(state: &mut State, id: FeedId, error: ValueError) {
        if let Some(feed) = state.feeds.get_mut(&id) {
            feed.accepted = None;
            feed.link.health.send_replace(Health::Ended(error));
        }
        if let Some(mirror) = state.view(id.tenant).mirror(id.mirror) {
            mirror.evict_all();
        }
    }
}

pub(super) fn ended() -> ValueError {
    ValueError::Unavailable("the watch has ended".to_owned())
}

impl std::fmt::Debug for Cache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cache").finish_non_exhaustive()
    }
}
