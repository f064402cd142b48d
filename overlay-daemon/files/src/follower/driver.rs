//! Carries out the tasks of a group of followers, one at a time, with the real clock.

use std::pin::pin;
use std::time::Duration;

use futures::future::select_all;
use overlay_client::{ObjectName, Values};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::action::{Action, DiskAction};
use super::applier::{Applier, Completion};
use super::failure::{Failure, FollowError};
use super::group::{Group, Task};
use super::journal::Journal;
use super::options::{FollowOptions, Reload};
use super::selector::VersionSelector;
use super::store::Listener;
use super::tracker::Tracked;
use super::turns::Turns;
use super::executor::Volume;
use crate::content::short_name;
use crate::log::Log;
use crate::report::ApplyOutcome;
use crate::retry::wait_until;

/// A program that takes longer than this to answer causes a report of its own.
const SLOW_ANSWER: Duration = Duration::from_millis(100);

/// When [`Driver::run`] returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Until {
    Stopped,
    FirstVersion,
    /// Also when a current daemon has no value for the key.
    FirstVersionIfSet,
}

/// How a member is connected to its tracker and its reporter.
pub(super) struct Channels {
    pub(super) tracked: watch::Sender<Tracked>,
    pub(super) outcomes: watch::Receiver<ApplyOutcome>,
}

struct Member<'a> {
    options: &'a FollowOptions,
    volume: Volume<'a>,
    journal: Journal<'a>,
    tracked: watch::Receiver<Tracked>,
    /// What the applier has last been shown.
    shown: Tracked,
}

/// Add at least one member, and then run it.
pub(super) struct Driver<'a> {
    turns: &'a Turns,
    until: Until,
    began: Instant,
    group: Group,
    /// In the same order as in the group.
    members: Vec<Member<'a>>,
    /// All drivers of a process notify each other here when a program has accepted a version.
    changes: watch::Sender<()>,
    changes_of_others: watch::Receiver<()>,
}

impl<'a> Driver<'a> {
    pub(super) fn new(turns: &'a Turns, changes: watch::Sender<()>, until: Until) -> Self {
        let changes_of_others = changes.subscribe();
        Self {
            turns,
            until,
            began: Instant::now(),
            group: Group::default(),
            members: Vec::new(),
            changes,
            changes_of_others,
        }
    }

    /// Locks the member's path, and finds out what an earlier run has left there.
    pub(super) async fn add(
        &mut self,
        values: &'a Values,
        options: &'a FollowOptions,
        log: &'a Log,
    ) -> Result<Channels, FollowError> {
        let listener = match options.reload {
            Some(Reload::Exec(_)) => Listener::Command,
            Some(Reload::Notify(_) | Reload::Signal(_)) => Listener::Endpoint,
            None if self.until == Until::Stopped => Listener::Nobody,
            None => Listener::NextFollower,
        };
        let volume = Volume::open(values, options, listener, log, self.turns).await?;
        // Opening a large folder takes long, and must not use up the program's time to start.
        self.began = Instant::now();
        let applier = Applier::new(volume.stored(), fastrand::u64(..));
        let mut journal = Journal::new(options, log);
        journal.publish(applier.outcome());
        self.group.add(applier, options.retry_policy());

        let config_map = options.own_volume.as_ref().map(|volume| volume.config_map.clone());
        let template = options.latest_volumes().and_then(|latest| latest.template);
        let shown = Tracked::new(VersionSelector::new(config_map, template, volume.stored()));
        let channels = Channels { tracked: watch::Sender::new(shown.clone()), outcomes: journal.subscribe() };
        self.members.push(Member { options, volume, journal, tracked: channels.tracked.subscribe(), shown });
        Ok(channels)
    }

    /// When the time of the appliers and of the selectors has begun.
    pub(super) fn began(&self) -> Instant {
        self.began
    }

    pub(super) async fn run(&mut self) -> Result<(), FollowError> {
        let mut turn = None;
        loop {
            let now = self.show_watches().await;
            if !self.group.needs_turn(now) {
                turn = None;
            } else if turn.is_none() {
                // The key may change during this wait, so the appliers are asked again.
                turn = Some(self.turns.take().await);
                continue;
            }
            let task = self.group.poll_task(now);
            // A quick round causes one report.
            if !matches!(
                task,
                Some(Task::Tell(_) | Task::Act(_, Action::Disk(DiskAction::Confirm | DiskAction::RollBack)))
            ) {
                self.publish();
            }

            match &task {
                Some(Task::Act(index, action)) => self.act(*index, *action).await?,
                Some(Task::Tell(waiting)) => self.tell(waiting).await,
                // No member waits for the answer. A program that is down reads all its files when it starts.
                Some(Task::RepeatSignal) => self.tell(&[]).await,
                None => {}
            }
            if let Some(ended) = self.end() {
                self.publish();
                return ended;
            }
            if task.is_none() {
                self.await_event(now).await;
            }
        }
    }

    /// Shows each applier the version that its selector wants, and returns the time.
    async fn show_watches(&mut self) -> Duration {
        for member in &mut self.members {
            member.shown = member.tracked.borrow_and_update().clone();
            member.volume.remember(member.shown.selector.origin()).await;
        }
        let now = self.began.elapsed();
        let group_time = VersionSelector::time_of_group(self.members.iter().map(|member| &member.shown.selector), now);
        for (index, member) in self.members.iter_mut().enumerate() {
            self.group.handle_watch(index, member.shown.selector.choose(group_time), now);
            member.journal.warn(self.group.applier(index));
        }
        now
    }

    async fn await_event(&mut self, now: Duration) {
        let lapses = self.members.iter().filter_map(|member| member.shown.selector.poll_timeout(now));
        let wakes_at = lapses.chain(self.group.poll_timeout()).min();
        let watches = self.members.iter_mut().map(|member| Box::pin(member.tracked.changed()));
        let any_watch = select_all(watches);
        tokio::select! {
            (Ok(()), ..) = any_watch => {}
            Ok(()) = self.changes_of_others.changed() => self.group.retry_refused(),
            () = wait_until(wakes_at.map(|time| self.began + time)) => {}
        }
    }

    fn publish(&mut self) {
        for (index, member) in self.members.iter_mut().enumerate() {
            member.journal.publish(&self.group.outcome(index));
        }
    }

    /// How a run for one version ends, once it does. Such a run has one member.
    fn end(&mut self) -> Option<Result<(), FollowError>> {
        let key = &self.members.first()?.options.key;
        match (self.until, self.group.applier(0).completion()) {
            (Until::Stopped, _) | (_, Completion::Working) | (Until::FirstVersion, Completion::NoValue) => None,
            (_, Completion::HasFiles | Completion::NoValue) => Some(Ok(())),
            (_, Completion::Refused(content)) => {
                Some(Err(FollowError::Refused(format!("{} of {key} was not applied", short_name(content)))))
            }
        }
    }

    async fn act(&mut self, index: usize, action: Action) -> Result<(), FollowError> {
        let Member { volume, shown, .. } = &mut self.members[index];
        let value = match action {
            Action::Fetch(revision) | Action::Disk(DiskAction::Inspect(Some(revision))) => shown.value(revision),
            _ => None,
        };
        let result = match (action, value) {
            (Action::Fetch(revision), _) if shown.selector.is_mounted(revision.content) => {
                volume.copy_from_kubelet(revision.content).await
            }
            (Action::Fetch(_), Some(value)) => {
                volume.choose_kind(value).await?;
                volume.fetch(value).await
            }
            (Action::Fetch(_), None) => Err(Failure::NotReady("the key has no value".to_owned())),
            (Action::Tell(content), _) => volume.tell(content).await,
            (Action::Disk(action), _) => volume.carry_out(action, value).await,
        };
        self.handle_done(index, action, result);
        Ok(())
    }

    /// All members notify the program in the same way, so the first one does it for all.
    async fn tell(&mut self, waiting: &[(usize, Action)]) {
        let content = self.content_in_place();
        let (volumes, mut journals): (Vec<_>, Vec<_>) =
            self.members.iter_mut().map(|member| (&mut member.volume, &mut member.journal)).unzip();
        let Some(volume) = volumes.into_iter().next() else { return };
        let answer = {
            let mut telling = pin!(volume.tell(content));
            if let Ok(answer) = timeout(SLOW_ANSWER, &mut telling).await {
                answer
            } else {
                for &(index, _) in waiting {
                    self.group.applier(index).handle_slow_answer();
                    journals[index].publish(&self.group.outcome(index));
                }
                telling.await
            }
        };
        for &(index, action) in waiting {
            self.handle_done(index, action, answer.clone());
        }
    }

    /// The version of a single member, or a name for the combination of several.
    fn content_in_place(&self) -> ObjectName {
        let in_place = self.members.iter().filter_map(|member| member.volume.stored().in_place);
        let contents: Vec<_> = in_place.map(|in_place| in_place.content.0).collect();
        match contents[..] {
            [only] => ObjectName(only),
            _ => ObjectName::of(contents.as_flattened()),
        }
    }

    fn handle_done(&mut self, index: usize, action: Action, result: Result<(), Failure>) {
        let in_place = self.members[index].volume.stored().in_place;
        if self.group.handle_done(index, action, result, in_place, self.began.elapsed()).is_some() {
            self.changes.send_replace(());
            self.changes_of_others.mark_unchanged();
        }
    }
}
