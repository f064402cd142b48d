//! Decides what a follower does next, and what it reports.
//!
//! A state machine without files, sockets or clocks. Times are durations since the follower began. Call
//! [`Applier::handle_watch`], carry out [`Applier::poll_action`], and pass the result to [`Applier::handle_done`]. If there
//! is no action, wait for the watch or until [`Applier::poll_timeout`].
//!
//! Actions come in *rounds*. A round runs to its end, so a key that changes quickly can't starve the program:
//!
//! ```text
//! Fetch ──▶ Install ──▶ Tell ──▶ Confirm ──▶ Tidy
//!           Inspect ──▶ │  ▲
//!               refused ▼  │
//!                     RollBack
//! ```

use std::time::Duration;

use overlay_client::{ObjectName, Version};

use super::action::{Action, DiskAction, InPlace, Stored};
use super::failure::Failure;
use super::freshness::{Currency, Known, Watched};
use crate::content::Revision;
use crate::report::{ApplyOutcome, Problem, ProblemKind, shorten};
use crate::retry::Retry;

const LONGEST_FETCH_PAUSE: Duration = Duration::from_secs(15);
const LONGEST_TELL_PAUSE: Duration = Duration::from_secs(5);
/// The pause between two inspections of the files.
const INSPECTION_INTERVAL: Duration = Duration::from_secs(5);
/// A program may start with its follower, or only once it has files. For this long after either, it can't refuse them.
const STARTUP_GRACE: Duration = Duration::from_secs(10);
/// The daemon of a download may be a moment behind that of the watch, or ahead. For this long, a failure is no news.
const SPREADING_TIME: Duration = Duration::from_secs(1);
/// Files are restored so many times in a row. After that, the reload itself is probably what changes them.
const MAX_RESTORES: u32 = 5;
/// That count begins anew after this long without damage.
const STABLE_AFTER: Duration = Duration::from_secs(60);

const DAMAGED: &str = "the files were changed or deleted";
const KEEPS_CHANGING: &str = "something keeps changing the files: stop that, and then set the key again";

/// Why a content is not applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Setback {
    pub(crate) content: ObjectName,
    pub(crate) kind: ProblemKind,
    pub(crate) reason: String,
}

/// How far a follower has come. A run for one version ends by this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Completion {
    Working,
    /// The path has the key's content. If the mesh can't tell what that is, it has the files of an earlier run.
    HasFiles,
    /// There are no files, and a current daemon has no value.
    NoValue,
    Refused(ObjectName),
}

/// The value that should be in place, and the attempts at it. Each version of the key begins anew.
#[derive(Debug)]
struct Wanted {
    revision: Revision,
    since: Duration,
    fetch: Retry,
    /// How often the program has refused it.
    refusals: u32,
    /// How often in a row the files were damaged.
    damages: u32,
}

/// What the applier knows about the path.
#[derive(Debug)]
struct Files {
    in_place: Option<InPlace>,
    /// See [`Stored::has_edited_file`].
    has_edited_file: bool,
    /// Whether the program had accepted the files that they have replaced.
    has_accepted_predecessor: bool,
    since: Duration,
    /// The version of the key for which they were installed or last inspected, if it has their content.
    version: Option<Version>,
    grace_until: Duration,
    tell: Retry,
    inspect_at: Duration,
}

/// The state machine of one follower.
#[derive(Debug)]
pub(crate) struct Applier {
    watched: Watched,
    newest: Option<Version>,
    wanted: Option<Wanted>,
    files: Files,
    /// The next action of the round that is under way.
    next: Option<Action>,
    /// The program's refusal in this round. It is reported at the end, when the good version is in use again.
    refusal: Option<Setback>,
    outcome: ApplyOutcome,
    /// The latest setback that the log has not got yet.
    warning: Option<Setback>,
    seed: u64,
}

impl Applier {
    /// Begins with what an earlier run has left. The seed spreads the retries of many followers.
    pub(crate) fn new(stored: Stored, seed: u64) -> Self {
        let files = Files {
            in_place: stored.in_place,
            has_edited_file: stored.has_edited_file,
            has_accepted_predecessor: false,
            since: Duration::ZERO,
            version: None,
            grace_until: STARTUP_GRACE,
            tell: Retry::new(LONGEST_TELL_PAUSE, seed),
            inspect_at: INSPECTION_INTERVAL,
        };
        let mut applier = Self {
            watched: Watched::default(),
            newest: stored.newest,
            wanted: None,
            files,
            next: None,
            refusal: None,
            outcome: ApplyOutcome::default(),
            warning: None,
            seed,
        };
        applier.update_outcome();
        applier
    }

    /// Takes what the watch shows now. Call it before each poll, and not while an action is under way.
    pub(crate) fn handle_watch(&mut self, watched: Watched, now: Duration) {
        self.watched = watched;
        let is_believed = self.believed_from().is_some_and(|time| time <= now);
        let believed = watched.value.filter(|_| is_believed);
        if believed == self.wanted_revision() {
            return;
        }
        self.wanted = None;
        let Some(revision) = believed else { return };
        let fetch = Retry::new(LONGEST_FETCH_PAUSE, self.seed);
        self.wanted = Some(Wanted { revision, since: now, fetch, refusals: 0, damages: 0 });
        self.newest = Some(revision.version);
        self.files.inspect_at = now;

        // A change that was taken back during its download does not come into place.
        if self.has(revision.content) && matches!(self.next, Some(Action::Disk(DiskAction::Install(_)))) {
            self.next = Some(Action::Disk(DiskAction::Tidy));
        }
    }

    /// What is to be done now.
    pub(crate) fn poll_action(&self, now: Duration) -> Option<Action> {
        let is_due = |time: Option<Duration>| time.is_some_and(|time| time <= now);
        if self.next.is_some() {
            self.next
        } else if is_due(self.fetch_at()) {
            self.wanted_revision().map(Action::Fetch)
        } else if is_due(self.tell_at()) || self.files.inspect_at <= now {
            Some(Action::Disk(DiskAction::Inspect(self.wanted_revision())))
        } else {
            None
        }
    }

    /// When there is something to do, if the watch stays as it is.
    pub(crate) fn poll_timeout(&self) -> Duration {
        let believed_from = self.believed_from().filter(|_| self.wanted.is_none());
        [self.fetch_at(), self.tell_at(), believed_from].into_iter().flatten().fold(self.files.inspect_at, Ord::min)
    }

    /// Takes the result of an action, and what is in place after it.
    pub(crate) fn handle_done(
        &mut self,
        action: Action,
        result: Result<(), Failure>,
        in_place: Option<InPlace>,
        now: Duration,
    ) {
        let before = std::mem::replace(&mut self.files.in_place, in_place);
        if let (Some(lost), None) = (before, in_place) {
            self.handle_damage(lost.content, now);
        }
        let tidy = Some(Action::Disk(DiskAction::Tidy));
        self.next = match (action, result) {
            (Action::Fetch(revision), Ok(())) => Some(Action::Disk(DiskAction::Install(revision))),
            (Action::Disk(DiskAction::Install(revision)), Ok(())) => {
                self.files.has_accepted_predecessor = before.is_some_and(|before| before.is_accepted);
                self.handle_switch(Some(revision.version), now)
            }
            (Action::Fetch(revision) | Action::Disk(DiskAction::Install(revision)), Err(failure)) => {
                self.handle_not_installed(revision, &failure, now);
                if self.is_stuck_on_trial(now) { Some(Action::Disk(DiskAction::RollBack)) } else { tidy }
            }
            (Action::Tell(_), Ok(())) => Some(Action::Disk(DiskAction::Confirm)),
            (Action::Tell(content), Err(failure)) => Some(self.handle_not_accepted(content, &failure, now)),
            (Action::Disk(DiskAction::RollBack), Ok(())) => self.handle_rolled_back(now),
            (Action::Disk(DiskAction::RollBack), Err(failure)) => {
                if let Some(refusal) = &mut self.refusal {
                    refusal.reason += &format!(". The last good version cannot be put back: {failure}");
                }
                tidy
            }
            (Action::Disk(DiskAction::Inspect(_)), _) if self.needs_fallback(before) => {
                Some(Action::Disk(DiskAction::RollBack))
            }
            (Action::Disk(DiskAction::Inspect(revision)), _) => self.handle_inspected(revision, now),
            // If the record can't be written, a restart only tells the program once more.
            (Action::Disk(DiskAction::Confirm), _) => tidy,
            // If something stays, the next version says so.
            (Action::Disk(DiskAction::Tidy), _) => None,
        };
        if self.next == tidy
            && let Some(refusal) = self.refusal.take()
        {
            self.note(refusal);
        }
        self.update_outcome();
    }

    /// Reports that the program takes its time over [`Action::Tell`]. That is no warning.
    pub(crate) fn handle_slow_answer(&mut self) {
        let Some(version) = self.files.version.map(|version| version.to_string()) else { return };
        if self.outcome.problem.as_ref().is_none_or(|known| known.version != version) {
            let reason = "the program has not answered yet".to_owned();
            self.outcome.problem = Some(Problem { version, kind: ProblemKind::Pending, reason });
        }
    }

    /// Whether the program has refused the wanted version, which gets no further attempt by itself.
    pub(super) fn is_refused(&self) -> bool {
        let has_given_up = |wanted: &Wanted| wanted.refusals > 0 && wanted.fetch.due().is_none();
        self.next.is_none() && self.wanted.as_ref().is_some_and(|it| has_given_up(it) && it.damages <= MAX_RESTORES)
    }

    /// Gives a version that the program has refused another attempt.
    pub(super) fn retry_refused(&mut self) {
        if self.is_refused()
            && let Some(wanted) = &mut self.wanted
        {
            wanted.fetch.reset();
        }
    }

    pub(super) fn has_files(&self) -> bool {
        self.files.in_place.is_some()
    }

    /// What the follower has to report.
    pub(crate) fn outcome(&self) -> &ApplyOutcome {
        &self.outcome
    }

    /// What the last action has given the log to say.
    pub(crate) fn take_warning(&mut self) -> Option<Setback> {
        self.warning.take()
    }

    /// Whether the watch shows a value that is older than one which this path has seen.
    pub(crate) fn is_ahead_of_watch(&self) -> bool {
        self.watched.value.is_some_and(|value| Some(value.version) < self.newest)
    }

    pub(crate) fn completion(&self) -> Completion {
        if self.next.is_some() {
            return Completion::Working;
        }
        let Some(Revision { version, content, .. }) = self.wanted_revision() else {
            return self.completion_without_value();
        };
        match &self.outcome.problem {
            Some(problem) if problem.refuses(version) => Completion::Refused(content),
            _ if self.applied_version() == Some(version) => Completion::HasFiles,
            _ => Completion::Working,
        }
    }

    fn completion_without_value(&self) -> Completion {
        let is_yet_to_be_told = self.tell_at() == Some(Duration::ZERO);
        match self.watched.currency {
            Currency::Awaited => Completion::Working,
            _ if self.believed_from().is_some() || is_yet_to_be_told => Completion::Working,
            _ if self.files.in_place.is_some() || self.files.has_edited_file => Completion::HasFiles,
            Currency::CurrentSince(_) => Completion::NoValue,
            Currency::Doubtful => Completion::Working,
        }
    }

    pub(super) fn wanted_revision(&self) -> Option<Revision> {
        self.wanted.as_ref().map(|wanted| wanted.revision)
    }

    fn wanted_with(&mut self, content: ObjectName) -> Option<&mut Wanted> {
        self.wanted.as_mut().filter(|wanted| wanted.revision.content == content)
    }

    fn has(&self, content: ObjectName) -> bool {
        self.files.in_place.is_some_and(|in_place| in_place.content == content)
    }

    fn awaits_answer(&self) -> bool {
        self.files.in_place.is_some_and(|in_place| !in_place.is_accepted)
    }

    fn applied_version(&self) -> Option<Version> {
        self.files.version.filter(|_| !self.awaits_answer())
    }

    fn believed_from(&self) -> Option<Duration> {
        let known = match self.newest {
            Some(version) => Known::Version(version),
            None if self.files.in_place.is_none() || self.has(self.watched.value?.content) => Known::Nothing,
            None => Known::UndatedFiles,
        };
        self.watched.believed_from(known)
    }

    fn fetch_at(&self) -> Option<Duration> {
        let wanted = self.wanted.as_ref().filter(|wanted| !self.has(wanted.revision.content))?;
        let due = wanted.fetch.due()?;
        match self.files.in_place.filter(|in_place| wanted.refusals > 0 && !in_place.is_accepted) {
            None => Some(due),
            // A second attempt waits until the program is back. With files that it has never run, that may not happen.
            Some(in_place) if in_place.is_fallback => None,
            Some(_) => Some(due.max(self.files.grace_until)),
        }
    }

    /// The files of an earlier run may be what has ended it. So the watch gets its chance to replace them first.
    fn tell_at(&self) -> Option<Duration> {
        self.files.tell.due().filter(|_| self.awaits_answer() && self.watched.currency != Currency::Awaited)
    }

    /// Whether damaged files must come from the fallback, because the key has a version that is refused.
    fn needs_fallback(&self, before: Option<InPlace>) -> bool {
        let is_lost = self.files.in_place.is_none() && before.is_some_and(|it| it.is_accepted && it.is_fallback);
        is_lost && self.wanted.as_ref().is_some_and(|it| it.fetch.due().is_none() && it.damages <= MAX_RESTORES)
    }

    /// Whether a withdrawn candidate must make way for the fallback, because the stable content can't be fetched.
    fn is_stuck_on_trial(&self, now: Duration) -> bool {
        let is_overdue = |wanted: &Wanted| !wanted.revision.is_on_trial && now >= wanted.since + SPREADING_TIME;
        self.files.in_place.is_some_and(|it| it.is_on_trial && it.has_fallback)
            && self.wanted.as_ref().is_some_and(is_overdue)
    }

    /// Other files are in place, so the program is told.
    fn handle_switch(&mut self, version: Option<Version>, now: Duration) -> Option<Action> {
        let in_place = self.files.in_place?;
        self.files.since = now;
        self.files.version = version;
        self.files.grace_until = if in_place.has_fallback { now } else { now + STARTUP_GRACE };
        self.files.tell.reset();
        Some(Action::Tell(in_place.content))
    }

    fn handle_inspected(&mut self, revision: Option<Revision>, now: Duration) -> Option<Action> {
        self.files.inspect_at = now + INSPECTION_INTERVAL;
        let content = self.files.in_place?.content;
        if let Some(revision) = revision.filter(|revision| revision.content == content) {
            self.files.version = Some(revision.version);
        }
        (self.tell_at()? <= now).then_some(Action::Tell(content))
    }

    fn handle_damage(&mut self, content: ObjectName, now: Duration) {
        self.files.version = None;
        self.outcome.applied = None;
        let was_stable = now >= self.files.since + STABLE_AFTER;
        let mut setback = Setback { content, kind: ProblemKind::Pending, reason: DAMAGED.to_owned() };
        if let Some(wanted) = &mut self.wanted {
            wanted.damages = if was_stable { 1 } else { wanted.damages + 1 };
            if wanted.damages > MAX_RESTORES && wanted.revision.content == content {
                wanted.fetch.give_up();
                setback = Setback { content, kind: ProblemKind::Refused, reason: KEEPS_CHANGING.to_owned() };
            }
        }
        self.note(setback);
    }

    fn handle_not_installed(&mut self, revision: Revision, failure: &Failure, now: Duration) {
        let Some(wanted) = self.wanted_with(revision.content) else { return };
        match failure {
            Failure::Refused(_) => wanted.fetch.give_up(),
            Failure::Volume(_) | Failure::NotReady(_) => wanted.fetch.postpone(now),
        }
        let kind = match failure {
            Failure::Refused(_) | Failure::Volume(_) => ProblemKind::Refused,
            Failure::NotReady(_) if now < wanted.since + SPREADING_TIME => return,
            Failure::NotReady(_) => ProblemKind::Pending,
        };
        self.note(Setback { content: revision.content, kind, reason: failure.to_string() });
    }

    fn handle_not_accepted(&mut self, content: ObjectName, failure: &Failure, now: Duration) -> Action {
        self.files.tell.postpone(now);
        let is_verdict = !matches!(failure, Failure::NotReady(_)) && now >= self.files.grace_until;
        let kind = if is_verdict { ProblemKind::Refused } else { ProblemKind::Pending };
        let setback = Setback { content, kind, reason: failure.to_string() };
        if self.refusal.is_some() {
            self.doubt_refusal(now);
        } else if is_verdict && self.files.in_place.is_some_and(|in_place| in_place.has_fallback) {
            self.refusal = Some(setback);
            return Action::Disk(DiskAction::RollBack);
        } else {
            self.note(setback);
        }
        Action::Disk(DiskAction::Tidy)
    }

    /// The program is told again, since it may have taken a part of the refused version, or have stopped because of it.
    fn handle_rolled_back(&mut self, now: Duration) -> Option<Action> {
        if let Some(wanted) = self.refused_wanted() {
            wanted.refusals += 1;
            wanted.fetch.give_up();
        }
        if !self.files.has_accepted_predecessor {
            self.doubt_refusal(now);
        }
        self.handle_switch(None, now)
    }

    /// A program that has also failed just before or after its refusal may only have been down. The refused version gets
    /// one more attempt.
    fn doubt_refusal(&mut self, now: Duration) {
        if let Some(wanted) = self.refused_wanted().filter(|wanted| wanted.refusals == 1) {
            wanted.fetch.postpone(now);
        }
    }

    fn refused_wanted(&mut self) -> Option<&mut Wanted> {
        self.wanted_with(self.refusal.as_ref()?.content)
    }

    /// Logs a setback. It is reported only if it is about the wanted content.
    fn note(&mut self, mut setback: Setback) {
        setback.reason = shorten(&setback.reason);
        self.warning = Some(setback.clone());
        let Setback { content, kind, reason } = setback;
        let Some(version) = self.wanted_with(content).map(|wanted| wanted.revision.version) else { return };
        // Report a refusal once, even if its message contains a timestamp that changes.
        let was_refused = self.outcome.problem.as_ref().is_some_and(|known| known.refuses(version));
        if kind == ProblemKind::Pending || !was_refused {
            self.outcome.problem = Some(Problem { version: version.to_string(), kind, reason });
        }
    }

    fn update_outcome(&mut self) {
        let version = self.applied_version();
        self.outcome.applied_version = Some(version.map(|version| version.to_string()).unwrap_or_default());
        if let Some(in_place) = self.files.in_place.filter(|in_place| in_place.is_accepted) {
            self.outcome.applied = Some(in_place.content);
        }
        if version.is_some() && version == self.newest {
            self.outcome.problem = None;
        }
    }
}

#[cfg(test)]
mod tests;
