//! Decides what a follower does next: install the wanted value, tell the program, go back, or wait.

use std::io;
use std::pin::pin;
use std::time::Duration;

use overlay_client::{ObjectName, Value, Values, Version};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout};

use super::failure::{Failure, FollowError};
use super::journal::Journal;
use super::layout::Candidate;
use super::options::FollowOptions;
use super::tracker::{Knowledge, Wanted};
use super::volume::{PathKind, Volume};
use crate::blocking::blocking;
use crate::content::{Form, content_name, short_name};
use crate::log::Log;
use crate::report::{Outcome, Problem, ProblemKind};
use crate::retry::{Backoff, wait_until};

const LONGEST_INSTALL_PAUSE: Duration = Duration::from_secs(15);
const LONGEST_RELOAD_PAUSE: Duration = Duration::from_secs(5);
/// A program may start only once it has files. For this long, its refusal of the first version is taken for that.
const STARTUP_GRACE: Duration = Duration::from_secs(10);
/// The daemon of a download may be a moment behind that of the watch, or ahead. For this long, a failure is no news.
const SPREADING_TIME: Duration = Duration::from_secs(1);
/// A program that takes longer than this to answer is reported as pending. Until then, the report names the previous content.
const SLOW_RELOAD: Duration = Duration::from_millis(100);

/// When [`Applier::run`] returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Until {
    Stopped,
    FirstVersion,
    /// Also when a current daemon has no value for the key.
    FirstVersionIfSet,
}

/// The version that is in place.
#[derive(Clone, Copy, Debug)]
struct Installed {
    content: ObjectName,
    /// Since when the program has yet to accept it.
    unconfirmed_since: Option<Instant>,
}

/// A version that gets no further attempts.
#[derive(Clone, Copy, Debug)]
struct Refusal {
    version: Version,
    appeal: Appeal,
}

/// If a program refuses the last good version too, it was not able to judge. The refused version then gets one more attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Appeal {
    None,
    /// It begins when the program accepts the good version.
    Granted,
    UnderWay,
    Used,
}

/// When something that has failed is tried again.
#[derive(Debug)]
struct Retry {
    at: Option<Instant>,
    backoff: Backoff,
}

impl Retry {
    fn new(longest_pause: Duration) -> Self {
        Self { at: None, backoff: Backoff::up_to(longest_pause) }
    }

    /// Whether an attempt may be made now. That ends the pause.
    fn take_due(&mut self) -> bool {
        self.at.take_if(|at| *at <= Instant::now());
        self.at.is_none()
    }

    fn postpone(&mut self) {
        self.at = Some(Instant::now() + self.backoff.next_pause());
    }

    fn reset(&mut self) {
        self.at = None;
        self.backoff.reset();
    }
}

pub(super) struct Applier<'a> {
    values: &'a Values,
    options: &'a FollowOptions,
    /// Followers that tell the same program take turns, so that it never refuses the files of one because of another's.
    turns: &'a Semaphore,
    journal: Journal<'a>,
    /// When the wanted version has last changed.
    wanted_since: Instant,
    /// None until it is known whether the path is a file or a folder.
    volume: Option<Volume<'a>>,
    installed: Option<Installed>,
    refusal: Option<Refusal>,
    install_retry: Retry,
    reload_retry: Retry,
}

impl<'a> Applier<'a> {
    /// Locks the path, and finds out what an earlier run has left there.
    pub(super) async fn open(
        values: &'a Values,
        options: &'a FollowOptions,
        log: &'a Log,
        turns: &'a Semaphore,
    ) -> Result<Self, FollowError> {
        let mut applier = Self {
            values,
            options,
            turns,
            journal: Journal::new(options, log),
            wanted_since: Instant::now(),
            volume: None,
            installed: None,
            refusal: None,
            install_retry: Retry::new(LONGEST_INSTALL_PAUSE),
            reload_retry: Retry::new(LONGEST_RELOAD_PAUSE),
        };
        applier.recover().await.map_err(|error| unusable(options, &error))?;
        Ok(applier)
    }

    async fn recover(&mut self) -> io::Result<()> {
        let path = self.options.path.clone();
        let Some(kind) = blocking(move || PathKind::find(&path)).await? else { return Ok(()) };
        let volume = Volume::open(self.options, kind).await?;
        if let Some(content) = volume.with_layout(|layout| layout.recover()).await? {
            let is_unconfirmed = volume.with_layout(|layout| Ok(layout.is_unconfirmed())).await?;
            self.installed = Some(Installed { content, unconfirmed_since: is_unconfirmed.then(Instant::now) });
            if !is_unconfirmed {
                self.journal.note_applied(content);
            }
        }
        self.volume = Some(volume);
        Ok(())
    }

    /// What the follower has to report, whenever that changes.
    pub(super) fn outcomes(&self) -> watch::Receiver<Outcome> {
        self.journal.subscribe()
    }

    pub(super) async fn run(&mut self, mut wanted: watch::Receiver<Wanted>, until: Until) -> Result<(), FollowError> {
        let mut last_version = None;
        loop {
            let Wanted { value, knowledge, .. } = wanted.borrow_and_update().clone();
            let value = value.filter(|_| knowledge == Knowledge::Reliable || self.installed.is_none());
            let version = value.as_ref().map(Value::version);
            if version != last_version {
                last_version = version;
                self.wanted_since = Instant::now();
                self.install_retry.reset();
            }
            self.step(value.as_ref(), &wanted).await?;
            if until != Until::Stopped
                && let Some(ended) = self.first_version(value.as_ref(), knowledge, until)
            {
                return ended;
            }
            tokio::select! {
                Ok(()) = wanted.changed() => {}
                () = wait_until(self.install_retry.at.into_iter().chain(self.reload_retry.at).min()) => {}
            }
        }
    }

    async fn step(&mut self, value: Option<&Value>, wanted: &watch::Receiver<Wanted>) -> Result<(), FollowError> {
        let is_due = self.install_retry.take_due();
        let candidate = match value {
            Some(value) if is_due => self.pursue(value).await?,
            _ => None,
        };
        let turn = self.turns.acquire().await;
        // A change that was taken back during its download must not come into place: the report says that the revert is applied.
        let latest_content = wanted.borrow().value.as_ref().map(content_name);
        let is_reverted = self.installed.is_some_and(|installed| Some(installed.content) == latest_content);
        if !is_reverted && let Some((value, candidate)) = value.zip(candidate) {
            self.install(value, candidate).await;
        }
        if self.reload_retry.take_due() {
            self.seek_confirmation(value).await;
        }
        drop(turn);
        if let Some(volume) = &self.volume {
            // This takes long for a large folder, so it comes last. If it fails, the next version says so.
            let _ = volume.with_layout(|layout| layout.discard()).await;
        }
        Ok(())
    }

    /// How a run for one version ends, once it does.
    fn first_version(
        &self,
        value: Option<&Value>,
        knowledge: Knowledge,
        until: Until,
    ) -> Option<Result<(), FollowError>> {
        let Some(value) = value else {
            let has_earlier_files = self.installed.is_some() && knowledge != Knowledge::Awaited;
            let may_be_absent = until == Until::FirstVersionIfSet && knowledge == Knowledge::Reliable;
            return (has_earlier_files || may_be_absent).then_some(Ok(()));
        };
        let outcome = self.journal.outcome();
        match &outcome.problem {
            Some(Problem { kind: ProblemKind::Refused, version, .. }) if *version == value.version().to_string() => {
                let name = short_name(content_name(value));
                Some(Err(FollowError::Refused(format!("{name} of {} was not applied", self.options.key))))
            }
            _ => (outcome.applied == Some(content_name(value))).then_some(Ok(())),
        }
    }

    /// Makes a value the candidate, unless it is in place or was refused.
    async fn pursue(&mut self, value: &Value) -> Result<Option<Candidate>, FollowError> {
        let is_refused = |refusal: Refusal| refusal.version == value.version() && refusal.appeal != Appeal::UnderWay;
        if self.refusal.is_some_and(is_refused) {
            return Ok(None);
        }
        match self.prepare(value).await {
            Ok(candidate) => Ok(candidate),
            Err(Failure::Volume(error)) if self.volume.is_none() => Err(unusable(self.options, &error)),
            Err(failure) => {
                self.handle_failure(value, &failure);
                Ok(None)
            }
        }
    }

    async fn prepare(&mut self, value: &Value) -> Result<Option<Candidate>, Failure> {
        let form = Form::of(value).map_err(Failure::Refused)?;
        let volume = match &self.volume {
            Some(volume) => volume,
            None => self.volume.insert(Volume::open(self.options, PathKind::of(form)).await?),
        };
        let content = content_name(value);
        let Some(installed) = self.installed.filter(|installed| installed.content == content) else {
            return volume.prepare(self.values, value, form).await.map(Some);
        };
        if let Form::File(mode) = form {
            volume.update_mode(mode).await?;
        }
        if installed.unconfirmed_since.is_none() {
            self.journal.clear_problem();
        }
        Ok(None)
    }

    async fn install(&mut self, value: &Value, candidate: Candidate) {
        let Some(volume) = &self.volume else { return };
        if let Err(error) = volume.install(candidate).await {
            return self.handle_failure(value, &error.into());
        }
        self.installed = Some(Installed { content: candidate.content, unconfirmed_since: Some(Instant::now()) });
        self.reload_retry.reset();
    }

    /// A value has not come into place.
    fn handle_failure(&mut self, value: &Value, failure: &Failure) {
        match failure {
            Failure::Refused(_) => self.refuse(value.version()),
            Failure::Volume(_) | Failure::NotReady(_) => self.install_retry.postpone(),
        }
        let kind = match failure {
            Failure::Refused(_) | Failure::Volume(_) => ProblemKind::Refused,
            Failure::NotReady(_) if self.wanted_since.elapsed() < SPREADING_TIME => return,
            Failure::NotReady(_) => ProblemKind::Pending,
        };
        self.journal.note_problem(content_name(value), Some(value.version()), kind, failure);
    }

    fn refuse(&mut self, version: Version) {
        let was_refused = self.refusal.is_some_and(|refusal| refusal.version == version);
        self.refusal = Some(Refusal { version, appeal: if was_refused { Appeal::Used } else { Appeal::None } });
    }

    /// Tells the program of what is in place, unless it has accepted that. If it refuses, the last good version comes back.
    async fn seek_confirmation(&mut self, wanted: Option<&Value>) {
        let Some(volume) = self.volume.clone() else { return };
        let Some(Installed { content, unconfirmed_since: Some(since) }) = self.installed else { return };
        let version = wanted.filter(|value| content_name(value) == content).map(Value::version);
        let failure = match self.reload_and_report(&volume, content, version).await {
            Ok(()) => return self.confirm(&volume, content, version).await,
            Err(failure) => failure,
        };
        if matches!(failure, Failure::NotReady(_)) {
            self.journal.note_problem(content, version, ProblemKind::Pending, &failure);
            return self.reload_retry.postpone();
        }
        match volume.with_layout(|layout| layout.roll_back()).await {
            Ok(Some(good)) => {
                self.installed = Some(Installed { content: good, unconfirmed_since: Some(Instant::now()) });
                if let Some(version) = version {
                    self.refuse(version);
                }
                self.reload_good_version(&volume, good).await;
                // This comes last, so that whoever hears of the refusal finds the good version in use.
                self.journal.note_problem(content, version, ProblemKind::Refused, &failure);
            }
            Ok(None) => {
                let kind = if since.elapsed() < STARTUP_GRACE { ProblemKind::Pending } else { ProblemKind::Refused };
                self.journal.note_problem(content, version, kind, &failure);
                self.reload_retry.postpone();
            }
            Err(error) => {
                let failure = Failure::Refused(format!("{failure}. The last good version cannot be put back: {error}"));
                self.journal.note_problem(content, version, ProblemKind::Refused, &failure);
                self.reload_retry.postpone();
            }
        }
    }

    /// While a slow program judges a version, the report must not go on saying that the previous one is applied.
    async fn reload_and_report(
        &mut self,
        volume: &Volume<'_>,
        content: ObjectName,
        version: Option<Version>,
    ) -> Result<(), Failure> {
        let mut reload = pin!(volume.reload(content));
        if let Ok(answer) = timeout(SLOW_RELOAD, &mut reload).await {
            return answer;
        }
        if let Some(version) = version {
            self.journal.note_waiting(version);
        }
        reload.await
    }

    /// The program may have taken a part of the refused version, or have stopped because of it.
    async fn reload_good_version(&mut self, volume: &Volume<'_>, good: ObjectName) {
        if volume.reload(good).await.is_ok() {
            return self.confirm(volume, good, None).await;
        }
        if let Some(Refusal { appeal: appeal @ Appeal::None, .. }) = &mut self.refusal {
            *appeal = Appeal::Granted;
        }
        self.reload_retry.postpone();
    }

    /// `wanted_version` is None if the content is not the wanted one.
    async fn confirm(&mut self, volume: &Volume<'_>, content: ObjectName, wanted_version: Option<Version>) {
        if let Err(error) = volume.with_layout(|layout| layout.confirm()).await {
            self.journal.note_problem(content, wanted_version, ProblemKind::Refused, &error.into());
            return self.reload_retry.postpone();
        }
        self.installed = Some(Installed { content, unconfirmed_since: None });
        self.reload_retry.reset();
        self.journal.note_applied(content);
        if wanted_version.is_some() {
            self.journal.clear_problem();
        }
        if let Some(Refusal { appeal: appeal @ Appeal::Granted, .. }) = &mut self.refusal {
            *appeal = Appeal::UnderWay;
            self.install_retry.postpone();
        }
    }
}

fn unusable(options: &FollowOptions, error: &io::Error) -> FollowError {
    FollowError::Path(format!("cannot follow into {}: {error}", options.path.display()))
}
