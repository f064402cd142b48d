//! The programs of a run with their states, and how they follow an edit of the manifests. Starts no process.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::watch;

use super::child::Request;
use super::lifecycle::{Lifecycle, Phase};
use super::object_gate::ObjectGate;
use super::plan::{Daemon, FileHashes};
use super::program::Program;

/// How long a rolling restart waits for a program to become ready. A new daemon may be unable to talk to the old ones.
const READY_TIMEOUT: Duration = Duration::from_secs(10);

/// How long an edit waits for a daemon to read its files. It may hang, or refuse them.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// What an edit has left to do with a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Edit {
    None,
    /// It waits for its turn to restart.
    Outdated,
    /// It is a daemon whose turn has come, and keeps running until its objects are safe.
    Gated(ObjectGate),
    Restarting,
    /// It is a daemon that keeps running until the others know that it is removed. They would take its end for a failure.
    Surplus,
    Removed,
}

pub(super) struct Member {
    pub(super) id: usize,
    pub(super) program: Program,
    pub(super) lifecycle: Lifecycle,
    /// The program's name, with its namespace if there are several.
    pub(super) label: String,
    /// Its probe ends when this is dropped.
    pub(super) requests: watch::Sender<Request>,
    edit: Edit,
    /// Until when it is waited for to read its changed files. None once it has.
    reloads_until: Option<Duration>,
}

impl Member {
    /// The gate at which this daemon's restart waits, if any.
    pub(super) fn gate(&mut self) -> Option<&mut ObjectGate> {
        if let Edit::Gated(gate) = &mut self.edit { Some(gate) } else { None }
    }

    /// A probe has found that the daemon runs these files.
    pub(super) fn handle_running_files(&mut self, running: &FileHashes) {
        let Some(Daemon { hashes, .. }) = self.program.daemon() else { return };
        // A daemon that is about to restart gets its whole configuration only then.
        let has_config = running.config == hashes.config || self.edit != Edit::None;
        if has_config && running.peers == hashes.peers {
            self.reloads_until = None;
        }
    }

    fn is_running(&self) -> bool {
        matches!(self.lifecycle.phase(), Phase::Running { .. })
    }

    fn is_due_to_restart(&self, now: Duration) -> bool {
        match self.edit {
            // A program that has crashed has nothing to lose, so it need not wait for its turn.
            Edit::Outdated | Edit::Gated(_) if !self.is_running() => true,
            Edit::Gated(gate) => gate.is_open(now),
            Edit::None | Edit::Outdated | Edit::Restarting | Edit::Surplus | Edit::Removed => false,
        }
    }

    fn stop(&mut self, edit: Edit) {
        self.edit = edit;
        self.lifecycle.handle_stop();
        // A second signal would end a drain.
        let has_no_request = matches!(*self.requests.borrow(), Request::Run);
        if has_no_request {
            self.requests.send_replace(Request::Terminate);
        }
    }
}

#[derive(Default)]
pub(super) struct Members {
    /// The daemons in the order of the manifests, then the sidecars, and then the programs that are being removed.
    pub(super) all: Vec<Member>,
    next_id: usize,
    /// When an edit last added or restarted a program.
    last_started_at: Duration,
    is_stopping: bool,
}

impl Members {
    pub(super) fn get(&mut self, id: usize) -> Option<&mut Member> {
        self.all.iter_mut().find(|member| member.id == id)
    }

    /// Makes these the programs that run. Returns the ids of the new ones. Don't call it while
    /// [`Self::are_in_transition`].
    pub(super) fn handle_programs(&mut self, programs: Vec<Program>, now: Duration) -> std::ops::Range<usize> {
        let namespaces = programs.iter().map(Program::namespace).collect::<BTreeSet<_>>().len();
        let mut earlier = std::mem::take(&mut self.all);
        let first = self.next_id;
        for program in programs {
            let name = program.name();
            let label = if namespaces > 1 { format!("{}/{name}", program.namespace()) } else { name.to_owned() };
            let Some(index) = earlier.iter().position(|member| member.program.directory() == program.directory())
            else {
                let id = self.next_id;
                let lifecycle = Lifecycle::new();
                let requests = watch::Sender::new(Request::Run);
                self.all.push(Member {
                    id,
                    program,
                    lifecycle,
                    label,
                    requests,
                    edit: Edit::None,
                    reloads_until: None,
                });
                self.next_id += 1;
                self.last_started_at = now;
                continue;
            };
            let member = earlier.remove(index);
            let edit = match member.edit {
                // This edit may remove its partner, so it must pass the gate again after that.
                Edit::Gated(_) => Edit::Outdated,
                Edit::None if member.program.needs_restart(&program) => Edit::Outdated,
                edit => edit,
            };
            let has_same_files = member.program.daemon().map(|it| &it.hashes) == program.daemon().map(|it| &it.hashes);
            let reloads_until = if has_same_files { member.reloads_until } else { Some(now + RELOAD_TIMEOUT) };
            self.all.push(Member { program, label, edit, reloads_until, ..member });
        }
        for member in &mut earlier {
            match member.program {
                Program::Daemon(_) => member.edit = Edit::Surplus,
                Program::Sidecar(_) => member.stop(Edit::Removed),
            }
        }
        self.all.append(&mut earlier);
        first..self.next_id
    }

    /// Restarts outdated programs one at a time, so that messages and objects stay. Returns those that have ended for good.
    pub(super) fn advance(&mut self, now: Duration) -> Vec<Member> {
        if self.is_stopping {
            self.stop_daemons_after_sidecars();
            return Vec::new();
        }
        self.stop_surplus(now);
        for member in self.all.iter_mut().filter(|member| member.is_due_to_restart(now)) {
            member.stop(Edit::Restarting);
        }
        let is_any_gated = self.all.iter().any(|member| matches!(member.edit, Edit::Gated(_)));
        if !is_any_gated
            && !self.are_in_transition(now)
            && let Some(member) = self.all.iter_mut().rfind(|member| member.edit == Edit::Outdated)
        {
            match member.program {
                Program::Daemon(_) => member.edit = Edit::Gated(ObjectGate::new(now)),
                Program::Sidecar(_) => member.stop(Edit::Restarting),
            }
        }
        let has_ended = |member: &Member, edit| member.edit == edit && *member.lifecycle.phase() == Phase::Stopped;
        for member in self.all.iter_mut().filter(|member| has_ended(member, Edit::Restarting)) {
            self.last_started_at = now;
            member.lifecycle = Lifecycle::new();
            member.edit = Edit::None;
            member.requests.send_replace(Request::Run);
        }
        self.all.extract_if(.., |member| has_ended(member, Edit::Removed)).collect()
    }

    /// Stops the removed daemons, once all others have read their files.
    fn stop_surplus(&mut self, now: Duration) {
        for member in &mut self.all {
            member.reloads_until.take_if(|until| *until <= now);
        }
        let is_known = self.all.iter().all(|member| member.edit == Edit::Surplus || member.reloads_until.is_none());
        for member in self.all.iter_mut().filter(|member| member.edit == Edit::Surplus) {
            if is_known || !member.is_running() {
                member.stop(Edit::Removed);
            }
        }
    }

    /// The daemons go last, so that a sidecar can finish its requests, and tells no application that the mesh is away.
    fn stop_daemons_after_sidecars(&mut self) {
        let mut sidecars = self.all.iter().filter(|member| member.program.sidecar().is_some());
        let have_sidecars_ended = sidecars.all(|member| *member.lifecycle.phase() == Phase::Stopped);
        for member in &mut self.all {
            if have_sidecars_ended || member.program.sidecar().is_some() || !member.is_running() {
                member.stop(Edit::None);
            }
        }
    }

    /// The daemons that have been told to stop for a restart.
    pub(super) fn restarting_daemons(&self) -> impl Iterator<Item = &Daemon> {
        self.all.iter().filter(|member| member.edit == Edit::Restarting).filter_map(|member| member.program.daemon())
    }

    fn newcomers(&self) -> impl Iterator<Item = &Member> {
        self.all.iter().filter(|member| member.program.daemon().is_some_and(|daemon| daemon.is_newcomer))
    }

    /// Whether there are newcomers, and all of them are ready.
    pub(super) fn are_newcomers_ready(&self) -> bool {
        self.newcomers().next().is_some() && self.newcomers().all(|member| member.lifecycle.is_ready())
    }

    /// Whether a program is stopping or starting. The others may then have the only copy of the data, so the next
    /// restart and the next edit wait.
    pub(super) fn are_in_transition(&self, now: Duration) -> bool {
        let is_any_stopping =
            self.all.iter().any(|member| matches!(member.edit, Edit::Restarting | Edit::Surplus | Edit::Removed));
        let are_ready = self.all.iter().all(|member| member.lifecycle.is_ready());
        let awaits_readiness = !are_ready && now < self.last_started_at + READY_TIMEOUT;
        is_any_stopping || awaits_readiness
    }

    /// The daemons that must restart, and are the only replica of their mesh.
    pub(super) fn restarting_alone(&self) -> impl Iterator<Item = &Member> {
        let outdated = self.all.iter().filter(|member| member.edit == Edit::Outdated);
        outdated.filter(|member| member.program.daemon().is_some_and(|daemon| self.replicas(daemon.node) == 1))
    }

    /// How many daemons the OverlayNode with this index has, without those that are being removed.
    fn replicas(&self, node: usize) -> usize {
        let staying = self.all.iter().filter(|member| !matches!(member.edit, Edit::Surplus | Edit::Removed));
        staying.filter_map(|member| member.program.daemon()).filter(|daemon| daemon.node == node).count()
    }

    /// Whether all programs are ready, and run as the manifests say.
    pub(super) fn are_settled(&self) -> bool {
        let is_settled = |member: &Member| {
            member.edit == Edit::None && member.reloads_until.is_none() && member.lifecycle.is_ready()
        };
        self.all.iter().all(is_settled) && self.newcomers().next().is_none()
    }

    /// From now on no program starts again.
    pub(super) fn stop(&mut self) {
        self.is_stopping = true;
        self.stop_daemons_after_sidecars();
    }

    pub(super) fn kill(&mut self) {
        for member in &mut self.all {
            member.lifecycle.handle_stop();
            member.requests.send_replace(Request::Kill);
        }
    }
}

#[cfg(test)]
mod tests;
