//! The main loop of a [`Group`].
//!
//! The group only decides, and the driver adds I/O and the real clock.
//!
//! Each pass gives the chosen versions to the group, runs one task of the group, and hands the result back. Without a
//! task, the loop sleeps until a tracker has news or a timer expires.

use std::pin::pin;
use std::time::Duration;

use futures::future::select_all;
use overlay_client::{ObjectName, Values};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::acceptances::Acceptances;
use super::action::{Action, DiskAction};
use super::applier::{Applier, Completion};
use super::executor::Executor;
use super::failure::{Failure, FollowError};
use super::group::{Group, Task};
use super::journal::Journal;
use super::options::{FollowOptions, Reload};
use super::selector::VersionSelector;
use super::store::Listener;
use super::tracker::Tracked;
use super::turns::Turns;
use crate::content::short_name;
use crate::log::Log;
use crate::report::ApplyOutcome;
use crate::retry::wait_until;

/// If the program takes longer than this to answer, the follower reports that it is waiting.
const SLOW_ANSWER: Duration = Duration::from_millis(100);

/// When [`Driver::run`] returns. The option `--once` of `value follow` chooses one of the last two.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Until {
    /// Only after an error. The caller drops the future to stop it.
    Stopped,
    /// When the path has a version, or the version is refused.
    FirstVersion,
    /// Like `FirstVersion`, and also when the key has no value at a current daemon.
    FirstVersionIfSet,
}

/// What a path has after a run with `--once`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnceOutcome {
    /// The key's version, or nothing if the key is optional and has no value.
    UpToDate,
    /// Files that may be old, because no current daemon has a value for the key.
    Unconfirmed,
}

/// How a member is connected to its tracker and its reporter.
pub(super) struct Channels {
    pub(super) tracked: watch::Sender<Tracked>,
    pub(super) outcomes: watch::Receiver<ApplyOutcome>,
}

struct Member<'a> {
    options: &'a FollowOptions,
    executor: Executor<'a>,
    journal: Journal<'a>,
    tracked: watch::Receiver<Tracked>,
    /// The copy of `tracked` from which the applier has decided. An action uses this copy, even if the key has changed
    /// since.
    snapshot: Tracked,
}

/// Runs one group. Call [`Self::add`] at least once, and then [`Self::run`].
pub(super) struct Driver<'a> {
    turns: &'a Turns,
    until: Until,
    began: Instant,
    group: Group,
    /// In the same order as in the group.
    members: Vec<Member<'a>>,
    acceptances: Acceptances,
}

impl<'a> Driver<'a> {
    pub(super) fn new(turns: &'a Turns, acceptances: Acceptances, until: Until) -> Self {
        Self { turns, until, began: Instant::now(), group: Group::default(), members: Vec::new(), acceptances }
    }

    /// Locks the member's path, and finds out what an earlier run has left there.
    pub(super) async fn add(
        &mut self,
        values: &'a Values,
        options: &'a FollowOptions,
        log: &'a Log,
    ) -> Result<Channels, FollowError> {
        // A run with `--once` may notify nobody, but a later follower of the path may still ask the program, and need
        // that version.
        let listener = match options.reload {
            Some(Reload::Exec(_)) => Listener::Command,
            Some(Reload::Notify(_) | Reload::Signal(_)) => Listener::Endpoint,
            None if self.until == Until::Stopped => Listener::Nobody,
            None => Listener::NextFollower,
        };
        let executor = Executor::open(values, options, listener, log, self.turns).await?;
        // Opening a large folder takes long, and must not use up the program's time to start.
        self.began = Instant::now();
        let applier = Applier::new(executor.stored(), fastrand::u64(..));
        let mut journal = Journal::new(options, log);
        journal.publish(applier.outcome());
        self.group.add(applier, options.retry_policy());

        let config_map = options.own_volume.as_ref().map(|own| own.config_map.clone());
        let template = options.latest_volumes().and_then(|latest| latest.template);
        let snapshot = Tracked::new(VersionSelector::new(config_map, template, executor.stored()));
        let channels = Channels { tracked: watch::Sender::new(snapshot.clone()), outcomes: journal.subscribe() };
        self.members.push(Member { options, executor, journal, tracked: channels.tracked.subscribe(), snapshot });
        Ok(channels)
    }

    /// When the follower started.
    pub(super) fn began(&self) -> Instant {
        self.began
    }

    /// Runs the loop until the condition `until` holds, or an error ends it.
    pub(super) async fn run(&mut self) -> Result<OnceOutcome, FollowError> {
        let mut turn = None;
        loop {
            self.take_snapshots().await;
            let now = self.began.elapsed();
            self.offer_versions(now);

            // Hold the turn from an installation until the program has answered, so that the answer is about this
            // group's files.
            if !self.group.needs_turn(now) {
                turn = None;
            } else if turn.is_none() {
                // The key may change during this wait, so the appliers are asked again.
                turn = Some(self.turns.take().await);
                continue;
            }
            let task = self.group.poll_task(now);
            // Don't report between a notification and the confirmation or rollback that follows it. A quick change then
            // causes only one report.
            let is_reloading = matches!(
                task,
                Some(Task::Notify(_) | Task::Act(_, Action::Disk(DiskAction::Confirm | DiskAction::RollBack)))
            );
            if !is_reloading {
                self.publish_outcomes();
            }

            match &task {
                Some(Task::Act(index, action)) => self.act(*index, *action).await?,
                Some(Task::Notify(waiting)) => self.notify(waiting).await,
                // No member waits for the result of the repeated signal: a program that is down reads all its files
                // when it starts.
                Some(Task::RepeatSignal) => self.notify(&[]).await,
                None => {}
            }
            if let Some(ended) = self.final_result() {
                self.publish_outcomes();
                return ended;
            }
            if task.is_none() {
                self.await_event(now).await;
            }
        }
    }

    /// Copies each tracker's latest state, and saves the part that must survive a restart.
    async fn take_snapshots(&mut self) {
        for member in &mut self.members {
            member.snapshot = member.tracked.borrow_and_update().clone();
            member.executor.save_selector_state(member.snapshot.selector.state()).await;
        }
    }

    /// Gives each applier the version that its selector chooses, and logs the applier's warnings.
    fn offer_versions(&mut self, now: Duration) {
        let group_time =
            VersionSelector::time_of_group(self.members.iter().map(|member| &member.snapshot.selector), now);
        for (index, member) in self.members.iter_mut().enumerate() {
            self.group.handle_watch(index, member.snapshot.selector.choose(group_time), now);
            member.journal.log_warnings(self.group.applier(index));
        }
    }

    /// Sleeps until a tracker has news, another driver has applied a version, or a timer expires.
    async fn await_event(&mut self, now: Duration) {
        let selector_timeouts = self.members.iter().filter_map(|member| member.snapshot.selector.poll_timeout(now));
        let wakes_at = selector_timeouts.chain(self.group.poll_timeout()).min();
        let watches = self.members.iter_mut().map(|member| Box::pin(member.tracked.changed()));
        let any_watch = select_all(watches);
        tokio::select! {
            (Ok(()), ..) = any_watch => {}
            () = self.acceptances.of_other_driver() => self.group.retry_refused(),
            () = wait_until(wakes_at.map(|time| self.began + time)) => {}
        }
    }

    fn publish_outcomes(&mut self) {
        for (index, member) in self.members.iter_mut().enumerate() {
            member.journal.publish(&self.group.outcome(index));
        }
    }

    /// The result of a run with `--once`, which has a single member. None while the driver must continue.
    fn final_result(&mut self) -> Option<Result<OnceOutcome, FollowError>> {
        let key = &self.members.first()?.options.key;
        match (self.until, self.group.applier(0).completion()) {
            (Until::Stopped, _) | (_, Completion::Working) | (Until::FirstVersion, Completion::NoValue) => None,
            (_, Completion::Applied | Completion::NoValue) => Some(Ok(OnceOutcome::UpToDate)),
            (_, Completion::Unconfirmed) => Some(Ok(OnceOutcome::Unconfirmed)),
            (_, Completion::Refused(content)) => {
                Some(Err(FollowError::Refused(format!("{} of {key} was not applied", short_name(content)))))
            }
        }
    }

    /// Carries out one member's action, and gives the result to the group.
    async fn act(&mut self, index: usize, action: Action) -> Result<(), FollowError> {
        let Member { executor, snapshot, .. } = &mut self.members[index];
        // An inspection needs the value too: a write may change only a file's executable bit, which causes no download.
        let value = match action {
            Action::Fetch(revision) | Action::Disk(DiskAction::Inspect(Some(revision))) => snapshot.value(revision),
            _ => None,
        };
        let result = match (action, value) {
            // A volume of the kubelet has this version already, so no download is needed.
            (Action::Fetch(revision), _) if snapshot.selector.is_mounted(revision.content) => {
                executor.copy_from_kubelet(revision.content).await
            }
            (Action::Fetch(_), Some(value)) => {
                // If the path did not exist, the first value decides whether it becomes a file or a folder.
                executor.open_for_first_value(value).await?;
                executor.fetch(value).await
            }
            // The selector may keep a pod on a version that neither the mesh nor the kubelet has any more.
            (Action::Fetch(_), None) => Err(Failure::NotReady("the key has no value".to_owned())),
            // Only for completeness: the group turns every notification into `Task::Notify`.
            (Action::Notify(content), _) => executor.notify(content).await,
            (Action::Disk(action), _) => executor.carry_out(action, value).await,
        };
        self.handle_done(index, action, result);
        Ok(())
    }

    /// Notifies the program once, and gives its answer to all `waiting` members. The members have the same [`Reload`],
    /// so the first member's executor acts for all.
    async fn notify(&mut self, waiting: &[(usize, Action)]) {
        let content = self.content_in_place();
        // Split the borrow: the journals are needed while the executor waits for the answer.
        let (executors, mut journals): (Vec<_>, Vec<_>) =
            self.members.iter_mut().map(|member| (&mut member.executor, &mut member.journal)).unzip();
        let Some(executor) = executors.into_iter().next() else { return };
        let answer = {
            let mut notification = pin!(executor.notify(content));
            if let Ok(answer) = timeout(SLOW_ANSWER, &mut notification).await {
                answer
            } else {
                // The loop publishes no outcome during a reload, so report from here that the answer is outstanding.
                for &(index, _) in waiting {
                    self.group.applier(index).handle_slow_answer();
                    journals[index].publish(&self.group.outcome(index));
                }
                notification.await
            }
        };
        for &(index, action) in waiting {
            self.handle_done(index, action, answer.clone());
        }
    }

    /// The hash of the installed version. For several members, it is a hash of their hashes, which changes with any of
    /// them. The executor skips a signal if the program has started with the files of this hash.
    fn content_in_place(&self) -> ObjectName {
        let in_place = self.members.iter().filter_map(|member| member.executor.stored().in_place);
        let contents: Vec<_> = in_place.map(|in_place| in_place.content.0).collect();
        match contents[..] {
            [only] => ObjectName(only),
            _ => ObjectName::of(contents.as_flattened()),
        }
    }

    /// Gives the result of an action to the group, and announces a new acceptance to the other drivers.
    fn handle_done(&mut self, index: usize, action: Action, result: Result<(), Failure>) {
        let in_place = self.members[index].executor.stored().in_place;
        let newly_accepted = self.group.handle_done(index, action, result, in_place, self.began.elapsed());
        if newly_accepted.is_some() {
            self.acceptances.announce();
        }
    }
}
