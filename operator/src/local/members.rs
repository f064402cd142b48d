//! The programs of a run with their states, and how they follow an edit of the manifests. Starts no process.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::watch;

use super::child::Request;
use super::lifecycle::{Lifecycle, Phase};
use super::program::Program;

/// How long a rolling restart waits for a program to become ready. A new daemon may be unable to talk to the old ones.
const READY_TIMEOUT: Duration = Duration::from_secs(10);

/// What an edit has left to do with a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Edit {
    None,
    /// It waits for its turn to restart.
    Outdated,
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
    /// When the last restart for an edit began.
    restarted_at: Duration,
}

impl Members {
    pub(super) fn get(&mut self, id: usize) -> Option<&mut Member> {
        self.all.iter_mut().find(|member| member.id == id)
    }

    /// Makes these the programs that run. Returns the ids of the new ones.
    pub(super) fn handle_programs(&mut self, programs: Vec<Program>) -> std::ops::Range<usize> {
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
                continue;
            };
            let member = earlier.remove(index);
            let edit = match member.edit {
                Edit::Removed => Edit::Restarting,
                Edit::None if member.program.needs_restart(&program) => Edit::Outdated,
                edit => edit,
            };
            self.all.push(Member { program, label, edit, ..member });
        }
        earlier.iter_mut().for_each(|member| member.stop(Edit::Removed));
        self.all.append(&mut earlier);
        first..self.next_id
    }

    /// Restarts outdated programs one at a time, so that messages and objects stay. Returns those that have ended for good.
    pub(super) fn advance(&mut self, now: Duration) -> Vec<Member> {
        let is_stopping = self.all.iter().any(|member| *member.lifecycle.phase() == Phase::Stopping);
        let are_ready = self.all.iter().all(|member| member.edit == Edit::Outdated || member.lifecycle.is_ready());
        if !is_stopping
            && (are_ready || now >= self.restarted_at + READY_TIMEOUT)
            && let Some(member) = self.all.iter_mut().rfind(|member| member.edit == Edit::Outdated)
        {
            member.stop(Edit::Restarting);
        }
        let has_ended = |member: &Member, edit| member.edit == edit && *member.lifecycle.phase() == Phase::Stopped;
        for member in self.all.iter_mut().filter(|member| has_ended(member, Edit::Restarting)) {
            (member.lifecycle, member.edit, self.restarted_at) = (Lifecycle::new(), Edit::None, now);
            member.requests.send_replace(Request::Run);
        }
        self.all.extract_if(.., |member| has_ended(member, Edit::Removed)).collect()
    }

    /// Whether all programs are ready, and run as the manifests say.
    pub(super) fn are_settled(&self) -> bool {
        self.all.iter().all(|member| member.edit == Edit::None && member.lifecycle.is_ready())
    }

    /// From now on no program starts again.
    pub(super) fn stop(&mut self) {
        self.all.iter_mut().for_each(|member| member.stop(Edit::None));
    }

    pub(super) fn kill(&self) {
        self.all.iter().for_each(|member| _ = member.requests.send_replace(Request::Kill));
    }
}
