//! The mirror, which outlasts sessions and daemons.
//!
//! The *shell* is the code in `overlay-client` that does the I/O. It calls [`Mirror::handle_start`] for each session,
//! passes on its updates and the answers to its pings, and does what [`Mirror::poll_step`] says.
//!
//! A session has one of two modes:
//!
//! - `Mode::Changing` opens a stream without keys. The daemon's first update says that it accepts the token. The client
//!   then adds and removes interests, one change at a time, and the daemon sends their entries and all later changes.
//! - `Mode::Fixed` names all keys in its request, so a further interest needs a new session. The shell uses it if the
//!   keys never change, or if the daemon has no room for the names of all keys.
//!
//! A mirror is *up to date* when its daemon knows all loaded interests, and has nothing more to send. Only then is it
//! as current as that daemon. Answers use the standing of the last such moment, so they stay the same while a new
//! session is still loading. That moment is dated by the last question that the daemon had answered, since an update
//! may have been on its way for any time: see [`crate::freshness`].

use std::collections::BTreeSet;

use super::interests::{Interests, LoadState, ReadError};
use super::mirror_entries::MirrorEntries;
use super::selection::{Mode, Selection, Step};
use crate::control::MAX_TOPICS;
use crate::counts::Cause;
use crate::doubt::{Doubt, GRACE_MS, SILENCE_MS};
use crate::freshness::{FRESH_MS, Freshness};
use crate::identity::{Incarnation, TopicFilter};
use crate::time::{Millis, Time};
use crate::values::model::entry::Entry;
use crate::values::model::filters::distinct;
use crate::values::model::reports;
use crate::values::model::store::Store;
use crate::values::records::client_record::{Request, Update};
use crate::values::records::standing::Standing;

pub(crate) mod reading;
mod eviction;

/// How often [`Mirror::review_daemon`] is to be called.
pub const MOVE_MS: u64 = 2_500;

/// A frame has ended a long silence. It may have been under way for all that time, so it shows nothing about the
/// present, and the client has to begin a new session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the daemon was silent for too long")]
pub struct StaleSession;

#[derive(Debug, Default)]
struct MirrorSession {
    daemon: Option<Incarnation>,
    selection: Selection,
    /// None until the daemon has accepted the token.
    standing: Option<Standing>,
    /// The position up to which the daemon has sent all changes. Positions number the changes of the daemon's table, so
    /// a later session with the same daemon can resume from here.
    position: Option<u64>,
    /// The daemon has sent all interests that were loaded before this session.
    has_reloaded: bool,
    /// The daemon has sent all loaded interests, and had nothing more to send with its last update.
    is_up_to_date: bool,
    /// An update has come since the last call of `review_daemon`.
    has_advanced: bool,
    /// When the last frame came, or the session began.
    heard_at: Millis,
    /// Tracks when the last answered question was sent.
    freshness: Freshness,
    has_ended: bool,
}

/// The values of some keys and prefixes. [`View::make_room`](crate::client::values::View::make_room) limits its size.
#[derive(Debug)]
pub struct Mirror {
    interests: Interests,
    entries: MirrorEntries,
    /// What the token lets the client read, if the shell has said so.
    readable: Vec<TopicFilter>,
    session: MirrorSession,
    /// A daemon has accepted the token, in this session or an earlier one. Until then, `learn` takes no entries.
    is_admitted: bool,
    /// What a daemon has said when it last had nothing more to send.
    standing: Option<Standing>,
    /// When the mirror begins to doubt itself. `review` postpones this time whenever the mirror is up to date and the
    /// daemon has answered a later question.
    doubt_at: Millis,
    /// The doubt that it has once that time has passed: it is behind, or disconnected.
    own_doubt: Option<Doubt>,
    /// `View` evicts from the least recently used mirror first.
    used_at: Millis,
    /// When the mirror of a newer token inherited its values. None if it has been used since. `evict_idle` drops the
    /// unwatched interests of such a mirror early.
    inherited_at: Option<Millis>,
}

impl Mirror {
    pub(crate) fn new(now: Millis) -> Self {
        Self {
            interests: Interests::default(),
            entries: MirrorEntries::default(),
            readable: Vec::new(),
            session: MirrorSession::default(),
            is_admitted: false,
            standing: None,
            doubt_at: now.after(FRESH_MS),
            own_doubt: None,
            used_at: now,
            inherited_at: None,
        }
    }

    pub(crate) fn store(&self) -> &Store {
        self.entries.store()
    }

    /// What it takes to remember which entries the daemon lacks.
    pub(crate) fn index_bytes(&self) -> u64 {
        self.entries.index_bytes()
    }

    pub(crate) fn wants(&self, entry: &Entry) -> bool {
        self.interests.all().matches(entry.key())
    }

    /// Takes an entry that the client has written or read in another session, so that this mirror's readers see it
    /// before the daemon sends it.
    pub(crate) fn learn(&mut self, entry: &Entry) {
        if self.is_admitted && self.wants(entry) {
            self.entries.learn(entry, &mut self.interests);
        }
    }

    /// Adds an interest, and asks the daemon for it. A fixed session would have to restart for that, so it does not ask
    /// for keys that it gets anyway.
    fn add_interest(&mut self, filter: &TopicFilter, now: Millis) {
        let is_sent_anyway = self.session.selection.mode() == Mode::Fixed && self.has_fixed_cover(filter);
        let is_new = self.interests.add(filter, now);
        if is_new && !is_sent_anyway {
            self.session.selection.add(filter, None);
        }
    }

    /// Whether the fixed session has named a loaded interest that includes all keys of `filter`. The session can't
    /// remove that interest, so it goes on getting those keys.
    fn has_fixed_cover(&self, filter: &TopicFilter) -> bool {
        let Some(cover) = self.interests.loaded_cover(filter) else { return false };
        !self.session.selection.is_unsent(cover)
    }

    /// Removes an interest and its values.
    fn remove_interest(&mut self, filter: &TopicFilter) {
        self.interests.remove(filter);
        self.session.selection.remove(filter);
        self.entries.evict(filter, &self.interests);
    }

    /// Takes the keys that the token of the next session lets the client read. All other interests are dropped.
    pub fn handle_rights(&mut self, readable: &[TopicFilter]) {
        // Other permissions show other reports, so the next session can't resume.
        if self.readable != readable && self.interests.all().filters().any(reports::may_match) {
            self.session.has_reloaded = false;
        }
        self.readable = readable.to_vec();
        let forbidden = self.interests.all().filters().filter(|filter| !self.is_readable(filter));
        for filter in forbidden.cloned().collect::<Vec<_>>() {
            self.interests.end_readers(&filter, &ReadError::Forbidden(filter.clone()));
            self.remove_interest(&filter);
        }
    }

    fn is_readable(&self, filter: &TopicFilter) -> bool {
        self.readable.iter().any(|granted| granted.covers(filter))
    }

    /// Handles a daemon's refusal of the client or its token. All interests count as not loaded, so reads get no answer
    /// until a daemon has accepted the client and sent them again. Open watches keep their values.
    pub fn handle_refusal(&mut self) {
        self.interests.unload();
        self.session.has_reloaded = false;
    }

    /// The position from which a session with this daemon can resume. Positions are valid only at the daemon that gave
    /// them, and only if the last session has sent all loaded interests.
    fn resume_position(&self, daemon: Option<Incarnation>) -> Option<u64> {
        let is_same_daemon = daemon.is_some() && daemon == self.session.daemon;
        if !is_same_daemon || !self.session.has_reloaded {
            return None;
        }
        self.session.position.filter(|position| *position > 0)
    }

    /// Begins a session, and returns its request. The daemon sends everything again, unless it is that of the last
    /// session.
    pub fn handle_start(&mut self, daemon: Option<Incarnation>, mode: Mode, now: Millis) -> Request {
        let position = if mode == Mode::Changing { self.resume_position(daemon) } else { None };
        if position.is_none() {
            self.entries.handle_new_daemon();
        }
        let selection = match mode {
            Mode::Fixed => Selection::fixed(self.interests.all().filters().cloned().collect()),
            Mode::Changing => self.selection_from(position),
        };
        let freshness = Freshness::new(FRESH_MS, now);
        self.session = MirrorSession { daemon, selection, heard_at: now, freshness, ..MirrorSession::default() };
        match mode {
            Mode::Fixed => Request::Watch { keys: self.keys_to_watch() },
            Mode::Changing => Request::Copy,
        }
    }

    /// A selection that asks for all interests. Those that the last session has sent in full resume at `position`. The
    /// second loop resets the others, so that the daemon sends them from the start.
    fn selection_from(&self, position: Option<u64>) -> Selection {
        let mut selection = Selection::default();
        for filter in self.interests.all().filters() {
            selection.add(filter, position);
        }
        for filter in self.session.selection.outstanding() {
            selection.add(filter, None);
        }
        selection
    }

    /// The keys for a fixed session. If the interests are too many for one, it asks for the token's prefixes instead.
    fn keys_to_watch(&self) -> Vec<TopicFilter> {
        let keys = distinct(self.interests.all().filters());
        if keys.len() <= MAX_TOPICS {
            return keys;
        }
        let covers_any_key = |granted: &&TopicFilter| keys.iter().any(|key| granted.covers(key));
        distinct(self.readable.iter().filter(covers_any_key))
    }

    /// Takes over what the mirror of an earlier token has, as far as this token allows it. Call it between the first
    /// update and the first step: the daemon has then accepted this token, and need not send those values again.
    pub(crate) fn inherit(&mut self, earlier: &mut Self, now: Millis) {
        // Without a standing, the token is not accepted yet. A fixed session can't add the inherited interests.
        if self.session.standing.is_none() || self.session.selection.mode() == Mode::Fixed {
            return;
        }
        let position = earlier.resume_position(self.session.daemon);
        let outstanding: BTreeSet<_> = earlier.session.selection.outstanding().collect();
        for (filter, interest) in earlier.interests.all().iter() {
            let has_other_reports = reports::may_match(filter) && self.readable != earlier.readable;
            if interest.load_state != LoadState::Loaded || !self.is_readable(filter) || has_other_reports {
                continue;
            }
            let used_at = if interest.is_watched() { now } else { interest.used_at };
            self.interests.add(filter, used_at);
            self.interests.advance(filter, LoadState::Loaded);
            self.entries.inherit(&earlier.entries, filter, &mut self.interests);
            let resume_after = if outstanding.contains(filter) { None } else { position };
            self.session.selection.add(filter, resume_after);
            // The mirror answers nothing until the daemon has sent the changes to what it has inherited.
            self.session.has_reloaded = false;
            self.session.is_up_to_date = false;
            self.standing = None;
            earlier.inherited_at = Some(now);
        }
    }

    /// What to do so that the daemon knows all interests: send a change of keys, or restart a fixed session.
    pub fn poll_step(&mut self) -> Option<Step> {
        self.session.standing.as_ref()?;
        self.session.selection.poll_step()
    }

    /// Handles the end of the session. Its daemon may have been cut off for seconds without knowing, so the mirror
    /// stays current only for a short grace period.
    pub fn handle_disconnected(&mut self, time: Time) {
        self.session.has_ended = true;
        if self.standing.is_some() {
            self.doubt_at = self.doubt_at.min(time.now.after(GRACE_MS));
        }
    }

    pub(crate) fn is_up_to_date(&self) -> bool {
        self.session.is_up_to_date
    }

    /// Whether the daemon still has to send single keys but no prefix, and was heard within `ms`. A first read then
    /// waits for its key, since a second request would only share the link. A prefix may take much longer than a read.
    #[must_use]
    pub fn is_receiving_keys(&self, ms: u64, now: Millis) -> bool {
        let is_live =
            self.session.standing.is_some() && !self.session.has_ended && now.since(self.session.heard_at) < ms;
        let mut outstanding = self.session.selection.outstanding().peekable();
        is_live && outstanding.peek().is_some() && outstanding.all(|filter| filter.prefix().is_none())
    }

    /// Records that a frame has come, unless it ends a long silence.
    pub(crate) fn handle_frame(&mut self, now: Millis) -> Result<(), StaleSession> {
        if now.since(self.session.heard_at) >= SILENCE_MS {
            return Err(StaleSession);
        }
        self.session.heard_at = now;
        Ok(())
    }

    /// The interests whose entries begin with this update.
    pub(crate) fn interests_begun_by(&self, update: &Update) -> &[TopicFilter] {
        self.session.selection.change_begun_by(update).map_or(&[], |change| &change.added)
    }

    pub(crate) fn session_standing(&self) -> Option<&Standing> {
        self.session.standing.as_ref()
    }

    /// Applies an update of the daemon. `known` has the entries that the client knows from outside this mirror, for the
    /// interests whose loading begins with this update.
    pub(crate) fn handle_update(&mut self, update: Update, known: &[Entry], time: Time) {
        self.is_admitted = true;
        for entry in known {
            self.entries.learn(entry, &mut self.interests);
        }
        self.begin_loading(&update);
        for entry in &update.entries {
            // A prefix in an update is a cutoff.
            if entry.is_mark() {
                self.entries.handle_cutoff(entry, &mut self.interests);
            } else {
                self.entries.handle_entry(entry, &mut self.interests);
            }
        }
        self.session.selection.handle_update(&update);
        if let Some(standing) = update.standing {
            // Besides the sources, a standing lists keys whose content is lost.
            // `with_sources` keeps all sources and drops those keys, since the mirror finds them among its entries.
            self.session.standing = Some(standing.with_sources(|_| true));
            self.entries.review_soon();
        }
        if update.is_drained && !self.session.has_reloaded {
            self.session.has_reloaded = !self.awaits_loaded_interest();
        }
        if let Some(position) = update.progress.position {
            self.session.position = Some(position);
        }
        self.session.is_up_to_date = update.is_drained && self.session.has_reloaded;
        self.session.has_advanced = true;
        self.review(time);
    }

    /// Prepares for the entries of added interests, if this update is the first to bring them.
    fn begin_loading(&mut self, update: &Update) {
        let Some(change) = self.session.selection.change_begun_by(update) else { return };
        for filter in &change.added {
            self.interests.advance(filter, LoadState::Loading);
        }
        // The daemon sends all entries of these interests, so an entry that does not come is absent there. A resumed
        // change brings only what has changed, and shows no absence.
        if !change.is_resumed {
            for filter in &distinct(&change.added) {
                self.entries.begin_listing(filter);
            }
        }
    }

    /// Whether the daemon has yet to send an interest for which the mirror already answers.
    fn awaits_loaded_interest(&self) -> bool {
        let is_loaded = |filter| self.interests.load_state(std::slice::from_ref(filter)) == LoadState::Loaded;
        self.session.selection.outstanding().any(is_loaded)
    }

    /// Handles the daemon's answer to a ping that was sent at `asked_at`.
    ///
    /// # Errors
    /// The answer has come too late.
    pub fn handle_pong(&mut self, asked_at: Millis, time: Time) -> Result<(), StaleSession> {
        self.handle_frame(time.now)?;
        self.session.freshness.handle_answer(asked_at, time.now);
        self.review(time);
        Ok(())
    }

    /// Takes the daemon's standing if the mirror is up to date. Otherwise the time until it is in doubt runs on.
    fn review(&mut self, time: Time) {
        let standing = if self.session.is_up_to_date { self.session.standing.as_ref() } else { None };
        let Some(standing) = standing else {
            self.handle_timeout(time);
            return;
        };
        for filter in self.session.selection.take_listed() {
            self.interests.advance(&filter, LoadState::Loaded);
            self.entries.review_soon();
        }
        self.entries.review(standing, time.unix_ms, &mut self.interests);
        if self.standing.as_ref() != Some(standing) {
            self.standing = Some(standing.clone());
            self.interests.wake_all();
        }
        self.doubt_at = self.session.freshness.stale_at();
        self.handle_timeout(time);
    }

    /// When [`Self::handle_timeout`] has something to do.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Millis> {
        match self.own_doubt {
            None => Some(self.doubt_at),
            // A mirror that is behind may yet become disconnected. After that, time changes nothing.
            Some(doubt) if doubt.cause == Cause::Behind => Some(self.disconnected_at()),
            Some(_) => None,
        }
    }

    /// Until when the mirror is as current as its daemon, if nothing more comes from that daemon. None if that time has
    /// passed.
    #[must_use]
    pub fn current_until(&self) -> Option<Millis> {
        self.own_doubt.is_none().then_some(self.doubt_at)
    }

    /// When the mirror will count as disconnected. While its daemon still sends changes, it is only behind, until the
    /// daemon falls silent. Otherwise it is disconnected as soon as it is in doubt.
    fn disconnected_at(&self) -> Millis {
        let session = &self.session;
        let gets_changes = session.has_reloaded && !session.has_ended && self.standing.is_some();
        if gets_changes { session.freshness.silent_at(session.heard_at) } else { self.doubt_at }
    }

    /// Puts the mirror in doubt if no daemon has shown for too long that it is up to date, or if no session has
    /// followed the last one.
    pub fn handle_timeout(&mut self, time: Time) {
        let mut own_doubt = None;
        if self.doubt_at <= time.now {
            let cause = if self.disconnected_at() <= time.now { Cause::Disconnected } else { Cause::Behind };
            // A doubt keeps the time of its start when its cause changes.
            let since_unix_ms = self.doubt().map_or(time.unix_ms, |doubt| doubt.since_unix_ms);
            own_doubt = Some(Doubt { cause, since_unix_ms });
        }
        if self.own_doubt != own_doubt {
            self.own_doubt = own_doubt;
            self.interests.wake_all();
        }
    }

    fn is_disconnected(&self) -> bool {
        self.own_doubt.is_some_and(|doubt| doubt.cause == Cause::Disconnected)
    }

    /// Why the mirror is not current. The daemon's doubt names a more useful cause than the mirror's own, so it comes
    /// first, unless the mirror is disconnected from that daemon.
    fn doubt(&self) -> Option<Doubt> {
        let of_daemon = self.standing.as_ref().and_then(|standing| standing.doubt);
        if self.is_disconnected() { self.own_doubt } else { of_daemon.or(self.own_doubt) }
    }

    /// Whether to go to another daemon now. The shell calls this every `MOVE_MS`. A daemon that is still sending its
    /// values is not left, since another one would begin again.
    pub fn review_daemon(&mut self) -> bool {
        let has_advanced = std::mem::take(&mut self.session.has_advanced);
        let is_loading = has_advanced && !self.session.is_up_to_date;
        !is_loading && self.wants_another_daemon()
    }

    /// Whether another daemon might be current while this one is not: this daemon reaches none of its peers
    /// (`Isolated`), or the client does not hear from it (`Disconnected`).
    pub fn wants_another_daemon(&self) -> bool {
        self.doubt().is_some_and(|doubt| matches!(doubt.cause, Cause::Isolated | Cause::Disconnected))
    }
}
