//! The links of one daemon: what each has been told, and how long its answers take.

use std::collections::BTreeMap;

use super::HISTORY_MS;
use crate::identity::Incarnation;
use crate::time::Millis;

/// Links that one daemon may have: one for each configured peer.
pub const MAX_LINKS: usize = crate::config::MAX_PEERS;

/// How long a new link may pause before it announces more.
const MAX_PAUSE_MS: u64 = 5_000;
/// How long it may take to announce everything.
const MAX_HISTORY_MS: u64 = 60_000;

/// A link to a peer, by its index among at most [`MAX_LINKS`]. The index of a closed link is used
/// again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkId(u8);

/// A set of links.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkSet(u64);

impl LinkSet {
    /// Adds a link.
    pub fn insert(&mut self, link: LinkId) {
        self.0 |= 1 << link.0;
    }

    /// Removes a link.
    pub fn remove(&mut self, link: LinkId) {
        self.0 &= !(1 << link.0);
    }

    /// Whether it contains a link.
    #[must_use]
    pub fn contains(self, link: LinkId) -> bool {
        self.0 & (1 << link.0) != 0
    }

    /// The links of either set.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// The links of this set that `other` lacks.
    #[must_use]
    pub fn difference(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// The number of its links.
    #[must_use]
    pub fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    /// Whether it contains no link.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Its links, lowest index first.
    pub fn iter(self) -> impl Iterator<Item = LinkId> {
        (0..64).take_while(move |index| self.0 >> index != 0).map(LinkId).filter(move |link| self.contains(*link))
    }
}

impl FromIterator<LinkId> for LinkSet {
    fn from_iter<T: IntoIterator<Item = LinkId>>(links: T) -> Self {
        let mut set = Self::default();
        links.into_iter().for_each(|link| set.insert(link));
        set
    }
}

/// An estimate of how long a link takes to answer: RFC 6298, without its lower bound of a second.
#[derive(Clone, Copy, Debug, Default)]
struct RoundTrip {
    smoothed_ms: u64,
    variation_ms: u64,
    measured: bool,
}

impl RoundTrip {
    /// Before the first answer: enough for another region, not for Tor.
    const INITIAL_MS: u64 = 200;
    const MIN_MS: u64 = 20;
    const MAX_MS: u64 = 5_000;

    fn update(&mut self, sample_ms: u64) {
        if self.measured {
            self.variation_ms = (3 * self.variation_ms + self.smoothed_ms.abs_diff(sample_ms)) / 4;
            self.smoothed_ms = (7 * self.smoothed_ms + sample_ms) / 8;
        } else {
            *self = Self { smoothed_ms: sample_ms, variation_ms: sample_ms / 2, measured: true };
        }
    }

    fn timeout_ms(&self) -> u64 {
        if self.measured {
            (self.smoothed_ms + 4 * self.variation_ms).clamp(Self::MIN_MS, Self::MAX_MS)
        } else {
            Self::INITIAL_MS
        }
    }
}

#[derive(Debug)]
struct Link {
    daemon: Incarnation,
    /// Whether its log can be read.
    has_log_pages: bool,
    /// Logged messages before this position were pushed or announced to it, or came from it.
    cursor: u64,
    /// The same for new messages, which are announced ahead while `cursor` is behind.
    news_cursor: u64,
    /// It was told that it knows of every message here.
    told_all: bool,
    /// It said that this daemon knows of every message there.
    heard_all: bool,
    /// The log there has everything that was published since then.
    history_since: Option<Millis>,
    up_since: Millis,
    /// When it last announced something, and the latest time at which any of that was published.
    heard_at: Millis,
    heard_until: Millis,
    /// When more was announced to it than it can ask for at once.
    paused_at: Option<Millis>,
    /// The same, until it asks for the first of that.
    announced_at: Option<Millis>,
    round_trip: RoundTrip,
}

#[derive(Debug, Default)]
pub(super) struct Links(BTreeMap<LinkId, Link>);

impl Links {
    /// Adds a link to a daemon, which will hear of everything logged since `cursor`. None if
    /// [`MAX_LINKS`] are up.
    pub(super) fn add(&mut self, daemon: Incarnation, has_log_pages: bool, cursor: u64, now: Millis) -> Option<LinkId> {
        let mut ids = (0..MAX_LINKS).filter_map(|index| u8::try_from(index).ok().map(LinkId));
        let id = ids.find(|id| !self.0.contains_key(id))?;
        let link = Link {
            daemon,
            has_log_pages,
            cursor,
            news_cursor: cursor,
            told_all: false,
            heard_all: false,
            history_since: None,
            up_since: now,
            heard_at: now,
            heard_until: Millis(0),
            paused_at: None,
            announced_at: None,
            round_trip: RoundTrip::default(),
        };
        self.0.insert(id, link);
        Some(id)
    }

    pub(super) fn remove(&mut self, link: LinkId) {
        self.0.remove(&link);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = LinkId> {
        self.0.keys().copied()
    }

    pub(super) fn all(&self) -> LinkSet {
        self.iter().collect()
    }

    /// This daemon begins anew, with a log that starts at `cursor`.
    pub(super) fn begin_anew(&mut self, cursor: u64) {
        for link in self.0.values_mut() {
            (link.cursor, link.told_all, link.heard_all) = (cursor, false, false);
        }
    }

    /// The links whose other end has a log that can be read.
    pub(super) fn with_log_pages(&self) -> LinkSet {
        self.0.iter().filter(|(_, link)| link.has_log_pages).map(|(id, _)| *id).collect()
    }

    /// For how many milliseconds a link has been up.
    pub(super) fn age_ms(&self, link: LinkId, now: Millis) -> u64 {
        self.0.get(&link).map_or(0, |link| now.since(link.up_since))
    }

    /// Whether a link leads to this daemon process.
    pub(super) fn leads_to(&self, link: LinkId, daemon: Incarnation) -> bool {
        self.0.get(&link).is_some_and(|link| link.daemon == daemon)
    }

    pub(super) fn cursor(&self, link: LinkId) -> u64 {
        self.0.get(&link).map_or(u64::MAX, |link| link.cursor)
    }

    pub(super) fn set_cursor(&mut self, link: LinkId, cursor: u64) {
        if let Some(link) = self.0.get_mut(&link) {
            link.cursor = cursor;
        }
    }

    /// A link hears of the new messages before `end`. Returns from where. None for an earlier version, which would
    /// conclude that it has heard of all older ones, and for a link that is only slow.
    pub(super) fn advance_news(&mut self, link: LinkId, end: u64) -> Option<u64> {
        let link = self.0.get_mut(&link).filter(|link| link.has_log_pages && !link.told_all)?;
        Some(std::mem::replace(&mut link.news_cursor, end))
    }

    /// Notes that a link is told that it knows of everything here. Whether it was not told before.
    pub(super) fn tell_all(&mut self, link: LinkId) -> bool {
        self.0.get_mut(&link).is_some_and(|link| !std::mem::replace(&mut link.told_all, true))
    }

    /// A link said that this daemon knows of everything there.
    pub(super) fn hear_all(&mut self, link: LinkId) {
        if let Some(link) = self.0.get_mut(&link) {
            link.heard_all = true;
        }
    }

    /// A link said how far back the log there goes.
    pub(super) fn hear_history(&mut self, link: LinkId, since: Millis) {
        if let Some(link) = self.0.get_mut(&link) {
            link.history_since = Some(since);
        }
    }

    /// Since when all links' logs have everything, if all said so. One that claims too much hides no gap.
    pub(super) fn history_since(&self) -> Option<Millis> {
        self.0.values().map(|link| link.history_since).collect::<Option<Vec<_>>>()?.into_iter().max()
    }

    /// A link announced a message that was published then. Links announce the oldest first, but for new ones.
    pub(super) fn hear(&mut self, link: LinkId, published_at: Millis, now: Millis) {
        let is_ahead = |link: &Link| link.has_log_pages && now.since(published_at) < HISTORY_MS;
        if let Some(link) = self.0.get_mut(&link).filter(|link| !is_ahead(link)) {
            link.heard_at = now;
            link.heard_until = link.heard_until.max(published_at);
        }
    }

    /// Whether a link that came up recently, and after `up_after`, may still announce a message that was published
    /// before then.
    pub(super) fn may_announce(&self, before: Millis, up_after: Option<Millis>, now: Millis) -> bool {
        let counts = |link: &&Link| up_after.is_none_or(|after| link.up_since > after);
        self.0.values().filter(counts).any(|link| {
            let announces = now.since(link.heard_at) < MAX_PAUSE_MS && now.since(link.up_since) < MAX_HISTORY_MS;
            !link.heard_all && announces && link.heard_until < before
        })
    }

    /// Whether there are links, and all whose log can't be read said so.
    pub(super) fn have_heard_all(&self) -> bool {
        !self.0.is_empty() && self.0.values().all(|link| link.heard_all || link.has_log_pages)
    }

    /// More was announced to a link than it can ask for at once.
    pub(super) fn pause(&mut self, link: LinkId, now: Millis) {
        if let Some(link) = self.0.get_mut(&link) {
            link.paused_at = Some(now);
            link.announced_at = Some(now);
        }
    }

    /// Whether a link still needs time for what was announced to it: at least `pace_ms`, and `rounds` of questions. One
    /// that asks for nothing has it all.
    pub(super) fn is_paused(&self, link: LinkId, (pace_ms, rounds): (u64, u64), now: Millis) -> bool {
        let timeout_ms = self.timeout_ms(link);
        let Some(link) = self.0.get(&link) else { return false };
        let needed_ms = if link.announced_at.is_some() { 2 * timeout_ms } else { pace_ms.max(rounds * timeout_ms) };
        link.paused_at.is_some_and(|since| now.since(since) < needed_ms)
    }

    /// A link asks for a message: the first time after a pause began, that says how fast it is.
    pub(super) fn handle_graft(&mut self, link: LinkId, now: Millis) {
        if let Some(at) = self.0.get_mut(&link).and_then(|link| link.announced_at.take()) {
            self.handle_round_trip(link, now.since(at));
        }
    }

    /// An answer came `sample_ms` after its question.
    pub(super) fn handle_round_trip(&mut self, link: LinkId, sample_ms: u64) {
        if let Some(link) = self.0.get_mut(&link) {
            link.round_trip.update(sample_ms);
        }
    }

    /// Milliseconds after which a question to a link counts as unanswered.
    pub(super) fn timeout_ms(&self, link: LinkId) -> u64 {
        self.0.get(&link).map_or(RoundTrip::INITIAL_MS, |link| link.round_trip.timeout_ms())
    }
}
