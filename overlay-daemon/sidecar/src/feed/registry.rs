//! Finds a feed for a reader, or opens one.
//!
//! A reader only joins a feed that has the same token, byte for byte, and covers its topics. So it gets nothing that a
//! daemon has not granted to its token. The token's unverified claims only decide what is asked for.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use axum::http::StatusCode;
use overlay_client::Client;
use overlay_protocol::counts::Cause;
use overlay_protocol::subscriber::{Doubt, JoinPoint, Position, Start};
use overlay_service::budget::Budget;

use super::topics::Topics;
use super::upstream::{Feed, Sessions};
use crate::authorization::BearerToken;
use crate::event::OctetStream;
use crate::problem::Problem;

/// Once a token has so many live feeds, the next one asks for prefixes: more topics are likely to follow.
const MANY_LIVE: usize = 4;
/// Once a token has so many feeds, new replays ask for the topics of all, so that readers can share them.
const CROWDED: usize = 32;
/// With so many, sessions run out, and readers share replays even if that repeats messages.
const NEARLY_ALL: usize = 96;
/// How much earlier than a reader's position a replay may begin that it shares.
const MAX_EARLIER_MS: u64 = 15_000;

/// What a reader asks for, and with which token.
#[derive(Debug)]
pub(crate) struct Interest {
    token: BearerToken,
    pub(super) topics: Arc<Topics>,
    /// What the token claims to allow, and until when. `None` if that doesn't cover the topics: the daemon will say
    /// why, in a feed that no other reader depends on.
    allowed: Option<(Topics, u64)>,
}

impl Interest {
    pub(crate) fn new(token: BearerToken, topics: Topics) -> Result<Self, Problem> {
        let allowed =
            token.claims().map(|claims| (Topics::from_iter(claims.subscribe), claims.exp.saturating_mul(1_000)));
        // No daemon can be asked about so many topics.
        if !topics.fit_a_subscription() {
            let (allowed, _) = allowed
                .as_ref()
                .ok_or_else(|| Problem::new(StatusCode::UNAUTHORIZED, "the token's claims cannot be read"))?;
            if let Some(topic) = allowed.first_uncovered(&topics) {
                let client = token.claims().map(|claims| claims.sub).unwrap_or_default();
                return Err(Problem::new(
                    StatusCode::FORBIDDEN,
                    format!(
                        "the token does not allow the topic {:?}: add it to subscribe of its holder. Client: {client}",
                        topic.as_str()
                    ),
                ));
            }
        }
        Ok(Self { allowed: allowed.filter(|(allowed, _)| allowed.covers(&topics)), token, topics: Arc::new(topics) })
    }

    /// What a feed asks for that has these topics and those of `others`.
    fn feed_topics(&self, others: &[Arc<Feed>], widen: bool) -> Topics {
        let topics: Topics =
            others.iter().flat_map(|feed| feed.topics.iter()).chain(self.topics.iter()).cloned().collect();
        match &self.allowed {
            Some((allowed, _)) if !topics.fit_a_subscription() => topics.widen(allowed),
            // Unrelated topics have no prefix, and are no reason to receive every message of the mesh.
            Some((allowed, _)) if widen => {
                Some(topics.widen(allowed)).filter(|wide| wide.iter().all(|f| f.prefix() != Some(""))).unwrap_or(topics)
            }
            _ => topics,
        }
    }
}

/// The feeds of each token, oldest first. Their readers own them, each at most two.
#[derive(Debug)]
pub(crate) struct Feeds {
    client: Client,
    sessions: Arc<Sessions>,
    by_token: Mutex<HashMap<blake3::Hash, Vec<Weak<Feed>>>>,
    readers: AtomicU64,
}

impl Feeds {
    pub(crate) fn new(client: Client, octet_stream: OctetStream, budget: Arc<Budget>) -> Self {
        let sessions = Arc::new(Sessions::new(octet_stream, budget));
        Self { client, sessions, by_token: Mutex::default(), readers: AtomicU64::new(0) }
    }

    pub(super) fn unix_ms(&self) -> u64 {
        self.sessions.clock.unix_ms()
    }

    pub(super) fn budget(&self) -> &Budget {
        &self.sessions.budget
    }

    pub(super) fn next_reader_id(&self) -> u64 {
        self.readers.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn may_share(&self, interest: &Interest) -> bool {
        interest.allowed.as_ref().is_some_and(|(_, expires)| self.unix_ms() < *expires)
    }

    /// The newest live feed, if it covers the topics, or else a new one. `known` is one that does cover them.
    pub(super) fn live(&self, interest: &Interest, known: Option<&Arc<Feed>>) -> Result<Arc<Feed>, Problem> {
        let mut live = self.shared(interest);
        live.retain(|feed| feed.is_live());
        match live.last() {
            Some(feed)
                if known.is_some_and(|known| Arc::ptr_eq(known, feed)) || feed.topics.covers(&interest.topics) =>
            {
                // A newer one may have ended before any reader moved there.
                feed.buffer().set_superseded(false);
                Ok(Arc::clone(feed))
            }
            _ => {
                let topics = interest.feed_topics(&live, live.len() >= MANY_LIVE);
                let (newest, _) = self.open(interest, topics, Start::Now, self.doubt(Cause::Disconnected))?;
                live.iter().for_each(|feed| feed.buffer().set_superseded(true));
                Ok(newest)
            }
        }
    }

    /// A feed that has everything from `start` on. `may_repeat` allows one that begins earlier, if there are many.
    /// `doubt` is that of the reader, if it has one.
    pub(super) fn replay(
        &self,
        interest: &Interest,
        start: Start,
        doubt: Option<Doubt>,
        may_repeat: bool,
    ) -> Result<(Arc<Feed>, JoinPoint), Problem> {
        let feeds = self.shared(interest);
        let position = start.position(self.unix_ms());
        let is_crowded = feeds.len() >= CROWDED;
        let by_time = feeds.len() >= NEARLY_ALL && may_repeat && position.counts.is_none();
        let is_near = |from: &Position| position.unix_ms.saturating_sub(from.unix_ms) <= MAX_EARLIER_MS;
        let usable = || {
            feeds
                .iter()
                .rev()
                .filter(|feed| feed.replay_from.as_ref().is_none_or(is_near) && feed.topics.covers(&interest.topics))
        };
        let wants = |topic: &_| interest.topics.contains(topic);
        let exact = usable().find_map(|feed| Some((Arc::clone(feed), feed.buffer().events.seek(&position, wants)?)));
        let earlier =
            || usable().find_map(|feed| Some((Arc::clone(feed), feed.buffer().events.seek_by_time(&position)?)));
        if let Some(found) = exact.or_else(|| by_time.then(earlier).flatten()) {
            return Ok(found);
        }
        // Readers of one feed lose their connections at the same message, and can still share exactly.
        let is_common = |feed: &Arc<Feed>| feed.replay_from.as_ref().is_some_and(|from| from.last == position.last);
        let start = if by_time && !feeds.iter().any(is_common) {
            Start::After(Position::uncounted(position.unix_ms, None))
        } else {
            start
        };
        let topics = interest.feed_topics(if is_crowded { &feeds } else { &[] }, is_crowded);
        self.open(interest, topics, start, doubt.unwrap_or_else(|| self.doubt(Cause::Behind)))
    }

    fn doubt(&self, cause: Cause) -> Doubt {
        Doubt { cause, since_unix_ms: self.unix_ms() }
    }

    /// The open feeds that a reader may join.
    fn shared(&self, interest: &Interest) -> Vec<Arc<Feed>> {
        let by_token = self.by_token.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(feeds) = by_token.get(&interest.token.hash()) else { return Vec::new() };
        if !self.may_share(interest) {
            return Vec::new();
        }
        feeds.iter().filter_map(Weak::upgrade).filter(|feed| !feed.buffer().is_closed()).collect()
    }

    fn open(
        &self,
        interest: &Interest,
        topics: Topics,
        start: Start,
        doubt: Doubt,
    ) -> Result<(Arc<Feed>, JoinPoint), Problem> {
        let client = self.client.with_token(interest.token.token());
        let (feed, point) = Feed::open(&self.sessions, client, topics, start, doubt)?;
        let feed = Arc::new(feed);
        let mut by_token = self.by_token.lock().unwrap_or_else(PoisonError::into_inner);
        by_token.retain(|_, feeds| {
            feeds.retain(|feed| feed.strong_count() > 0);
            !feeds.is_empty()
        });
        if self.may_share(interest) {
            by_token.entry(interest.token.hash()).or_default().push(Arc::downgrade(&feed));
        }
        Ok((feed, point))
    }
}
