//! The open feeds of each token. Tokens are the same only if they are so byte for byte.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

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

/// The feeds of each token, oldest first. Their readers own them, each at most two.
#[derive(Debug)]
pub(crate) struct FeedRegistry {
    client: Client,
    pod_token: Arc<PodToken>,
    resources: Arc<FeedResources>,
    by_token: Mutex<HashMap<blake3::Hash, Vec<Weak<Feed>>>>,
    open: Arc<OpenFeeds>,
    readers: AtomicU64,
}

impl FeedRegistry {
    pub(crate) fn new(
        client: Client,
        pod_token: Arc<PodToken>,
        octet_stream: OctetStream,
        budget: Arc<Budget>,
        open: Arc<OpenFeeds>,
    ) -> Self {
        let resources = Arc::new(FeedResources::new(octet_stream, budget));
        Self { client, pod_token, resources, by_token: Mutex::default(), open, readers: AtomicU64::new(0) }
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
        self.readers.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn of<'a>(&'a self, token: &'a BearerToken) -> TokenFeeds<'a> {
        TokenFeeds { all: self, token }
    }
}

/// The feeds of one token.
pub(super) struct TokenFeeds<'a> {
    all: &'a FeedRegistry,
    token: &'a BearerToken,
}

impl feeds::FeedProvider for TokenFeeds<'_> {
    type Feed = Feed;

    fn sizes(&self) -> TableSizes {
        TableSizes::DEFAULT
    }

    fn shared(&self) -> Vec<Arc<Feed>> {
        let by_token = self.all.by_token.lock().unwrap_or_else(PoisonError::into_inner);
        by_token.get(&self.token.hash()).into_iter().flatten().filter_map(Weak::upgrade).collect()
    }

    fn open(&mut self, request: FeedRequest) -> Result<(Arc<Feed>, JoinPoint), Problem> {
        let FeedRequest { topics, start, doubt, is_shared } = request;
        let client = self.all.client.with_token(self.token.token());
        let (feed, point) = Feed::open(&self.all.resources, client, topics, start, doubt)?;
        let feed = Arc::new(feed);
        self.all.open.add(&feed);
        let mut by_token = self.all.by_token.lock().unwrap_or_else(PoisonError::into_inner);
        by_token.retain(|_, feeds| {
            feeds.retain(|feed| feed.strong_count() > 0);
            !feeds.is_empty()
        });
        if is_shared {
            by_token.entry(self.token.hash()).or_default().push(Arc::downgrade(&feed));
        }
        Ok((feed, point))
    }
}
