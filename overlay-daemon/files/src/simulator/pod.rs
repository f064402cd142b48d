//! A program and its follower. This takes the place of the driver, the tracker and the reporter.

use std::io::{self, Write};
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use fastrand::Rng;
use overlay_client::REPORT_PREFIX;

use super::checker::{Checker, Situation};
use super::content::{Content, Effect};
use super::mesh::{KEY, Mesh, NOTICE_TIME};
use super::program::{Program, Reaction};
use crate::Log;
use crate::content::{Mode, Revision};
use crate::follower::FollowOptions;
use crate::follower::action::{Action, DiskAction};
use crate::follower::applier::{Applier, Completion};
use crate::follower::disk::{self, faults::DiskFaults};
use crate::follower::failure::Failure;
use crate::follower::freshness::{WatchHealth, Watched};
use crate::follower::store::{Listener, PathKind, Store};
use crate::report::{ApplyOutcome, FORMAT, Report};

const RENEWAL_INTERVAL: Duration = Duration::from_secs(25);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(20);
/// A follower that takes more actions without a pause is in a loop.
const MAX_ACTIONS_PER_TICK: usize = 50;

/// What a pod can reach during a tick.
pub(super) struct Context<'a> {
    pub(super) mesh: &'a mut Mesh,
    pub(super) checker: &'a mut Checker,
    pub(super) random: &'a mut Rng,
    pub(super) edits: &'a [Content],
}

impl Context<'_> {
    /// A time that is mostly near, and sometimes up to so many seconds away.
    pub(super) fn soon(&mut self, most_seconds: u64) -> Duration {
        let most_ms = if self.random.u8(..4) == 0 { most_seconds * 1_000 } else { 1_000 };
        self.mesh.now + Duration::from_millis(self.random.u64(..most_ms))
    }
}

/// An action whose result the follower has not got yet.
struct Pending {
    action: Action,
    result: Result<(), Failure>,
    ends_at: Duration,
}

/// One run of `value follow`.
struct Process {
    began: Duration,
    listener: Listener,
    store: Store,
    applier: Applier,
    watched: Watched,
    pending: Option<Pending>,
    reported: Option<ApplyOutcome>,
    renews_at: Duration,
}

pub(super) struct Pod {
    pub(super) program: Program,
    pub(super) faults: DiskFaults,
    /// In this time, its daemon is cut off from the others.
    pub(super) cut: Range<Duration>,
    options: FollowOptions,
    process: Option<Process>,
    starts_at: Duration,
    listener: Listener,
    next_listener: Listener,
}

impl Pod {
    pub(super) fn new(name: String, root: &Path, random: &mut Rng) -> Self {
        let folder = root.join(&name);
        let kind = if random.bool() { PathKind::Folder } else { PathKind::File };
        let path = if kind == PathKind::Folder { folder.clone() } else { folder.join("main") };
        let keeps_previous = random.u8(..4) == 0;
        let mut options = FollowOptions::new(KEY.parse().unwrap(), path);
        options.keep_previous = keeps_previous.then_some(true);
        let listener = if random.bool() { Listener::Endpoint } else { Listener::Command };
        Self {
            program: Program { name, folder, kind, reads_by_name: keeps_previous, starts_at: Some(Duration::ZERO) },
            faults: DiskFaults::default(),
            cut: Duration::ZERO..Duration::ZERO,
            options,
            process: None,
            starts_at: Duration::ZERO,
            listener,
            next_listener: listener,
        }
    }

    fn report_key(&self) -> String {
        format!("{REPORT_PREFIX}app/{}/0", self.program.name)
    }

    pub(super) fn runs_command(&self) -> bool {
        let pending = self.process.as_ref().and_then(|process| process.pending.as_ref());
        self.listener == Listener::Command && pending.is_some_and(|pending| matches!(pending.action, Action::Notify(_)))
    }

    /// Ends the follower. Half of the time, a start script runs `--once` before the next one.
    pub(super) fn kill(&mut self, cx: &mut Context<'_>) {
        cx.checker.trace(format!("the follower of {} ends", self.program.name));
        self.process = None;
        self.faults.steps_left = None;
        self.starts_at = cx.soon(90);
        self.next_listener = if cx.random.bool() { Listener::NextFollower } else { self.listener };
    }

    pub(super) fn stop(&mut self, cx: &mut Context<'_>) {
        if self.process.is_some() && !self.cut.contains(&cx.mesh.now) {
            cx.mesh.delete_report(&self.report_key());
            cx.checker.handle_stop(&self.program.name);
        }
        self.kill(cx);
    }

    pub(super) fn tick(&mut self, cx: &mut Context<'_>) {
        self.program.tick(cx.edits, cx.checker);
        let process = self.process.take().or_else(|| self.start(cx));
        self.process = process.and_then(|process| self.run(process, cx));
        if self.faults.has_ended() {
            cx.checker.count(Situation::EndedWithinStep);
            self.kill(cx);
        }
    }

    fn open_store(&mut self, listener: Listener) -> io::Result<Store> {
        let options = self.options.clone();
        self.faults.during(|| Store::open(options, self.program.kind, listener, Log::new(|_| ())))
    }

    fn start(&mut self, cx: &mut Context<'_>) -> Option<Process> {
        let began = Some(cx.mesh.now).filter(|now| *now >= self.starts_at)?;
        let listener = std::mem::replace(&mut self.next_listener, self.listener);
        let store = self.open_store(listener).ok()?;
        cx.checker.trace(format!("a follower of {} starts for {listener:?}", self.program.name));
        let applier = Applier::new(store.stored(), cx.random.u64(..));
        let watched = Watched::default();
        Some(Process { began, listener, store, applier, watched, pending: None, reported: None, renews_at: began })
    }

    /// Returns the process unless it has ended.
    fn run(&mut self, mut process: Process, cx: &mut Context<'_>) -> Option<Process> {
        let time = cx.mesh.now - process.began;
        if !time.is_zero() {
            self.watch(&mut process, cx.mesh);
        }
        for _ in 0..MAX_ACTIONS_PER_TICK {
            if self.faults.has_ended() {
                return None;
            }
            process.finish_action(cx);
            self.report(&mut process, cx.mesh);
            if process.pending.is_some() {
                return Some(process);
            }
            process.applier.handle_watch(process.watched, time);
            if process.applier.is_ahead_of_watch() {
                cx.checker.count(Situation::OlderValueOffered);
            }
            let Some(action) = process.applier.poll_action(time) else {
                assert!(process.applier.poll_timeout() > time, "the driver would spin");
                let has_result = !matches!(process.applier.completion(), Completion::Working | Completion::NoValue);
                return (process.listener.answers() || !has_result).then_some(process);
            };
            if matches!(action, Action::Fetch(_)) && !process.store.is_attached() {
                drop(process.store);
                process.store = self.open_store(process.listener).ok()?;
            }
            process.pending = Some(self.begin_action(action, &mut process, cx)?);
        }
        cx.checker.fail(format!("the follower of {} is in a loop", self.program.name));
        None
    }

    fn watch(&self, process: &mut Process, mesh: &Mesh) {
        let heard_until = if self.cut.contains(&mesh.now) { self.cut.start } else { mesh.now };
        let watched = &mut process.watched;
        // The client lets no watch go back.
        watched.value =
            watched.value.into_iter().chain(mesh.value_at(heard_until)).max_by_key(|value| value.key_version);
        watched.health = match watched.health {
            _ if mesh.now >= heard_until + NOTICE_TIME => WatchHealth::Doubtful,
            WatchHealth::CurrentSince(since) => WatchHealth::CurrentSince(since),
            WatchHealth::Awaited | WatchHealth::Doubtful => WatchHealth::CurrentSince(mesh.now - process.began),
        };
    }

    fn report(&self, process: &mut Process, mesh: &mut Mesh) {
        let outcome = process.applier.outcome();
        let is_due = process.reported.as_ref() != Some(outcome) || mesh.now >= process.renews_at;
        if !is_due || !process.listener.answers() || self.cut.contains(&mesh.now) {
            return;
        }
        let report = Report { format: FORMAT, key: KEY.to_owned(), outcome: outcome.clone(), ..Report::default() };
        mesh.write_report(&self.report_key(), &report);
        process.reported = Some(report.outcome);
        process.renews_at = mesh.now + RENEWAL_INTERVAL;
    }

    /// None if it ends the follower.
    fn begin_action(&mut self, action: Action, process: &mut Process, cx: &mut Context<'_>) -> Option<Pending> {
        let mut ends_at = cx.mesh.now;
        let result = match action {
            Action::Disk(action) => self.faults.during(|| process.store.carry_out(action)).map_err(Failure::from),
            Action::Fetch(revision) => {
                ends_at = cx.soon(8);
                self.fetch(revision, &mut process.store, cx)
            }
            Action::Notify(_) if !process.listener.answers() => Ok(()),
            Action::Notify(_) => {
                let reaction = self.program.reload(cx.edits, cx.checker);
                if reaction == Reaction::Dies {
                    self.program.starts_at = Some(cx.soon(30));
                    self.kill(cx);
                    return None;
                }
                ends_at = if reaction == Reaction::Hangs { ends_at + COMMAND_TIMEOUT } else { cx.soon(3) };
                process.applier.handle_slow_answer();
                match reaction {
                    Reaction::Accepts => Ok(()),
                    // A command that finds no program fails. A POST is tried again.
                    Reaction::IsDown if self.listener == Listener::Endpoint => {
                        Err(Failure::NotReady("nothing listens".to_owned()))
                    }
                    _ => Err(Failure::Refused(format!("{reaction:?}"))),
                }
            }
        };
        if !matches!(action, Action::Disk(DiskAction::Inspect(_) | DiskAction::Tidy)) {
            cx.checker.trace(format!("{}: {action:?} gives {result:?}", self.program.name));
        }
        Some(Pending { action, result, ends_at })
    }

    fn fetch(&mut self, revision: Revision, store: &mut Store, cx: &mut Context<'_>) -> Result<(), Failure> {
        if cx.random.u8(..10) == 0 {
            return Err(Failure::NotReady("the download was interrupted".to_owned()));
        }
        let content = *cx.edits.iter().find(|content| content.name() == revision.content).unwrap();
        let count = if self.program.kind == PathKind::File { 1 } else { 2 };
        self.faults.during(|| {
            let staging = store.begin_staging(0)?;
            for name in &content.file_names()[..count] {
                disk::create_file(&staging.join(name), Mode::Plain)?.write_all(content.text().as_bytes())?;
            }
            store.finish_staging()
        })?;
        if content.effect == Effect::FailsCheck { Err(Failure::Refused("the check failed".to_owned())) } else { Ok(()) }
    }
}

impl Process {
    fn finish_action(&mut self, cx: &mut Context<'_>) {
        let Some(Pending { action, result, .. }) = self.pending.take_if(|it| it.ends_at <= cx.mesh.now) else { return };
        match (action, &result) {
            (Action::Notify(_), _) if self.listener == Listener::Command => self.store.adopt_edits(|_| true),
            (Action::Disk(DiskAction::RollBack), Ok(())) => cx.checker.count(Situation::RolledBack),
            (_, Err(Failure::Volume(_))) => cx.checker.count(Situation::VolumeFull),
            _ => {}
        }
        self.applier.handle_done(action, result, self.store.stored().in_place, cx.mesh.now - self.began);
    }
}
