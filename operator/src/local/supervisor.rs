//! Supervises the daemons and sidecars of a run: starts, restarts and stops them, and reports what happens.
//!
//! One event loop owns all tasks: a child process and a probe for each program. The state of each program is
//! a [`Lifecycle`].

use std::collections::BTreeSet;
use std::io::Write;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use overlay_service::signals::Signals;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::child::{self, Exit, LogLine, Request};
use super::credentials::Tokens;
use super::events::{Event, ReadyDaemon, ReadySidecar};
use super::lifecycle::{Lifecycle, ProbeResult};
use super::output::{self, Output, OutputFormat};
use super::plan::{Daemon, Sidecar};
use super::probe;
use super::program::Program;
use super::table::{self, Row};

/// Log lines that wait to be printed. Further ones are dropped.
const MAX_QUEUED_LINES: usize = 1_024;
/// Probe results that wait to be handled. Further probes wait.
const MAX_QUEUED_RESULTS: usize = 64;
/// How often the table is redrawn, for the countdown to a restart.
const REDRAW_INTERVAL: Duration = Duration::from_secs(1);
/// How often the system clock is checked for the renewal of tokens. Timers stop while a machine
/// sleeps, but tokens expire.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// When a run stops by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StopCondition {
    /// Never: it runs until a signal.
    Signal,
    /// When all daemons are ready. It fails if that takes longer.
    Ready(Duration),
}

/// The result of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Success,
    /// The reason has been reported.
    Failure,
}

struct Member {
    program: Program,
    lifecycle: Lifecycle,
    /// The program's name, with its namespace if there are several.
    label: String,
}

pub(super) struct Supervisor<O, E> {
    members: Vec<Member>,
    tokens: Tokens,
    program: PathBuf,
    stop_condition: StopCondition,
    output: Output<O, E>,
    started_at: Instant,
    /// Whether all daemons have been ready at the same time.
    was_ready: bool,
    stopping: bool,
    outcome: Outcome,
    requests: watch::Sender<Request>,
    lines: mpsc::Sender<LogLine>,
    children: JoinSet<Exit>,
}

impl<O: Write, E: Write> Supervisor<O, E> {
    /// Creates a run of `programs` that has not started yet. `program` is the path of `overlay-daemon`. Pass the receiver to [`Self::run`].
    pub(super) fn new(
        programs: Vec<Program>,
        tokens: Tokens,
        program: PathBuf,
        stop_condition: StopCondition,
        output: Output<O, E>,
    ) -> (Self, mpsc::Receiver<LogLine>) {
        let namespaces = programs.iter().map(|one| one.namespace().to_owned()).collect::<BTreeSet<_>>().len();
        let member = |program: Program| {
            let name = program.name();
            let label = if namespaces > 1 { format!("{}/{name}", program.namespace()) } else { name.to_owned() };
            Member { program, lifecycle: Lifecycle::new(), label }
        };
        let (lines, received_lines) = mpsc::channel(MAX_QUEUED_LINES);
        let supervisor = Self {
            members: programs.into_iter().map(member).collect(),
            tokens,
            program,
            stop_condition,
            output,
            started_at: Instant::now(),
            was_ready: false,
            stopping: false,
            outcome: Outcome::Success,
            requests: watch::Sender::new(Request::Run),
            lines,
            children: JoinSet::new(),
        };
        (supervisor, received_lines)
    }

    /// Runs until all daemons have stopped.
    pub(super) async fn run(
        mut self,
        mut lines: mpsc::Receiver<LogLine>,
        signals: &mut Signals,
    ) -> (Outcome, Output<O, E>) {
        let mut probes = JoinSet::new();
        let (results, mut received_results) = mpsc::channel(MAX_QUEUED_RESULTS);
        let calm = watch::Sender::new(false);
        for (index, member) in self.members.iter().enumerate() {
            probes.spawn(probe::watch(
                (index, self.members.len()),
                member.program.probe(),
                calm.subscribe(),
                results.clone(),
            ));
        }
        loop {
            self.start_due();
            self.draw_table();
            let is_calm = self.output.format() != OutputFormat::Table && self.are_all_ready();
            calm.send_if_modified(|was_calm| std::mem::replace(was_calm, is_calm) != is_calm);
            if self.output.is_closed() && !self.stopping {
                match self.stop_condition {
                    StopCondition::Ready(_) if !self.was_ready => self.fail("standard output was closed too early"),
                    _ => self.stop("standard output was closed, stopping"),
                }
            }
            if self.stopping && self.children.is_empty() {
                break;
            }
            let (next_timeout, renewal) = (self.next_timeout(), self.time_until_renewal());
            tokio::select! {
                Some(exit) = self.children.join_next() => match exit {
                    Ok(exit) => self.handle_exit(exit),
                    Err(error) => self.fail(&format!("a task failed: {error}")),
                },
                Some((index, result)) = received_results.recv() => self.handle_probe(index, result),
                Some(line) = lines.recv() => self.output.print_log(&self.members[line.daemon].label, &line.text),
                () = signals.next() => self.handle_signal(),
                () = sleep(renewal) => self.renew_tokens(),
                () = sleep_until(next_timeout.unwrap_or_else(Instant::now)), if next_timeout.is_some() => {
                    self.handle_timeout();
                }
            }
        }
        while let Ok(line) = lines.try_recv() {
            self.output.print_log(&self.members[line.daemon].label, &line.text);
        }
        self.draw_table();
        (self.outcome, self.output)
    }

    fn are_all_ready(&self) -> bool {
        self.members.iter().all(|member| member.lifecycle.is_ready())
    }

    fn now(&self) -> Duration {
        self.started_at.elapsed()
    }

    /// The next restart, deadline or redraw.
    fn next_timeout(&self) -> Option<Instant> {
        let restarts = self.members.iter().filter_map(|member| member.lifecycle.next_start());
        let deadline = match self.stop_condition {
            StopCondition::Ready(timeout) if !self.stopping => Some(timeout),
            _ => None,
        };
        let redraw = (self.output.format() == OutputFormat::Table).then(|| self.now() + REDRAW_INTERVAL);
        restarts.chain(deadline).chain(redraw).min().map(|at| self.started_at + at)
    }

    fn time_until_renewal(&self) -> Duration {
        if self.stopping {
            return CLOCK_CHECK_INTERVAL;
        }
        let renewal = self.tokens.renew_at().duration_since(SystemTime::now()).unwrap_or_default();
        renewal.min(CLOCK_CHECK_INTERVAL)
    }

    fn renew_tokens(&mut self) {
        let now = SystemTime::now();
        if now < self.tokens.renew_at() {
            return;
        }
        if let Err(error) = self.tokens.renew(now) {
            self.output.warn(&format!("cannot renew the tokens: {error}"));
        }
    }

    /// Starts every daemon whose start or restart is due.
    fn start_due(&mut self) {
        let now = self.now();
        for (index, member) in self.members.iter_mut().enumerate() {
            if !member.lifecycle.poll_start(now) {
                continue;
            }
            let spec = member.program.child(index, &self.program);
            self.children.spawn(child::run(spec, self.requests.subscribe(), self.lines.clone()));
            let is_restart = member.lifecycle.restarts() > 0;
            let text = format!("{} {}", member.label, if is_restart { "restarted" } else { "started" });
            let event = Event::Started { namespace: member.program.namespace(), name: member.program.name() };
            self.output.report(&text, is_restart.then_some(&event));
        }
    }

    fn handle_exit(&mut self, exit: Exit) {
        let now = self.now();
        let Member { program, lifecycle, label } = &mut self.members[exit.daemon];
        let Some(restart_in) = lifecycle.handle_exit(now, exit.reason.clone()) else {
            let status = if exit.success { String::new() } else { format!(": {}", exit.status) };
            return self.output.report(&format!("{label} stopped{status}"), None);
        };
        let text = format!("{label} {}; restarts in {} s", exit.reason, restart_in.as_secs());
        let event =
            Event::Exited { namespace: program.namespace(), name: program.name(), reason: &exit.reason, restart_in };
        self.output.report(&text, Some(&event));
    }

    fn handle_probe(&mut self, index: usize, result: ProbeResult) {
        let now = self.now();
        let member = &mut self.members[index];
        let changed = member.lifecycle.handle_probe(now, result);
        if changed && self.output.format() == OutputFormat::Plain {
            let (address, admin, _) = member.program.addresses();
            let admin = admin.map(|admin| format!(", admin {admin}")).unwrap_or_default();
            let text = match member.lifecycle.why_not_ready() {
                None => format!("{} is ready, address {address}{admin}", member.label),
                Some(reason) => format!("{}: {reason}", member.label),
            };
            self.output.report(&text, None);
        }
        if !self.was_ready && self.are_all_ready() {
            self.was_ready = true;
            self.report_ready();
            if matches!(self.stop_condition, StopCondition::Ready(_)) {
                self.stop("stopping");
            }
        }
    }

    fn report_ready(&mut self) {
        let programs = || self.members.iter().map(|member| &member.program);
        let daemons: Vec<_> = programs().filter_map(Program::daemon).map(ready_daemon).collect();
        let text = match daemons.len() {
            1 => "the daemon is ready".to_owned(),
            n => format!("all {n} daemons are ready"),
        };
        let sidecars = programs().filter_map(Program::sidecar).map(ready_sidecar).collect();
        self.output.report(&text, Some(&Event::Ready { daemons, sidecars }));
        let mut lines = table::render(&rows(&self.members), self.now(), None);
        if self.stop_condition == StopCondition::Signal {
            lines.extend(self.next_steps());
        }
        self.output.print_details(&lines);
    }

    /// Tells the user how to send a first message.
    fn next_steps(&self) -> Vec<String> {
        let mut daemons = self.members.iter().filter_map(|member| member.program.daemon());
        let Some(first) = daemons.next() else { return Vec::new() };
        // Both daemons must belong to the same mesh.
        let publisher = daemons.rfind(|daemon| daemon.node == first.node).unwrap_or(first);
        let [subscribe, publish] = table::example_commands(&self.program, &first.socket, &publisher.socket);
        let mut lines = vec![
            String::new(),
            "Subscribe in another shell, then publish in a third:".to_owned(),
            format!("  {subscribe}"),
            format!("  {publish}"),
        ];
        for Member { program, label, .. } in &self.members {
            let Some(sidecar) = program.sidecar() else { continue };
            lines.push(format!("Or over HTTP, like an application with {label}:"));
            let commands = table::application_commands(sidecar.listen, &sidecar.token);
            lines.extend(commands.iter().map(|command| format!("  {command}")));
        }
        lines.push("Ctrl-C stops everything.".to_owned());
        lines
    }

    fn handle_timeout(&mut self) {
        if let StopCondition::Ready(timeout) = self.stop_condition
            && !self.stopping
            && self.now() >= timeout
        {
            let reasons = self
                .members
                .iter()
                .filter_map(|member| Some(format!("  {}: {}", member.label, member.lifecycle.why_not_ready()?)));
            let reasons: Vec<_> = reasons.collect();
            self.fail(&format!("not ready within {} s:\n{}", timeout.as_secs(), reasons.join("\n")));
        }
    }

    fn handle_signal(&mut self) {
        if self.stopping {
            self.output.report("killing the daemons", None);
            self.requests.send_replace(Request::Kill);
            return;
        }
        if matches!(self.stop_condition, StopCondition::Ready(_)) {
            self.outcome = Outcome::Failure;
        }
        self.stop("stopping the daemons; press Ctrl-C again to kill them");
    }

    fn fail(&mut self, reason: &str) {
        self.output.warn(reason);
        self.outcome = Outcome::Failure;
        self.stop("stopping");
    }

    fn stop(&mut self, text: &str) {
        if self.stopping {
            return;
        }
        self.stopping = true;
        self.output.report(text, None);
        for member in &mut self.members {
            member.lifecycle.handle_stop();
        }
        self.requests.send_replace(Request::Terminate);
    }

    fn draw_table(&mut self) {
        if self.output.format() != OutputFormat::Table {
            return;
        }
        let Some(size) = output::terminal_size() else { return };
        let mut lines = table::render(&rows(&self.members), self.now(), Some(size.columns));
        if self.was_ready && !self.stopping {
            lines.extend(self.next_steps());
        }
        self.output.draw_table(lines, size);
    }
}

fn ready_daemon(daemon: &Daemon) -> ReadyDaemon<'_> {
    ReadyDaemon {
        namespace: &daemon.namespace,
        name: &daemon.name,
        socket: &daemon.socket,
        address: daemon.address,
        admin: daemon.admin,
    }
}

fn ready_sidecar(sidecar: &Sidecar) -> ReadySidecar<'_> {
    ReadySidecar {
        namespace: &sidecar.namespace,
        name: &sidecar.name,
        url: format!("http://{}", sidecar.listen),
        token_file: &sidecar.token,
    }
}

fn rows(members: &[Member]) -> Vec<Row<'_>> {
    let mut rows = Vec::new();
    for Member { program, lifecycle, label } in members {
        let (address, admin, socket) = program.addresses();
        rows.push(Row { name: label, lifecycle, address, admin, socket });
    }
    rows
}
