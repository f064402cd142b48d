//! Keeps a daemon informed of a mirror's interests, and tracks which of them it has sent in full.
//!
//! Updates don't say which keys they answer, so the client sends one [`KeyChange`] at a time. The daemon flags the
//! first update after it (`follows_change`), and from then on sends the added keys. The next update that has nothing
//! more to send (`is_drained`) ends the change. An interest thus goes from `unsent` through `pending` to `listed`.

use std::collections::{BTreeMap, BTreeSet};

use crate::identity::TopicFilter;
use crate::values::records::client_record::{KeyChange, MAX_CHANGED_KEYS, Update};

/// How a session tells its daemon the keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// The session adds and removes keys at any time.
    #[default]
    Changing,
    /// The session names its keys once, in the START frame that opens its stream. A further key needs a new session.
    Fixed,
}

/// What a client has to do so that its daemon knows the keys.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// Send this on the stream.
    Send(KeyChange),
    /// Begin a new session.
    Restart,
}

#[derive(Debug)]
pub(crate) struct PendingChange {
    pub(crate) added: Vec<TopicFilter>,
    /// The daemon sends only what has changed since an earlier session. Otherwise it sends all entries of `added`.
    pub(crate) is_resumed: bool,
    /// The first update that answers it has come.
    has_begun: bool,
}

/// Tracks which of the mirror's interests the daemon of one session has been told. Its size is limited by the number of
/// those interests.
#[derive(Debug, Default)]
pub(crate) struct Selection {
    mode: Mode,
    /// The interests that are still to be added. One has a position if the mirror has its entries up to there.
    unsent: BTreeMap<TopicFilter, Option<u64>>,
    /// The interests that the daemon has been told.
    sent: BTreeSet<TopicFilter>,
    /// Those of `sent` that are still to be removed.
    removed: BTreeSet<TopicFilter>,
    pending: Option<PendingChange>,
    /// The interests that the daemon has sent in full since [`Self::take_listed`].
    listed: Vec<TopicFilter>,
}

impl Selection {
    /// The selection of a session of [`Mode::Fixed`], whose START has named these interests.
    pub(crate) fn fixed(added: Vec<TopicFilter>) -> Self {
        let pending = PendingChange { added, is_resumed: false, has_begun: false };
        Self { mode: Mode::Fixed, pending: Some(pending), ..Self::default() }
    }

    pub(crate) fn mode(&self) -> Mode {
        self.mode
    }

    /// Queues an interest. With `after`, the mirror has its entries up to that position, and asks only for later
    /// changes.
    pub(crate) fn add(&mut self, filter: &TopicFilter, after: Option<u64>) {
        self.removed.remove(filter);
        self.unsent.insert(filter.clone(), after);
    }

    /// Drops an interest at whatever stage it is. If the daemon was told of it, a later change removes it there too.
    pub(crate) fn remove(&mut self, filter: &TopicFilter) {
        self.unsent.remove(filter);
        self.listed.retain(|other| other != filter);
        if let Some(pending) = &mut self.pending {
            pending.added.retain(|other| other != filter);
        }
        if self.sent.contains(filter) {
            self.removed.insert(filter.clone());
        }
    }

    pub(crate) fn is_unsent(&self, filter: &TopicFilter) -> bool {
        self.unsent.contains_key(filter)
    }

    /// The interests that the daemon has not sent in full yet.
    pub(crate) fn outstanding(&self) -> impl Iterator<Item = &TopicFilter> {
        self.unsent.keys().chain(self.pending.iter().flat_map(|pending| &pending.added))
    }

    /// The next step for the client. None while a change is unanswered, or if there is nothing to tell the daemon.
    pub(crate) fn poll_step(&mut self) -> Option<Step> {
        if self.pending.is_some() {
            return None;
        }
        match self.mode {
            // Only an added interest is worth a new session. The daemon goes on sending the keys of a removed one.
            Mode::Fixed => (!self.unsent.is_empty()).then_some(Step::Restart),
            Mode::Changing => self.next_change().map(Step::Send),
        }
    }

    /// Builds a change of at most `MAX_CHANGED_KEYS` interests, and records it as pending. The rest waits for later
    /// changes.
    fn next_change(&mut self) -> Option<KeyChange> {
        if self.unsent.is_empty() && self.removed.is_empty() {
            return None;
        }
        // A change has one position for all its keys. Those that can be resumed go first, because they are cheap.
        let after = self.unsent.values().find_map(|position| *position);
        let with_that_position = self.unsent.iter().filter(|(_, position)| **position == after);
        let added: Vec<TopicFilter> =
            with_that_position.map(|(filter, _)| filter.clone()).take(MAX_CHANGED_KEYS).collect();
        for filter in &added {
            self.unsent.remove(filter);
            self.sent.insert(filter.clone());
        }
        // Removals wait until no addition is left. The mirror may answer for an unsent key because a prefix has loaded
        // it. If that prefix were removed first, the daemon would stop sending the key's changes.
        let room = if self.unsent.is_empty() { MAX_CHANGED_KEYS - added.len() } else { 0 };
        let removed: Vec<TopicFilter> = self.removed.iter().take(room).cloned().collect();
        for filter in &removed {
            self.removed.remove(filter);
            self.sent.remove(filter);
        }
        self.pending = Some(PendingChange { added: added.clone(), is_resumed: after.is_some(), has_begun: false });
        Some(KeyChange { after, added, removed })
    }

    /// The change whose answer begins with this update. The mirror asks before `handle_update`, to prepare for the
    /// entries of the added interests.
    pub(crate) fn change_begun_by(&self, update: &Update) -> Option<&PendingChange> {
        // A fixed session sends no `KeyChange`, so no update is flagged. Its first update answers the START.
        let is_answer = self.mode == Mode::Fixed || update.progress.follows_change;
        self.pending.as_ref().filter(|pending| is_answer && !pending.has_begun)
    }

    /// Advances the pending change. An update from before the first answer can't end it, even if that update is
    /// drained.
    pub(crate) fn handle_update(&mut self, update: &Update) {
        let is_first_answer = self.change_begun_by(update).is_some();
        let Some(pending) = &mut self.pending else { return };
        if is_first_answer {
            pending.has_begun = true;
        }
        if pending.has_begun && update.is_drained {
            self.listed.append(&mut pending.added);
            self.pending = None;
        }
    }

    pub(crate) fn take_listed(&mut self) -> Vec<TopicFilter> {
        std::mem::take(&mut self.listed)
    }
}
