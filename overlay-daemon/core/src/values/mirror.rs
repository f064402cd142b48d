//! A client's copy of the values that it reads and watches. It outlasts sessions and daemons, and any number of readers
//! follow it.
//!
//! The shell calls [`Mirror::handle_start`] for each session, passes on its updates and the answers to its pings, and does
//! what [`Mirror::poll_step`] says.
//!
//! Answers use the standing of the last moment at which the mirror was *drained*: its daemon had been told all loaded
//! interests, and had nothing more to send. So they stay the same while a new session is still loading.

use std::collections::BTreeSet;

use super::client_record::{Request, Standing, Update};
use super::entry::Entry;
use super::filters::distinct;
use super::holdings::Holdings;
use super::interests::{Interests, Progress, ReadError};
use super::selection::{Mode, Selection, Step};
use super::store::Store;
use crate::control::MAX_TOPICS;
use crate::counts::Cause;
use crate::identity::{Incarnation, TopicFilter};
use crate::subscriber::{Doubt, GRACE_MS, SILENCE_MS};
use crate::time::{Millis, Time};

mod reading;
mod room;

pub use reading::Reader;

/// How often [`Mirror::review_daemon`] is to be called.
pub const MOVE_MS: u64 = 2_500;

/// A frame has ended a long silence. It may have been under way for all that time, so it shows nothing about the present,
/// and the client has to begin a new session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the daemon was silent for too long")]
pub struct StaleSession;

/// What the present session has brought.
#[derive(Debug, Default)]
struct Session {
    daemon: Option<Incarnation>,
    selection: Selection,
    /// None until the daemon has accepted the token.
    standing: Option<Standing>,
    /// The position in the daemon's table up to which it has sent all changes.
    position: Option<u64>,
    /// The daemon has once sent all that was loaded before this session.
    has_caught_up: bool,
    /// It has done that, and had nothing more to send with its last update.
    is_drained: bool,
    /// An update has come since the daemon was last reviewed.
    has_advanced: bool,
    heard_at: Millis,
}

/// The values of some keys and prefixes. [`View::make_room`](super::View::make_room) bounds it.
#[derive(Debug)]
pub struct Mirror {
    interests: Interests,
    holdings: Holdings,
    /// What the token allows to read, if the shell has said so.
    readable: Vec<TopicFilter>,
    session: Session,
    /// A daemon has accepted the token.
    is_admitted: bool,
    /// What a daemon has said when it last had nothing more to send.
    standing: Option<Standing>,
    /// It is in doubt from then on, unless a daemon shows that it has nothing more to send.
    doubt_at: Millis,
    /// Its doubt, once that time has passed.
    disconnected: Option<Doubt>,
    used_at: Millis,
    /// When the mirror of a newer token took over from it, unless it has been used since.
    succeeded_at: Option<Millis>,
}

impl Mirror {
    pub(super) fn new(now: Millis) -> Self {
        Self {
            interests: Interests::default(),
            holdings: Holdings::default(),
            readable: Vec::new(),
            session: Session::default(),
            is_admitted: false,
            standing: None,
            doubt_at: now.after(SILENCE_MS),
            disconnected: None,
            used_at: now,
            succeeded_at: None,
        }
    }

    pub(super) fn store(&self) -> &Store {
        self.holdings.store()
    }

    pub(super) fn wants(&self, entry: &Entry) -> bool {
        self.interests.all().matches(entry.key())
    }

    /// Takes an entry that the client has come to know in another session.
    pub(super) fn learn(&mut self, entry: &Entry) {
        if self.is_admitted && self.wants(entry) {
            self.holdings.learn(entry, &mut self.interests);
        }
    }

    fn add_interest(&mut self, filter: &TopicFilter, now: Millis) {
        let is_sent_anyway = self.session.selection.mode() == Mode::Fixed && self.has_fixed_cover(filter);
        if self.interests.add(filter, now) && !is_sent_anyway {
            self.session.selection.add(filter, None);
        }
    }

    /// Whether a fixed session has named a prefix of `filter`. It can't remove that, so it goes on getting those keys.
    fn has_fixed_cover(&self, filter: &TopicFilter) -> bool {
        let Some(cover) = self.interests.loaded_cover(filter) else { return false };
        !self.session.selection.is_unsent(cover)
    }

    /// Removes an interest and its values.
    fn remove_interest(&mut self, filter: &TopicFilter) {
        self.interests.remove(filter);
        self.session.selection.remove(filter);
        self.holdings.evict(filter, &self.interests);
    }

    /// The token of the next session allows to read these keys. All others are dropped.
    pub fn handle_rights(&mut self, readable: &[TopicFilter]) {
        self.readable = readable.to_vec();
        let forbidden = self.interests.all().filters().filter(|filter| !self.is_readable(filter));
        for filter in forbidden.cloned().collect::<Vec<_>>() {
            self.interests.end_readers(&filter, ReadError::Forbidden);
            self.remove_interest(&filter);
        }
    }

    fn is_readable(&self, filter: &TopicFilter) -> bool {
        self.readable.iter().any(|granted| granted.covers(filter))
    }

    /// A daemon has refused the client a session. Only open watches keep their values, until one accepts it again.
    pub fn handle_refusal(&mut self) {
        self.interests.unload();
        self.session.has_caught_up = false;
    }

    /// The position of this daemon up to which the mirror has the interests that are not outstanding.
    fn position_at(&self, daemon: Option<Incarnation>) -> Option<u64> {
        let is_valid = self.session.has_caught_up && daemon.is_some() && daemon == self.session.daemon;
        self.session.position.filter(|position| is_valid && *position > 0)
    }

    /// A new session begins. Returns its request. The daemon sends everything again, unless it is that of the last session.
    pub fn handle_start(&mut self, daemon: Option<Incarnation>, mode: Mode, now: Millis) -> Request {
        let position = self.position_at(daemon).filter(|_| mode == Mode::Changing);
        if position.is_none() {
            self.holdings.handle_new_daemon();
        }
        let filters: Vec<TopicFilter> = self.interests.all().filters().cloned().collect();
        let mut selection = Selection::default();
        let request = if mode == Mode::Fixed {
            selection = Selection::fixed(filters);
            Request::Watch { keys: self.keys_to_watch() }
        } else {
            for filter in &filters {
                selection.add(filter, position);
            }
            for filter in self.session.selection.outstanding() {
                selection.add(filter, None);
            }
            Request::Copy
        };
        self.session = Session { daemon, selection, heard_at: now, ..Session::default() };
        request
    }

    /// A watch has few keys. If the interests are more, it asks for the prefixes of the token, which are as few.
    fn keys_to_watch(&self) -> Vec<TopicFilter> {
        let keys = distinct(self.interests.all().filters());
        if keys.len() <= MAX_TOPICS {
            return keys;
        }
        distinct(self.readable.iter().filter(|granted| keys.iter().any(|key| granted.covers(key))))
    }

    /// Takes over what the mirror of an earlier token has, as far as this token allows it. Call it between the first update
    /// and the first step: the daemon has then accepted this token, and need not send those values again.
    pub(super) fn inherit(&mut self, earlier: &mut Self, now: Millis) {
        if self.session.standing.is_none() || self.session.selection.mode() == Mode::Fixed {
            return;
        }
        let position = earlier.position_at(self.session.daemon);
        let outstanding: BTreeSet<_> = earlier.session.selection.outstanding().collect();
        for (filter, interest) in earlier.interests.all().iter() {
            if interest.progress == Progress::Loaded && self.is_readable(filter) {
                self.interests.add(filter, if interest.is_watched() { now } else { interest.used_at });
                self.interests.advance(filter, Progress::Loaded);
                self.holdings.inherit(&earlier.holdings, filter, &mut self.interests);
                self.session.selection.add(filter, position.filter(|_| !outstanding.contains(filter)));
                self.session.has_caught_up = false;
                self.session.is_drained = false;
                self.standing = None;
                earlier.succeeded_at = Some(now);
            }
        }
    }

    /// What to do so that the daemon knows all interests.
    pub fn poll_step(&mut self) -> Option<Step> {
        self.session.standing.as_ref()?;
        self.session.selection.poll_step()
    }

    /// The session has ended. Its daemon may have been cut off for seconds without knowing, so there is little time for the
    /// next one.
    pub fn handle_disconnected(&mut self, time: Time) {
        if self.standing.is_some() {
            self.doubt_at = self.doubt_at.min(time.now.after(GRACE_MS));
        }
    }

    /// Whether the daemon had nothing more to send with its last update.
    pub(super) fn is_drained(&self) -> bool {
        self.session.is_drained
    }

    /// A frame has come.
    pub(super) fn hear(&mut self, now: Millis) -> Result<(), StaleSession> {
        if now.since(self.session.heard_at) >= SILENCE_MS {
            return Err(StaleSession);
        }
        self.session.heard_at = now;
        Ok(())
    }

    /// The interests whose entries begin with this update, and the daemon's standing.
    pub(super) fn begun_by<'a>(&'a self, update: &'a Update) -> Option<(&'a [TopicFilter], &'a Standing)> {
        let pending = self.session.selection.begins(update)?;
        Some((&pending.added, update.standing.as_ref().or(self.session.standing.as_ref())?))
    }

    /// `known` is what the client has from elsewhere of the interests that begin with this update.
    pub(super) fn handle_update(&mut self, update: Update, known: &[Entry], time: Time) {
        self.is_admitted = true;
        for entry in known {
            self.holdings.learn(entry, &mut self.interests);
        }
        if let Some(pending) = self.session.selection.begins(&update) {
            for filter in &pending.added {
                self.interests.advance(filter, Progress::Loading);
            }
            for filter in distinct(&pending.added).iter().filter(|_| !pending.is_resumed) {
                self.holdings.expect(filter);
            }
        }
        for entry in &update.entries {
            if entry.is_mark() {
                self.holdings.handle_cutoff(entry, &mut self.interests);
            } else {
                self.holdings.handle_entry(entry, &mut self.interests);
            }
        }
        self.session.selection.handle_update(&update);
        if let Some(standing) = update.standing {
            self.session.standing = Some(standing.with_sources(|_| true));
            self.holdings.review_soon();
        }
        if update.is_drained && !self.session.has_caught_up {
            let is_loaded = |filter| self.interests.progress(std::slice::from_ref(filter)) == Progress::Loaded;
            let lacks_loaded = self.session.selection.outstanding().any(is_loaded);
            self.session.has_caught_up = !lacks_loaded;
        }
        self.session.position = update.progress.position.or(self.session.position);
        self.session.is_drained = update.is_drained && self.session.has_caught_up;
        self.session.has_advanced = true;
        self.review(time);
    }

    /// The daemon has answered a ping.
    ///
    /// # Errors
    /// That was too late.
    pub fn handle_pong(&mut self, time: Time) -> Result<(), StaleSession> {
        self.hear(time.now)?;
        self.review(time);
        Ok(())
    }

    /// The mirror is as current as its daemon, if that has nothing more to send.
    fn review(&mut self, time: Time) {
        let Some(standing) = self.session.standing.as_ref().filter(|_| self.session.is_drained) else {
            return self.handle_timeout(time);
        };
        for filter in self.session.selection.take_listed() {
            self.interests.advance(&filter, Progress::Loaded);
            self.holdings.review_soon();
        }
        self.holdings.review(standing, time.unix_ms, &mut self.interests);
        self.doubt_at = time.now.after(SILENCE_MS);
        if self.disconnected.is_some() || self.standing.as_ref() != Some(standing) {
            self.disconnected = None;
            self.standing = Some(standing.clone());
            self.interests.wake_all();
        }
    }

    /// When [`Self::handle_timeout`] has something to do.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Millis> {
        self.disconnected.is_none().then_some(self.doubt_at)
    }

    /// Notes that no daemon has been heard for too long, or that no session has followed the last one.
    pub fn handle_timeout(&mut self, time: Time) {
        if self.poll_timeout().is_some_and(|at| at <= time.now) {
            let since_unix_ms = self.doubt().map_or(time.unix_ms, |doubt| doubt.since_unix_ms);
            self.disconnected = Some(Doubt { cause: Cause::Disconnected, since_unix_ms });
            self.interests.wake_all();
        }
    }

    fn doubt(&self) -> Option<Doubt> {
        self.disconnected.or(self.standing.as_ref().and_then(|standing| standing.doubt))
    }

    /// Whether to go to another daemon now. One that is still sending its values is not left, since another one would
    /// begin again.
    pub fn review_daemon(&mut self) -> bool {
        let has_advanced = std::mem::take(&mut self.session.has_advanced);
        let is_loading = has_advanced && !self.session.is_drained;
        !is_loading && self.wants_another_daemon()
    }

    /// Whether another daemon might be current while this one is not.
    pub(crate) fn wants_another_daemon(&self) -> bool {
        self.doubt().is_some_and(|doubt| matches!(doubt.cause, Cause::Isolated | Cause::Disconnected))
    }
}
