//! The programs of a run with their states, and how they follow an edit of the manifests. Starts no process.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::watch;

use super::child::Request;
use super::lifecycle::{Lifecycle, Phase};
use super::object_gate::ObjectGate;
use super::program::Program;

/// How long a rolling restart waits for a program to become ready. A new daemon may be unable to talk to the old ones.
const READY_TIMEOUT: Duration = Duration::from_secs(10);

/// What an edit has left to do with a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Edit {
    None,
    /// It waits for its turn to restart.
    Outdated,
    /// It is a daemon whose turn has come, and keeps running until its objects are safe.
    Gated(ObjectGate),
    Restarting,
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
}

impl Member {
    /// The gate at which this daemon's restart waits, if any.
    pub(super) fn gate(&mut self) -> Option<&mut ObjectGate> {
        if let Edit::Gated(gate) = &mut self.edit { Some(gate) } else { None }
    }

    fn is_due_to_restart(&self, now: Duration) -> bool {
        let is_running = matches!(self.lifecycle.phase(), Phase::Running { .. });
        match self.edit {
            // A program that has crashed has nothing to lose, so it need not wait for its turn.
            Edit::Outdated | Edit::Gated(_) if !is_running => true,
            Edit::Gated(gate) => gate.is_open(now),
            Edit::None | Edit::Outdated | Edit::Restarting | Edit::Removed => false,
        }
    }

    fn stop(&mut self, edit: Edit) {
        self.edit = edit;
        self.lifecycle.handle_stop();
        self.requests.send_replace(Request::Terminate);
    }
}

#[derive(Default)]
pub(super) struct Members {
    /// The daemons in the order of the manifests, then the sidecars, and then the programs that are being removed.
    pub(super) all: Vec<Member>,
    next_id: usize,
    /// When an edit last added or restarted a program.
    last_started_at: Duration,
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
                self.all.push(Member { id, program, lifecycle, label, requests, edit: Edit::None });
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
            self.all.push(Member { program, label, edit, ..member });
        }
        for member in &mut earlier {
            member.stop(Edit::Removed);
        }
        self.all.append(&mut earlier);
        first..self.next_id
    }

    /// Restarts outdated programs one at a time, so that messages and objects stay. Returns those that have ended for good.
    pub(super) fn advance(&mut self, now: Duration) -> Vec<Member> {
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

    /// Whether a program is stopping or starting. The others may then have the only copy of the data, so the next
    /// restart and the next edit wait.
    pub(super) fn are_in_transition(&self, now: Duration) -> bool {
        let is_any_stopping = self.all.iter().any(|member| matches!(member.edit, Edit::Restarting | Edit::Removed));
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
        let staying = self.all.iter().filter(|member| member.edit != Edit::Removed);
        staying.filter_map(|member| member.program.daemon()).filter(|daemon| daemon.node == node).count()
    }

    /// Whether all programs are ready, and run as the manifests say.
    pub(super) fn are_settled(&self) -> bool {
        self.all.iter().all(|member| member.edit == Edit::None && member.lifecycle.is_ready())
    }

    /// From now on no program starts again.
    pub(super) fn stop(&mut self) {
        for member in &mut self.all {
            member.stop(Edit::None);
        }
    }

    pub(super) fn kill(&self) {
        for member in &self.all {
            member.requests.send_replace(Request::Kill);
        }
    }
}

#[cfg(test)]
mod tests;
