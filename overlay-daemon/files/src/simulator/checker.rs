//! Judges a run by what the user has done, what programs have loaded, and what the status has said. It sees no versions, no
//! reports and no state of a follower.

use std::collections::BTreeMap;
use std::time::Duration;

use super::content::Content;
use crate::status::{FollowerState, Goal, KeyStatus, Verdict};

/// Something that the seeds must bring about, or that excuses the product.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Situation {
    ClaimChecked,
    /// The files were damaged after the last sync. Until its next inspection and report, a follower can't have said so.
    ClaimExcused,
    LoadChecked,
    /// A program has gone back after it had failed to accept a version.
    LoadExcused,
    WaitSucceeded,
    LateWrite,
    EndedWithinStep,
    VolumeFull,
    OlderValueOffered,
    RolledBack,
}

impl Situation {
    pub(super) fn assert_coverage(counts: &BTreeMap<Self, u64>) {
        use Situation::*;
        let count = |situation| counts.get(&situation).copied().unwrap_or(0);
        for situation in [WaitSucceeded, LateWrite, EndedWithinStep, VolumeFull, OlderValueOffered, RolledBack] {
            assert!(count(situation) >= 10, "{situation:?} is too rare");
        }
        assert!(count(ClaimExcused) * 20 < count(ClaimChecked), "too many claims are excused");
        assert!(count(LoadExcused) * 20 < count(LoadChecked), "too many loads are excused");
    }
}

#[derive(Default)]
pub(super) struct Findings {
    /// The first broken promise.
    pub(super) violation: Option<String>,
    /// What has happened until then.
    pub(super) history: Vec<String>,
    pub(super) counts: BTreeMap<Situation, u64>,
}

#[derive(Default)]
struct Observed {
    /// None if it has read nothing yet, or something that is no whole version.
    loaded: Option<Content>,
    /// The earliest edit that can explain what it has accepted.
    reached: usize,
    /// It has failed to accept a version, and has accepted none since.
    has_failed: bool,
    damaged_at: Option<Duration>,
    /// The present wait has last shown it as not applied.
    lags: bool,
}

#[derive(Default)]
pub(super) struct Checker {
    pub(super) now: Duration,
    pub(super) findings: Findings,
    edits: Vec<Content>,
    programs: BTreeMap<String, Observed>,
    last_sync_began: Duration,
}

impl Checker {
    pub(super) fn trace(&mut self, event: String) {
        if self.findings.violation.is_none() {
            self.findings.history.push(format!("{:6.1} {event}", self.now.as_secs_f64()));
        }
    }

    pub(super) fn count(&mut self, situation: Situation) {
        *self.findings.counts.entry(situation).or_default() += 1;
    }

    pub(super) fn fail(&mut self, violation: String) {
        self.findings.violation.get_or_insert(format!("at {:?}, {violation}", self.now));
    }

    fn program(&mut self, name: &str) -> &mut Observed {
        self.programs.entry(name.to_owned()).or_default()
    }

    pub(super) fn handle_edit(&mut self, content: Content) {
        self.trace(format!("the input becomes {}", content.text()));
        self.edits.push(content);
    }

    pub(super) fn handle_sync(&mut self, began: Duration) {
        self.last_sync_began = self.last_sync_began.max(began);
    }

    pub(super) fn handle_damage(&mut self, name: &str) {
        self.program(name).damaged_at = Some(self.now);
    }

    /// The user has stopped a follower, so no wait has to count it.
    pub(super) fn handle_stop(&mut self, name: &str) {
        self.program(name).lags = false;
    }

    pub(super) fn handle_load(&mut self, name: &str, loaded: Option<Content>) {
        self.trace(format!("{name} loads {:?}", loaded.map(Content::text)));
        self.program(name).loaded = loaded;
    }

    pub(super) fn handle_failure(&mut self, name: &str) {
        self.program(name).has_failed = true;
    }

    /// What a program accepts comes in the order of the edits.
    pub(super) fn handle_acceptance(&mut self, name: &str, content: Content) {
        let Observed { reached, has_failed, .. } = *self.program(name);
        let find_from = |start| (start..self.edits.len()).find(|index| self.edits[*index] == content);
        let earliest = find_from(0).unwrap();
        let later = find_from(reached);
        match later {
            Some(_) => self.count(Situation::LoadChecked),
            None if has_failed => self.count(Situation::LoadExcused),
            None => self.fail(format!("{name} goes back from {} to {}", self.edits[reached].text(), content.text())),
        }
        let program = self.program(name);
        // After a failure, it may have got the last good version, even if a later edit has the same content.
        program.reached = later.filter(|later| !has_failed || *later == reached).unwrap_or(earliest);
        program.has_failed = false;
    }

    /// Takes what a wait for the last edit shows. Returns whether that has ended.
    pub(super) fn handle_status(&mut self, status: &KeyStatus) -> bool {
        for follower in &status.followers {
            self.program(&follower.name).lags = follower.state != FollowerState::Applied;
            if follower.state == FollowerState::Applied {
                self.check_claim(&follower.name, status, "the status says applied");
            }
        }
        let goal = Goal { followers: 1, content: self.edits.last().map(|content| content.name()) };
        match status.verdict(goal) {
            Verdict::Pending(_) => return false,
            Verdict::Refused => {}
            Verdict::Applied => {
                self.count(Situation::WaitSucceeded);
                let lagging = self.programs.iter().filter(|(_, program)| program.lags);
                for name in Vec::from_iter(lagging.map(|(name, _)| name.clone())) {
                    self.check_claim(&name, status, "a wait that has seen it lag succeeds");
                }
            }
        }
        for program in self.programs.values_mut() {
            program.lags = false;
        }
        true
    }

    fn check_claim(&mut self, name: &str, status: &KeyStatus, claim: &str) {
        let Observed { loaded, damaged_at, .. } = *self.program(name);
        if loaded.map(Content::name) == status.content {
            self.count(Situation::ClaimChecked);
        } else if loaded.is_none() && damaged_at >= Some(self.last_sync_began) {
            self.count(Situation::ClaimExcused);
        } else {
            self.fail(format!("{name} has {:?}, and {claim}", loaded.map(Content::text)));
        }
    }

    /// Whether every program has the last edit, and the status says so.
    pub(super) fn has_converged(&self, status: &KeyStatus) -> bool {
        let has_last_edit = |program: &Observed| program.loaded.as_ref() == self.edits.last();
        self.programs.values().all(has_last_edit) && status.count(FollowerState::Applied) == self.programs.len()
    }
}
