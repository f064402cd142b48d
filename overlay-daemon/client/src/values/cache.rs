//! What all clones of a client know of values, and who waits for changes of that.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use overlay_core::identity::{TenantId, TopicFilter};
use overlay_core::time::Millis;
use overlay_core::values::{Mirror, MirrorId, View};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::request::Pool;
use super::types::ValueError;
use crate::token::Token;

/// How many feeds a client may have. Each has a session.
const MAX_FEEDS: usize = 128;

/// What a feed's daemons have said. Its readers are also woken by this whenever its mirror changes.
#[derive(Clone, Debug)]
pub(super) enum Health {
    /// The last attempt failed for this reason, if there was one.
    Connecting(Option<ValueError>),
    Accepted,
    Ended(ValueError),
}

/// One session's worth of watching, which all watches with the same token and keys share. It ends with the last of them.
pub(super) struct Feed {
    cache: Arc<Cache>,
    pub(super) id: (TenantId, MirrorId),
    pub(super) health: watch::Sender<Health>,
    _task: JoinSet<()>,
}

impl Feed {
    /// Works with the mirror.
    pub(super) fn with_mirror<T>(&self, work: impl FnOnce(&mut Mirror) -> T) -> Option<T> {
        self.cache.with_mirror(self.id, work)
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        let mut state = self.cache.state();
        state.feeds.remove(&self.id);
        state.views.entry(self.id.0).or_default().remove_mirror(self.id.1);
    }
}

struct Registration {
    token: Token,
    keys: Vec<TopicFilter>,
    feed: Weak<Feed>,
    health: watch::Sender<Health>,
}

#[derive(Default)]
struct State {
    views: BTreeMap<TenantId, View>,
    feeds: BTreeMap<(TenantId, MirrorId), Registration>,
}

#[derive(Default)]
pub(crate) struct Cache {
    pub(super) pool: Pool,
    state: Mutex<State>,
}

impl Cache {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes a tenant's view, and wakes the readers of the mirrors that `change` names.
    pub(super) fn change<T>(&self, tenant: TenantId, change: impl FnOnce(&mut View) -> (T, Vec<MirrorId>)) -> T {
        let mut state = self.state();
        let (result, mut changed) = change(state.views.entry(tenant).or_default());
        changed.dedup();
        changed
            .into_iter()
            .filter_map(|id| state.feeds.get(&(tenant, id)))
            .for_each(|it| it.health.send_modify(|_| ()));
        result
    }

    pub(super) fn with_mirror<T>(
        &self,
        (tenant, id): (TenantId, MirrorId),
        work: impl FnOnce(&mut Mirror) -> T,
    ) -> Option<T> {
        self.state().views.get_mut(&tenant)?.mirror(id).map(work)
    }

    /// The feed for these keys. If there is none, the future that `run` returns fills a new one.
    pub(super) fn feed<F: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        (tenant, token, keys): (TenantId, &Token, Vec<TopicFilter>),
        now: Millis,
        run: impl FnOnce((TenantId, MirrorId), watch::Sender<Health>) -> F,
    ) -> Result<Arc<Feed>, ValueError> {
        let mut state = self.state();
        let is_usable = |it: &Registration| {
            it.token == *token && it.keys == keys && !matches!(*it.health.borrow(), Health::Ended(_))
        };
        if let Some(feed) =
            state.feeds.iter().filter(|(id, it)| id.0 == tenant && is_usable(it)).find_map(|(_, it)| it.feed.upgrade())
        {
            return Ok(feed);
        }
        if state.feeds.len() >= MAX_FEEDS {
            let reason =
                format!("{MAX_FEEDS} different watches are open: those with the same token and keys count as one");
            return Err(ValueError::Unavailable(reason));
        }
        let id = (tenant, state.views.entry(tenant).or_default().add_mirror(keys.clone(), now));
        let (health, mut task) = (watch::Sender::new(Health::Connecting(None)), JoinSet::new());
        task.spawn(run(id, health.clone()));
        let feed = Arc::new(Feed { cache: Arc::clone(self), id, health: health.clone(), _task: task });
        state.feeds.insert(id, Registration { token: token.clone(), keys, feed: Arc::downgrade(&feed), health });
        Ok(feed)
    }
}

impl std::fmt::Debug for Cache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cache").finish_non_exhaustive()
    }
}
