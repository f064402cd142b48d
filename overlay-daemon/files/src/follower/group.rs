//! Orders the actions of followers that switch their files together. Performs no I/O.
//!
//! For example, one commit renames a backend in two ConfigMaps, and the program refuses either change without the
//! other. So a *group* waits up to [`GATHERING_TIME`] for further changes, installs all of them, and notifies the
//! program once. The program's answer counts for each change.
//!
//! Most groups have a single member, and never wait. Each member has an [`Applier`], which proposes its next action,
//! and [`LateInputs`], which schedules the retries of a refused version.
//!
//! A version passes three phases: `Fetch` downloads it and runs the user's check, `Install` puts it in place, and
//! `Notify` asks the program to load it. A retry begins again with `Fetch`.
//!
//! An input is *late* if the kubelet delivers it after the mesh has delivered the version that needs it. For example, a
//! configuration names a new certificate, whose Secret reaches the pod up to 90 s later. So a refused version is
//! retried. A signal gets no answer and shows no refusal, so it is repeated instead.
//!
//! Points in time are durations since the follower started.

use std::time::Duration;

use overlay_client::ObjectName;

use super::action::{Action, DiskAction, InPlace};
use super::applier::Applier;
use super::failure::Failure;
use super::freshness::Watched;
use super::late_inputs::{LateInputs, RetryPolicy};
use crate::report::{ApplyOutcome, ProblemKind, shorten};
use crate::timing::GATHERING_TIME;

/// What a group does next. Members are named by their index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Task {
    /// Carry out an action of one member. It is never [`Action::Notify`].
    Act(usize, Action),
    /// Notify the program once. The answer is the result of each listed member's action.
    Notify(Vec<(usize, Action)>),
    /// Signal the program again once the kubelet has caught up. The first reload may have failed unnoticed, for lack of
    /// a late input.
    RepeatSignal,
}

#[derive(Debug)]
struct Member {
    applier: Applier,
    late_inputs: LateInputs,
}

impl Member {
    fn retry_at(&self) -> Option<Duration> {
        if self.applier.is_refused() { self.late_inputs.retry_at() } else { None }
    }
}

/// Followers that switch their files together.
///
/// The caller loops: it gives each member its value with `handle_watch`, carries out the task from
/// [`Group::poll_task`], and passes the result to `handle_done`.
#[derive(Debug, Default)]
pub(crate) struct Group {
    members: Vec<Member>,
    /// When the wait for further changes ends. None while no member has a version to install.
    installs_at: Option<Duration>,
}

impl Group {
    pub(crate) fn add(&mut self, applier: Applier, policy: RetryPolicy) {
        self.members.push(Member { applier, late_inputs: LateInputs::new(policy) });
    }

    pub(super) fn applier(&mut self, index: usize) -> &mut Applier {
        &mut self.members[index].applier
    }

    /// Tells a member which value it should have, and starts a retry if one is due.
    pub(crate) fn handle_watch(&mut self, index: usize, watched: Watched, now: Duration) {
        let member = &mut self.members[index];
        member.applier.handle_watch(watched, now);
        if let Some(wanted) = member.applier.wanted_revision() {
            member.late_inputs.handle_wanted(wanted.content);
        }
        if member.retry_at().is_some_and(|time| time <= now) {
            member.applier.retry_refused();
        }
    }

    /// Retries the refused versions. Call it when other files of the pod change, since a version may have needed those
    /// files.
    pub(crate) fn retry_refused(&mut self) {
        for member in self.members.iter_mut().filter(|member| member.late_inputs.policy != RetryPolicy::Never) {
            member.applier.retry_refused();
        }
    }

    /// Whether a member is about to change the program's files or to notify the program.
    ///
    /// The groups of one program take turns at this. A reload reads all files, so one group's broken version would
    /// otherwise roll back another group's good version.
    pub(super) fn needs_turn(&self, now: Duration) -> bool {
        self.members.iter().any(|member| {
            let repeats_signal = member.late_inputs.signal_at.is_some_and(|time| time <= now);
            repeats_signal || member.applier.poll_action(now).is_some_and(Action::needs_turn)
        })
    }

    /// The next task. Installations wait for all downloads, and the notification waits for all installations.
    pub(crate) fn poll_task(&mut self, now: Duration) -> Option<Task> {
        // Sort the members' actions by phase. Any other action needs no coordination, and runs at once.
        let mut fetch = None;
        let mut installs = Vec::new();
        let mut notifications = Vec::new();
        for (index, member) in self.members.iter().enumerate() {
            match member.applier.poll_action(now) {
                None => {}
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

        // Waiting is pointless if every member has a change, and harmful if the program still lacks files.
        if let Some(&(index, install)) = installs.first() {
            let is_complete = installs.len() == self.members.len();
            let is_starting = installs.iter().any(|(index, _)| !self.members[*index].applier.has_files());
            if is_complete || is_starting {
                self.installs_at = Some(now);
            }
            let installs_at = *self.installs_at.get_or_insert(now + GATHERING_TIME);
            return (installs_at <= now).then_some(Task::Act(index, install));
        }
        self.installs_at = None;
        if notifications.is_empty() { self.take_repeated_signal(now) } else { Some(Task::Notify(notifications)) }
    }

    /// Clears the signal timers that have expired. One signal serves all members.
    fn take_repeated_signal(&mut self, now: Duration) -> Option<Task> {
        let mut task = None;
        for member in &mut self.members {
            if member.late_inputs.signal_at.is_some_and(|time| time <= now) {
                member.late_inputs.signal_at = None;
                task = Some(Task::RepeatSignal);
            }
        }
        task
    }

    /// When there is something to do, if the watches stay as they are.
    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        let times =
            |member: &Member| [Some(member.applier.poll_timeout()), member.retry_at(), member.late_inputs.signal_at];
        // While the group waits for further changes, the other timers wait too. An expired one would otherwise wake the
        // caller again and again, without a task.
        self.installs_at.or_else(|| self.members.iter().flat_map(times).flatten().min())
    }

    /// Handles the result of a member's action. Returns the member's applied version if the action has changed it.
    ///
    /// `in_place` is the version at the member's path after the action. None if it has no intact files.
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
        if matches!(action, Action::Fetch(_)) && result.is_ok() && self.members[index].late_inputs.is_first_attempt() {
            self.retry_refused();
        }
        let Member { applier, late_inputs } = &mut self.members[index];

        // The retry timer starts when the notification of the wanted version fails, not that of restored files. A retry
        // may already fail in `Fetch`, on the user's check or on a write to the disk (`Failure::Volume`). That must
        // advance the timer too, or the retry would stay due and repeat without a pause.
        let is_retry = matches!(action, Action::Fetch(_)) && !late_inputs.is_first_attempt();
        if let Some(wanted) = applier.wanted_revision()
            && matches!(result, Err(Failure::Refused(_) | Failure::Volume(_)))
            && (action == Action::Notify(wanted.content) || is_retry)
        {
            late_inputs.handle_refusal(wanted.content, now);
        }

        let applied_before = applier.outcome().applied;
        applier.handle_done(action, result, in_place, now);
        let accepted = applier.outcome().applied.filter(|applied| applied_before != Some(*applied))?;
        // A delivered signal counts as an acceptance, although the reload may have failed on a late input. So this
        // schedules `RepeatSignal`, if the policy has it. The first version is no change: the program starts with it.
        if applied_before.is_some() {
            late_inputs.handle_change(now);
        }
        Some(accepted)
    }

    /// The outcome that a member reports. A refusal that may be due to a late volume is reported as pending.
    pub(crate) fn outcome(&self, index: usize) -> ApplyOutcome {
        let member = &self.members[index];
        let mut outcome = member.applier.outcome().clone();
        if let Some(problem) = &mut outcome.problem
            && problem.kind == ProblemKind::Refused
            && member.late_inputs.reports_refusal_as_pending()
        {
            problem.kind = ProblemKind::Pending;
            let preface = "retrying for two minutes, in case the kubelet is late with another volume";
            problem.reason = shorten(&format!("{preface}: {}", problem.reason));
        }
        outcome
    }
}
