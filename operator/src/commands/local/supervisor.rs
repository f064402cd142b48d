//! Supervises the daemons and sidecars of a run: starts, restarts and stops them, and reports what happens.
//!
//! One event loop owns all tasks: a child process and a probe for each program.

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use futures::future::OptionFuture;
use overlay_files::Notice;
use overlay_process::signals::Signals;
use overlay_protocol::object::ONLY_COPIES_LOG_TARGET;
use overlay_transport::system::restart;
use rustix::process::Signal;
use tokio::signal::unix::SignalKind;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};

use super::child::{self, Exit, LogLine};
use super::command::UserCommand;
use super::events::Event;
use super::file_jobs::JobNotice;
use super::files::Files;
use super::log::{self, Severity, Writer};
use super::members::{Member, Members};
use super::object_gate;
use super::output::{self, Output, OutputFormat};
use super::probe::{self, ProbeReport};
use super::setup::{Setup, SetupError, Work};
use super::summary;
use super::table;

/// Log lines that wait to be printed. Further ones are dropped.
const MAX_QUEUED_LINES: usize = 1_024;
/// Probe results that wait to be handled. Further probes wait.
const MAX_QUEUED_RESULTS: usize = 64;
/// How often the manifests and the system clock are looked at, and the table is redrawn. Timers stop while a machine
/// sleeps, but tokens expire.
const TICK: Duration = Duration::from_millis(500);

/// When a run stops by itself. It fails if its daemons are not ready within the duration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum StopCondition {
    /// Never: it runs until a signal.
    Signal,
    /// When all daemons are ready.
    Ready(Duration),
    /// When this command ends, which starts once they are ready.
    Command(Duration, Vec<OsString>),
}

/// The signals that stop a run: Ctrl-C, `kill`, and the end of the terminal.
pub(super) struct StopSignals {
    interrupt: Signals,
    others: Signals,
}

impl StopSignals {
    pub(super) fn catch() -> io::Result<Self> {
        let others = Signals::catch(&[SignalKind::terminate(), SignalKind::hangup()])?;
        Ok(Self { interrupt: Signals::catch(&[SignalKind::interrupt()])?, others })
    }
}

pub(super) struct Supervisor<'a, O, E> {
    setup: &'a mut Setup,
    members: Members,
    files: Files,
    /// The path of `overlay-daemon`.
    program: PathBuf,
    stop_condition: StopCondition,
    command: Option<UserCommand>,
    output: &'a mut Output<O, E>,
    started_at: Instant,
    /// Whether all daemons have been ready at the same time.
    was_ready: bool,
    /// The manifests were edited, and that is not applied yet.
    has_pending_edit: bool,
    /// An edit was applied, and its result is not reported yet.
    is_edited: bool,
    stopping: bool,
    exit_code: u8,
    lines: mpsc::Sender<LogLine>,
    children: JoinSet<Exit>,
    results: mpsc::Sender<ProbeReport>,
    probes: JoinSet<()>,
    calm: watch::Sender<bool>,
}

impl<'a, O: Write, E: Write> Supervisor<'a, O, E> {
    /// Runs `work` until all its programs have stopped, and returns the exit code. The reason for a failure has been reported.
    pub(super) async fn run(
        setup: &'a mut Setup,
        work: Work,
        program: PathBuf,
        stop_condition: StopCondition,
        output: &'a mut Output<O, E>,
        mut signals: StopSignals,
    ) -> u8 {
        let (lines, mut received_lines) = mpsc::channel(MAX_QUEUED_LINES);
        let (results, mut received_results) = mpsc::channel(MAX_QUEUED_RESULTS);
        let (notices, mut received_notices) = mpsc::channel(MAX_QUEUED_LINES);
        let mut this = Self {
            setup,
            members: Members::default(),
            files: Files::new(notices),
            program,
            stop_condition,
            command: None,
            output,
            started_at: Instant::now(),
            was_ready: false,
            has_pending_edit: false,
            is_edited: false,
            stopping: false,
            exit_code: 0,
            lines,
            children: JoinSet::new(),
            results,
            probes: JoinSet::new(),
            calm: watch::Sender::new(false),
        };
        this.handle_work(work);
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while this.advance() {
            let next_timeout = this.next_timeout();
            tokio::select! {
                Some(exit) = this.children.join_next() => match exit {
                    Ok(exit) => this.handle_exit(exit),
                    Err(error) => this.fail(&format!("a task failed: {error}")),
                },
                Some(_) = this.probes.join_next() => {}
                Some(report) = received_results.recv() => this.handle_probe(report),
                Some(line) = received_lines.recv() => this.print_log(&line),
                Some(notice) = received_notices.recv() => this.print_notice(notice),
                Some(code) = OptionFuture::from(this.command.as_mut().map(UserCommand::wait)) => {
                    this.command = None;
                    this.exit_code = code;
                    this.stop("stopping");
                    // Nobody needs what the daemons would hand over to each other.
                    this.members.kill();
                    received_lines.close();
                }
                () = signals.interrupt.next() => this.handle_signal(Signal::INT),
                () = signals.others.next() => this.handle_signal(Signal::TERM),
                _ = ticks.tick() => this.handle_tick(),
                () = sleep_until(next_timeout.unwrap_or_else(Instant::now)), if next_timeout.is_some() => {
                    this.handle_timeout();
                }
            }
        }
        while let Ok(line) = received_lines.try_recv() {
            this.print_log(&line);
        }
        this.draw_table();
        this.exit_code
    }

    /// Does what the last event has made due. Returns whether the run goes on.
    fn advance(&mut self) -> bool {
        self.apply_pending_edit();
        self.promote_newcomers();
        for member in self.members.advance(self.now()) {
            if let Err(error) = self.setup.dir.remove_directory(member.program.directory()) {
                self.output.warn(&error.to_string());
            }
        }
        for daemon in self.members.restarting_daemons() {
            self.files.suspend_sources(&daemon.socket);
        }
        self.start_due();
        let is_settled = self.members.are_settled();
        if is_settled {
            self.files.start_due();
        }
        if is_settled && (!self.was_ready || self.is_edited) && self.files.awaited().is_none() {
            self.handle_settled();
        }
        self.draw_table();
        let is_calm = self.output.format() != OutputFormat::Table && is_settled;
        self.calm.send_if_modified(|was_calm| std::mem::replace(was_calm, is_calm) != is_calm);
        if self.output.is_closed() && !self.stopping {
            match self.ready_timeout() {
                Some(_) => self.fail("standard output was closed too early"),
                None => self.stop("standard output was closed, stopping"),
            }
        }
        !(self.stopping && self.children.is_empty())
    }

    fn now(&self) -> Duration {
        self.started_at.elapsed()
    }

    /// When the run fails, if it still waits for its daemons.
    fn ready_timeout(&self) -> Option<Duration> {
        match self.stop_condition {
            _ if self.was_ready || self.stopping => None,
            StopCondition::Ready(timeout) | StopCondition::Command(timeout, _) => Some(timeout),
            StopCondition::Signal => None,
        }
    }

    fn next_timeout(&self) -> Option<Instant> {
        let restarts = self.members.all.iter().filter_map(|member| member.lifecycle.next_start());
        restarts.chain(self.ready_timeout()).min().map(|at| self.started_at + at)
    }

    fn handle_tick(&mut self) {
        let now = SystemTime::now();
        if self.stopping {
            return;
        }
        if now >= self.setup.credentials.renew_at()
            && let Err(error) = self.setup.credentials.renew(now)
        {
            self.output.warn(&format!("cannot renew the tokens: {error}"));
        }
        self.has_pending_edit |= self.setup.inputs.poll_edit();
    }

    /// Applies the edited manifests, unless a program is stopping or starting.
    fn apply_pending_edit(&mut self) {
        if !self.has_pending_edit || self.stopping || self.members.are_in_transition(self.now()) {
            return;
        }
        self.has_pending_edit = false;
        self.output.clear_table();
        match self.setup.inputs.load().map_err(SetupError::from).and_then(|manifests| self.setup.apply(manifests)) {
            Ok(work) => {
                self.output.report("applying the edited manifests", None);
                // If only a ConfigMap has changed, its jobs say all that a person needs to know.
                let running = self.members.all.iter().map(|member| &member.program);
                let is_news = self.output.format() == OutputFormat::Json || !running.eq(&work.programs);
                self.is_edited |= is_news;
                self.handle_work(work);
            }
            Err(error) => self.output.warn(&format!("the edit is not applied: {error}")),
        }
    }

    /// Makes ordinary members of the added daemons, once they are ready.
    fn promote_newcomers(&mut self) {
        if self.stopping || !self.members.are_newcomers_ready() || self.members.are_in_transition(self.now()) {
            return;
        }
        match self.setup.promote_newcomers() {
            Ok(Work { programs, .. }) => drop(self.members.handle_programs(programs, self.now())),
            Err(error) => self.fail(&format!("cannot write the peers files: {error}")),
        }
    }

    fn handle_work(&mut self, Work { programs, jobs }: Work) {
        self.files.handle_jobs(jobs);
        let new = self.members.handle_programs(programs, self.now());
        for Member { label, .. } in self.members.restarting_alone() {
            self.output
                .warn(&format!("warning: {label} is the only replica, so its restart loses what it has in memory"));
        }
        let count = self.members.all.len();
        for member in self.members.all.iter().filter(|member| new.contains(&member.id)) {
            let calm = self.calm.subscribe();
            let results = self.results.clone();
            let mut requests = member.requests.subscribe();
            let id = member.id;
            let target = member.program.probe();
            let probing = restart::after_panics(move || probe::watch(id, count, target, calm.clone(), results.clone()));
            self.probes.spawn(async move {
                tokio::select! {
                    () = probing => {}
                    _removed = requests.wait_for(|_| false) => {}
                }
            });
        }
    }

    /// Starts every daemon whose start or restart is due.
    fn start_due(&mut self) {
        let now = self.now();
        for member in &mut self.members.all {
            if !member.lifecycle.poll_start(now) {
                continue;
            }
            if let Some(daemon) = member.program.daemon()
                && let Err(error) = self.setup.config_files.handle_start(daemon)
            {
                self.output.warn(&format!("{} starts with its earlier settings: {error}", member.label));
            }
            let spec = member.program.child(member.id, &self.program);
            self.children.spawn(child::run(spec, member.requests.subscribe(), self.lines.clone()));
            let is_restart = member.lifecycle.restarts() > 0;
            let text = format!("{} {}", member.label, if is_restart { "restarted" } else { "started" });
            let event = Event::Started { namespace: member.program.namespace(), name: member.program.name() };
            self.output.report(&text, is_restart.then_some(&event));
        }
    }

    fn print_log(&mut self, line: &LogLine) {
        // Whoever ends the run means to end its objects too.
        if self.stopping && log::has_target(&line.text, ONLY_COPIES_LOG_TARGET) {
            return;
        }
        let Some(member) = self.members.get(line.daemon) else { return };
        let program = if member.program.sidecar().is_some() { Writer::Sidecar } else { Writer::Daemon };
        let severity = Severity::for_people(&line.text, program);
        self.output.print_log(&member.label, &line.text, severity);
    }

    fn print_notice(&mut self, JobNotice { job, notice }: JobNotice) {
        match notice {
            Notice::Info(text) => self.output.report(&format!("{job}: {text}"), None),
            Notice::Warning(text) => self.output.warn(&format!("warning: {job}: {text}")),
            Notice::Doubt(_) | Notice::Uploaded { .. } => {}
        }
    }

    fn handle_exit(&mut self, exit: Exit) {
        let now = self.now();
        let Some(Member { program, lifecycle, label, .. }) = self.members.get(exit.daemon) else { return };
        let Some(restart_in) = lifecycle.handle_exit(now, exit.reason.clone()) else {
            let status = if exit.success { String::new() } else { format!(": {}", exit.status) };
            return self.output.report(&format!("{label} stopped{status}"), None);
        };
        let text = format!("{label} {}; restarts in {} s", exit.reason, restart_in.as_secs());
        let event =
            Event::Exited { namespace: program.namespace(), name: program.name(), reason: &exit.reason, restart_in };
        match self.stop_condition {
            StopCondition::Command(..) => self.output.warn(&text),
            _ => self.output.report(&text, Some(&event)),
        }
    }

    fn handle_probe(&mut self, report: ProbeReport) {
        self.update_gate(&report);
        let now = self.now();
        let Some(member) = self.members.get(report.member) else { return };
        if let Some(running) = &report.running {
            member.handle_running_files(running);
        }
        let changed = member.lifecycle.handle_probe(now, report.result);
        if changed && self.output.format() == OutputFormat::Plain {
            let (address, admin, _) = member.program.addresses();
            let admin = admin.map(|admin| format!(", admin {admin}")).unwrap_or_default();
            let text = match member.lifecycle.why_not_ready() {
                None => format!("{} is ready, address {address}{admin}", member.label),
                Some(reason) => format!("{}: {reason}", member.label),
            };
            self.output.report(&text, None);
        }
    }

    /// If the probed daemon is the next to restart, tells its gate about its objects.
    fn update_gate(&mut self, report: &ProbeReport) {
        let Some(gauges) = report.result.gauges() else { return };
        let Some(member) = self.members.get(report.member) else { return };
        let Some(gate) = member.gate() else { return };
        let began_at = report.began_at.duration_since(self.started_at);
        let was_waiting = gate.awaits_copies();
        gate.handle_probe(began_at, gauges.unpaired_objects);
        if gate.awaits_copies() && !was_waiting {
            let seconds = object_gate::TIMEOUT.as_secs();
            let text = format!("{} restarts once a peer has copied its objects, or in {seconds} s", member.label);
            self.output.report(&text, None);
        }
    }

    /// All daemons are ready for the first time, or for the first time after an edit.
    fn handle_settled(&mut self) {
        let (daemons, sidecars) = summary::addresses(&self.members.all);
        let text = match daemons.len() {
            1 => "the daemon is ready".to_owned(),
            n => format!("all {n} daemons are ready"),
        };
        let event =
            if self.was_ready { Event::Changed { daemons, sidecars } } else { Event::Ready { daemons, sidecars } };
        self.output.report(&text, Some(&event));
        self.was_ready = true;
        self.is_edited = false;
        self.output.print_details(&self.lines_of_table(None));
        if !self.stopping && self.stop_condition == StopCondition::Signal {
            self.output.print_hints(summary::next_steps(&self.members.all, &self.program));
        }
        match (&self.stop_condition, &self.setup.chosen) {
            (StopCondition::Ready(_), _) => self.stop("stopping"),
            (StopCondition::Command(_, words), Some(sidecar)) if self.command.is_none() => {
                match UserCommand::start(words, sidecar, self.setup.unusual_root()) {
                    Ok(command) => self.command = Some(command),
                    Err(error) => self.fail(&format!("cannot start the command: {error}")),
                }
            }
            _ => {}
        }
    }

    fn handle_timeout(&mut self) {
        if let Some(timeout) = self.ready_timeout().filter(|timeout| self.now() >= *timeout) {
            let reason = |member: &Member| Some(format!("  {}: {}", member.label, member.lifecycle.why_not_ready()?));
            let mut reasons: Vec<_> = self.members.all.iter().filter_map(reason).collect();
            reasons.extend(self.files.awaited().map(|awaited| format!("  {awaited}")));
            self.fail(&format!("not ready within {} s:\n{}", timeout.as_secs(), reasons.join("\n")));
        }
    }

    fn handle_signal(&mut self, signal: Signal) {
        if let Some(command) = &mut self.command {
            return command.handle_signal(signal);
        }
        if self.stopping {
            self.output.report("killing the daemons", None);
            return self.members.kill();
        }
        self.exit_code = u8::from(self.stop_condition != StopCondition::Signal);
        self.stop("stopping the daemons; press Ctrl-C again to kill them");
    }

    fn fail(&mut self, reason: &str) {
        self.output.warn(reason);
        self.exit_code = 1;
        self.stop("stopping");
    }

    fn stop(&mut self, text: &str) {
        if !std::mem::replace(&mut self.stopping, true) {
            self.output.report(text, None);
            self.files.stop();
            self.members.stop();
        }
    }

    fn lines_of_table(&self, width: Option<usize>) -> Vec<String> {
        table::render(&summary::rows(&self.members.all), self.now(), width)
    }

    fn draw_table(&mut self) {
        if self.output.format() == OutputFormat::Table
            && let Some(size) = output::terminal_size()
        {
            self.output.draw_table(self.lines_of_table(Some(size.columns)), size);
        }
    }
}
