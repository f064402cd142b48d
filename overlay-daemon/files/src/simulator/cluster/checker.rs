//! Judges by the user's edits, the injected faults, and what programs have read from their folders.

use std::collections::{BTreeMap, BTreeSet};

use super::platform::Content;

/// Something that some runs must come to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Situation {
    StartedInOutage,
    ChangedInOutage,
    EndedBetweenWrites,
    Harmed,
    StartedBesideHarm,
    Forced,
    /// A harmful content has reached a second pod, because the first was lost or the workload was down.
    ExcusedSpread,
    /// With a plain volume, all workloads have ended healthy on the new versions.
    ControlArrived,
    /// More pods are healthy in the end than with a plain volume.
    BetterThanControl,
    /// A check has failed, and this limit explains why.
    Exempt(Limit),
}

/// The limits of a rollout. `operator/docs/rollouts.md` names those that change what a user does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Limit {
    /// A canary that fails for a reason of its own rolls a good change back, until somebody retries it.
    UnrelatedFailure,
    /// So does a failed workload that is then removed.
    RemovedWorkload,
    /// A program that stays ready with a broken file lets that version pass.
    SilentProgram,
    /// A workload that has no pods, or has been down for six minutes, can't stop a version.
    AbsentWorkload,
    /// A new template that has been ready with the stable version is listed, even if it then crashes.
    BrieflyReady,
    /// If all pods of a broken workload are recreated while no operator runs, that looks like a failed release.
    UnseenDowntime,
    /// A return to the stable version reaches all pods of a new template at once.
    EarlyRevert,
    /// One ConfigMap harms a canary just as the other one that it needs arrives.
    StaggeredPair,
    /// A rolling update deletes a canary that has yet to recover.
    DeletedCanary,
    /// The pod of a new template turns ready while a harmful change is on its way to it.
    StartingPod,
}

/// The program of one pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Reader {
    pub(super) uid: u64,
    pub(super) workload: usize,
    /// False if its template is new and may start with the latest version, as it would with a plain volume.
    pub(super) is_protected: bool,
}

#[derive(Default)]
pub(super) struct Checker {
    pub(super) now: u64,
    pub(super) has_rollout: bool,
    pub(super) is_outage: bool,
    pub(super) violation: Option<String>,
    pub(super) situations: BTreeSet<Situation>,
    /// The limits whose causes have occurred, each with the workload in which.
    pub(super) limits: BTreeSet<(Limit, usize)>,
    pub(super) history: Vec<String>,
    edits: Vec<(u64, Content)>,
    /// The earliest edit that each program may be at.
    positions: BTreeMap<Reader, usize>,
    /// The numbers of the contents that the user has sent past the rollout.
    forced: BTreeSet<usize>,
    /// Who was harmed by each content, by its number.
    harmed: BTreeMap<usize, BTreeSet<Reader>>,
    /// How often the user or a lost copy has begun a rollout of each.
    attempts: BTreeMap<usize, usize>,
    /// Pods that were deleted or cut off, so that others may take their place.
    lost: BTreeSet<Reader>,
    /// Each content and workload such that no pod was ready while the ConfigMap had that content.
    rescues: BTreeSet<(usize, usize)>,
}

impl Checker {
    pub(super) fn trace(&mut self, text: String) {
        if self.violation.is_none() {
            self.history.push(format!("{:>5} {text}", self.now));
        }
    }

    pub(super) fn fail(&mut self, text: String) {
        self.violation.get_or_insert(format!("at {}, {text}", self.now));
    }

    /// When the user has first changed a ConfigMap.
    pub(super) fn first_edit(&self) -> Option<u64> {
        self.edits.iter().map(|(time, _)| *time).find(|time| *time > 0)
    }

    pub(super) fn was_harmed(&self, reader: Reader) -> bool {
        self.harmed.values().any(|readers| readers.contains(&reader))
    }

    pub(super) fn last_edit(&self) -> (u64, Content) {
        *self.edits.last().unwrap()
    }

    pub(super) fn handle_edit(&mut self, content: Content) {
        self.trace(format!("the ConfigMap gets {content:?}"));
        self.edits.push((self.now, content));
    }

    pub(super) fn handle_attempt(&mut self, content: Content) {
        *self.attempts.entry(content.number).or_default() += 1;
    }

    pub(super) fn handle_skip(&mut self) {
        self.trace("the rollout is skipped".to_owned());
        let (_, content) = self.last_edit();
        self.forced.insert(content.number);
        self.situations.extend(content.harm.map(|_| Situation::Forced));
    }

    pub(super) fn handle_loss(&mut self, reader: Reader) {
        self.lost.insert(reader);
    }

    pub(super) fn handle_workload_down(&mut self, workload: usize) {
        self.rescues.insert((self.last_edit().1.number, workload));
    }

    pub(super) fn handle_read(&mut self, reader: Reader, content: Content) {
        self.trace(format!("{reader:?} reads {}", content.number));
        if !reader.is_protected {
            return;
        }
        let position = self.positions.get(&reader).copied();
        let next = (position.unwrap_or(0)..self.edits.len()).find(|index| self.edits[*index].1 == content);
        self.positions.insert(reader, next.unwrap_or(0));
        if position.is_none() && self.last_edit().1.harm.is_some() {
            self.situations.insert(Situation::StartedBesideHarm);
        }
        if self.is_outage && next != position {
            self.situations.insert(position.map_or(Situation::StartedInOutage, |_| Situation::ChangedInOutage));
        }
        if next.is_none() && !self.has_rollout {
            self.fail(format!("{reader:?} goes back to {content:?}"));
        }
        if !content.is_bad_for(reader.workload) || self.forced.contains(&content.number) {
            return;
        }
        if position.is_none() {
            self.fail_to_protect(reader, format!("{reader:?} starts with {content:?}"));
        }
        self.handle_harm(reader, content);
    }

    /// Counts the run as exempt if the cause of one of these limits has occurred, in this workload or in any.
    pub(super) fn excuse(&mut self, limits: &[Limit], workload: Option<usize>) -> bool {
        let applies = |(limit, own): &&(Limit, usize)| limits.contains(limit) && workload.is_none_or(|it| it == *own);
        let Some(&(limit, _)) = self.limits.iter().find(applies) else { return false };
        self.situations.insert(Situation::Exempt(limit));
        true
    }

    fn fail_to_protect(&mut self, reader: Reader, text: String) {
        if !self.excuse(&[Limit::SilentProgram, Limit::AbsentWorkload], Some(reader.workload)) {
            self.fail(text);
        }
    }

    fn handle_harm(&mut self, reader: Reader, content: Content) {
        self.situations.insert(Situation::Harmed);
        let harmed = self.harmed.entry(content.number).or_default();
        if !harmed.insert(reader) {
            return;
        }
        let replicas: Vec<_> = harmed.iter().filter(|other| other.workload == reader.workload).copied().collect();
        let allowed = self.attempts[&content.number];
        if replicas.len() <= allowed {
            return;
        }
        let lost = replicas.iter().filter(|other| **other != reader && self.lost.contains(other)).count();
        if replicas.len() - lost <= allowed || self.rescues.contains(&(content.number, reader.workload)) {
            self.situations.insert(Situation::ExcusedSpread);
        } else {
            self.fail_to_protect(reader, format!("{content:?} has reached {replicas:?}"));
        }
    }
}
