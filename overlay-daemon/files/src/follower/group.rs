//! Orders the actions of followers that switch their files together. Performs no I/O.
//!
//! Each follower's applier proposes its next action. The group only decides which proposal runs next.
//!
//! For example, one commit renames a backend in two ConfigMaps, and the program refuses either change without the
//! other. So a group waits up to [`GATHERING_TIME`] for further changes, installs all of them, and notifies the program
//! once. The program's answer counts for each change.
//!
//! Each follower of a group is a [`Member`]. Most groups have a single member, and never wait.

mod member;

use std::time::Duration;

use overlay_client::ObjectName;

use super::action::{Action, DiskAction, InPlace};
use super::applier::Applier;
use super::failure::Failure;
use super::freshness::Watched;
use super::late_inputs::RetryPolicy;
use crate::report::ApplyOutcome;
use crate::timing::GATHERING_TIME;
use member::Member;

/// What a group does next. Members are named by their index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Task {
    /// Carry out an action of one member. It is never [`Action::Notify`].
    Act(usize, Action),
    /// Notify the program once. The answer is the result of each listed member's action.
    Notify(Vec<(usize, Action)>),
    /// Signal the program again. A signal gets no answer, so the first reload may have failed unnoticed, because the
    /// kubelet had not yet delivered another file that the program needs.
    RepeatSignal,
}

/// Followers that switch their files together.
///
/// The caller repeats these steps:
///
/// 1. Give each member its value with [`Self::handle_watch`].
/// 2. Take a task from [`Self::poll_task`]. If there is none, wait for a new value or until [`Self::poll_timeout`].
/// 3. Carry out the task, and call [`Self::handle_done`] for each action in it.
#[derive(Debug, Default)]
pub(crate) struct Group {
    members: Vec<Member>,
    /// When the wait for further changes ends. None while no member has a version to install.
    installs_at: Option<Duration>,
}

impl Group {
    /// Adds a member with the next index.
    pub(crate) fn add(&mut self, applier: Applier, policy: RetryPolicy) {
        self.members.push(Member::new(applier, policy));
    }

    pub(super) fn applier(&mut self, index: usize) -> &mut Applier {
        &mut self.members[index].applier
    }

    /// Tells a member which value it should have, and starts a retry if one is due. Call it before each task, even if
    /// the value has not changed.
    pub(crate) fn handle_watch(&mut self, index: usize, watched: Watched, now: Duration) {
        self.members[index].handle_watch(watched, now);
    }

    /// Retries the refused versions. Call it when other files of the pod change, since a version may have needed those
    /// files.
    pub(crate) fn retry_refused(&mut self) {
        for member in &mut self.members {
            member.retry_refused();
        }
    }

    /// Whether a member is about to change the program's files or to notify the program.
    pub(super) fn needs_turn(&self, now: Duration) -> bool {
        self.members.iter().any(|member| member.needs_turn(now))
    }

    /// Takes the next task, and starts or ends the wait for further changes. The first row that applies decides:
    ///
    /// | A member wants to | Task |
    /// | --- | --- |
    /// | inspect, confirm, roll back or tidy | that action |
    /// | fetch, and no member wants to notify | that download |
    /// | install | that installation, or none until the wait ends |
    /// | notify | one notification for all such members |
    /// | repeat its signal | one signal for all such members |
    pub(crate) fn poll_task(&mut self, now: Duration) -> Option<Task> {
        let mut fetch = None;
        let mut installs = Vec::new();
        let mut notifications = Vec::new();
        for (index, member) in self.members.iter().enumerate() {
            match member.applier.poll_action(now) {
                None => {}
                // Of several downloads, the last member's runs now. The others are proposed again in later calls.
                Some(action @ Action::Fetch(_)) => fetch = Some(Task::Act(index, action)),
                Some(action @ Action::Disk(DiskAction::Install(_))) => installs.push((index, action)),
                Some(action @ Action::Notify(_)) => notifications.push((index, action)),
                Some(action) => return Some(Task::Act(index, action)),
            }
        }

        // A pending notification goes before the next download. A successful download retries the refused versions (see
        // `handle_done`), so the refusals must be known by then.
        if fetch.is_some() && notifications.is_empty() {
            return fetch;
        }

        // Installations go before notifications, so that the program reloads once, with all the changes in place.
        if let Some(&(index, install)) = installs.first() {
            let installs_at = self.install_time(&installs, now);
            self.installs_at = Some(installs_at);
            return (installs_at <= now).then_some(Task::Act(index, install));
        }
        self.installs_at = None;
        if notifications.is_empty() { self.take_repeated_signal(now) } else { Some(Task::Notify(notifications)) }
    }

    /// When the pending installations may begin.
    fn install_time(&self, installs: &[(usize, Action)], now: Duration) -> Duration {
        // Waiting is pointless if every member has a change. It is harmful if a member has no intact files in place, as
        // at the start, because the program lacks those files meanwhile. Otherwise the wait counts from the first
        // change, and later changes don't extend it.
        let is_complete = installs.len() == self.members.len();
        let is_starting = installs.iter().any(|(index, _)| !self.members[*index].applier.has_files());
        if is_complete || is_starting { now } else { self.installs_at.unwrap_or(now + GATHERING_TIME) }
    }

    /// Clears the signal timers that have expired. One signal serves all members.
    fn take_repeated_signal(&mut self, now: Duration) -> Option<Task> {
        let mut task = None;
        for member in &mut self.members {
            if member.is_signal_due(now) {
                member.clear_signal_timer();
                task = Some(Task::RepeatSignal);
            }
        }
        task
    }

    /// When there is something to do, if no member gets a new value before then.
    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        // While the group waits for further changes, the other timers wait too. An expired one would otherwise wake the
        // caller again and again, without a task.
        self.installs_at.or_else(|| self.members.iter().map(Member::poll_timeout).min())
    }

    /// Handles the result of a member's action. Returns a version's hash if the program has newly accepted it.
    pub(crate) fn handle_done(
        &mut self,
        index: usize,
        action: Action,
        result: Result<(), Failure>,
        in_place: Option<InPlace>,
        now: Duration,
    ) -> Option<ObjectName> {
        // A new version may be the missing half of another member's refused change, so the refused versions are retried
        // with it. A retry must not do the same, or two refused versions would retry each other for ever.
        if matches!(action, Action::Fetch(_)) && result.is_ok() && self.members[index].is_first_attempt() {
            self.retry_refused();
        }
        self.members[index].handle_done(action, result, in_place, now)
    }

    pub(crate) fn outcome(&self, index: usize) -> ApplyOutcome {
        self.members[index].outcome()
    }
}
