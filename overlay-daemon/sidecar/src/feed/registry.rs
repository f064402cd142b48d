//! Finds the feeds that a subscription may share, and opens new ones.
//!
//! A subscription shares only the feeds of its own token, so that it gets nothing that a daemon has not granted to that
//! token. Two tokens count as the same only if their bytes are equal.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use overlay_client::Client;
use overlay_process::budget::Budget;
use overlay_protocol::client::feeds::{self, FeedRequest};
use overlay_protocol::client::subscriber::{JoinPoint, TableSizes};
use overlay_transport::system::clock::Clock;

use super::open_feeds::OpenFeeds;
use super::resources::FeedResources;
use super::upstream::Feed;
use crate::authorization::BearerToken;
use crate::event::OctetStream;
use crate::pod_token::PodToken;
use crate::problem::Problem;

/// The feeds of all tokens.
///
/// The registry keeps no feed alive. A feed ends when the last subscription drops it. A subscription holds at most two: the
/// one that it reads, and the live feed to which it will move.
#[derive(Debug)]
pub(crate) struct FeedRegistry {
    client: Client,
    pod_token: Arc<PodToken>,
    resources: Arc<FeedResources>,
    /// The feeds that subscriptions may share, by the hash of their token, oldest first.
    shared: Mutex<SharedFeeds>,
    /// All feeds, also those that are not shared.
    open: Arc<OpenFeeds>,
    next_reader_id: AtomicU64,
}

type SharedFeeds = HashMap<blake3::Hash, Vec<Weak<Feed>>>;

impl FeedRegistry {
    pub(crate) fn new(
        client: Client,
        pod_token: Arc<PodToken>,
        octet_stream: OctetStream,
        budget: Arc<Budget>,
        open: Arc<OpenFeeds>,
    ) -> Self {
        let resources = Arc::new(FeedResources::new(octet_stream, budget));
        Self { client, pod_token, resources, shared: Mutex::default(), open, next_reader_id: AtomicU64::new(0) }
    }

    /// Wakes the readers that are no longer current. Their timers don't count the time for which the machine has slept.
    pub(crate) fn check_deadlines(&self) {
        self.open.expire(self.clock().time());
    }

    pub(super) fn pod_token(&self) -> &Arc<PodToken> {
        &self.pod_token
    }

    pub(super) fn clock(&self) -> Clock {
        self.resources.clock
    }

    pub(super) fn budget(&self) -> &Budget {
        &self.resources.budget
    }

    pub(super) fn next_reader_id(&self) -> u64 {
        self.next_reader_id.fetch_add(1, Ordering::Relaxed)
    }

    /// The part of the registry that a subscription with this token may use.
    pub(super) fn of<'a>(&'a self, token: &'a BearerToken) -> TokenFeeds<'a> {
        TokenFeeds { registry: self, token }
    }

    fn lock_shared(&self) -> MutexGuard<'_, SharedFeeds> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes the feeds that have ended, and the tokens that have no feed left.
    fn remove_ended(&self) {
        self.lock_shared().retain(|_, feeds| {
            feeds.retain(|feed| feed.strong_count() > 0);
            !feeds.is_empty()
        });
    }
}

/// The feeds of one token. A [`feeds::Subscription`] decides which of them it reads, and when it needs a new one.
pub(super) struct TokenFeeds<'a> {
    registry: &'a FeedRegistry,
    token: &'a BearerToken,
}

impl feeds::FeedProvider for TokenFeeds<'_> {
    type Feed = Feed;

    fn sizes(&self) -> TableSizes {
        TableSizes::DEFAULT
    }

    fn shared(&self) -> Vec<Arc<Feed>> {
        let shared = self.registry.lock_shared();
        let Some(feeds) = shared.get(&self.token.hash()) else { return Vec::new() };
        feeds.iter().filter_map(Weak::upgrade).collect()
    }

    fn open(&mut self, request: FeedRequest) -> Result<(Arc<Feed>, JoinPoint), Problem> {
        let FeedRequest { topics, start, doubt, is_shared } = request;
        let client = self.registry.client.with_token(self.token.token());
        let (feed, point) = Feed::open(&self.registry.resources, client, topics, start, doubt)?;
        let feed = Arc::new(feed);
        self.registry.open.add(&feed);
        self.registry.remove_ended();
        if is_shared {
            let mut shared = self.registry.lock_shared();
            shared.entry(self.token.hash()).or_default().push(Arc::downgrade(&feed));
        }
        Ok((feed, point))
    }
}
