//! One run: a time of random edits and faults, a calm in which all must settle, and a good edit that must reach every program.

use fastrand::Rng;

use super::checker::{Checker, Situation};
use super::platform::{Content, Harm, Mode};
use super::pod::{Kind, Pod, Spec};
use super::program::{Behaviour, Reload};
use super::world::World;
use crate::rollout::{State, Step};

const FAULT_SECONDS: u64 = 700;
/// It covers a pod's deadline, a few steps and the longest backoff.
const SETTLING_SECONDS: u64 = 1_500;
/// The workload whose pods keep their names, as those of a StatefulSet do.
const STATEFUL: usize = 1;

const BEHAVIOUR: Behaviour = Behaviour { reload: Reload::Answers, boot: 0, probe: 25, fails_late: true };

pub(super) struct Churn {
    world: World,
    workloads: usize,
    /// Whether no operator has run since the user last skipped a rollout. That annotation then counts for the next edit too.
    is_skip_unseen: bool,
}

impl Churn {
    pub(super) fn new(seed: u64, mode: Mode) -> Self {
        let mut random = Rng::with_seed(seed);
        let further_step = random.bool().then_some(Step::Percent(60));
        let workloads = random.usize(1..=2);
        let mut world = World::new(random, mode, &[Content::default()], workloads);
        world.policy.steps.extend(further_step);
        Self { world, workloads, is_skip_unseen: false }
    }

    pub(super) fn run(mut self) -> Checker {
        self.populate();
        let seconds_per_edit = self.world.cx.random.u32(30..300);
        let seconds_per_fault = self.world.cx.random.u32(15..200);
        for _ in 0..FAULT_SECONDS {
            if self.world.cx.random.u32(..seconds_per_edit) == 0 {
                self.act_as_user();
            }
            if self.world.cx.random.u32(..seconds_per_fault) == 0 {
                self.disturb();
            }
            if self.tick() && self.world.cx.random.u8(..10) == 0 {
                self.world.cx.checker.situations.insert(Situation::EndedBetweenWrites);
                self.end_operator();
            }
        }
        self.converge();
        self.world.cx.checker
    }

    /// In some runs, the pods are older than `rollout`, and so mount the user's ConfigMap.
    fn populate(&mut self) {
        let copy = self.world.cx.api.config_maps[0].copy.clone();
        if self.world.cx.random.u8(..4) == 0 {
            self.world.cx.api.config_maps[0].copy = None;
        }
        for workload in 0..self.workloads {
            let kind = if self.world.cx.random.u8(..3) > 0 { Kind::OwnVolume } else { Kind::MountPath };
            for _ in 0..self.world.cx.random.u8(1..=5) {
                self.create_pod(None, kind, workload);
            }
        }
        for kind in [Kind::Job, Kind::Old] {
            if self.world.cx.random.u8(..3) == 0 {
                self.create_pod(None, kind, 0);
            }
        }
        self.world.cx.api.config_maps[0].copy = copy;
        for _ in 0..30 {
            self.tick();
        }
    }

    fn create_pod(&mut self, name: Option<String>, kind: Kind, workload: usize) {
        self.world.create_pod(name, Spec::new(workload, kind, BEHAVIOUR), true);
    }

    /// Returns whether the operator is between two writes.
    fn tick(&mut self) -> bool {
        let is_between_writes = self.world.tick();
        for pod in &self.world.pods {
            pod.check_independence(&mut self.world.cx);
        }
        self.is_skip_unseen &= self.world.cx.now < self.world.operator.starts_at;
        is_between_writes
    }

    fn act_as_user(&mut self) {
        let random = &mut self.world.cx.random;
        let earlier = *random.choice(self.world.cx.api.contents.values()).unwrap();
        let harm = if self.world.cx.mode.has_rollout() {
            random.choice([Harm::Refused, Harm::Unready, Harm::Crash])
        } else {
            None
        };
        match random.u8(..20) {
            0..7 => self.edit_anew(None),
            7..14 => self.edit_anew(harm),
            14..17 => self.edit(earlier),
            17..19 => self.world.retry(),
            _ => {
                self.world.skip();
                self.is_skip_unseen = true;
            }
        }
    }

    fn edit_anew(&mut self, harm: Option<Harm>) {
        let victim = self.world.cx.random.bool().then(|| self.world.cx.random.usize(..self.workloads));
        let content = Content { number: self.world.cx.api.contents.len(), harm, victim, ..Content::default() };
        self.edit(content);
    }

    fn edit(&mut self, content: Content) {
        self.world.edit(0, content);
        if self.is_skip_unseen {
            self.world.cx.checker.handle_skip();
        }
    }

    /// The end of an outage, which is short or outlasts a target.
    fn later(&mut self) -> u64 {
        let longest = if self.world.cx.random.bool() { 30 } else { 500 };
        self.world.cx.now + self.world.cx.random.u64(2..longest)
    }

    fn end_operator(&mut self) {
        let until = self.later();
        self.world.stop_operator(until);
    }

    /// Half of the faults of pods hit one that has the ConfigMap's content, as a canary does.
    fn disturb(&mut self) {
        let latest = self.world.pods.iter().position(|pod| pod.program.loaded == [self.world.cx.checker.last_edit().1]);
        let any = self.world.cx.random.usize(..self.world.pods.len());
        let index = if self.world.cx.random.bool() { latest.unwrap_or(any) } else { any };
        let reader = self.world.pods[index].program.reader;
        let until = self.later();
        let fault = self.world.cx.random.u8(..12);
        self.world.cx.checker.trace(format!("fault {fault} for {reader:?} until {until}"));
        match fault {
            0 => self.end_operator(),
            1 => self.world.cx.mesh.away_until = until,
            2 => {
                self.world.cx.mesh.away_until = until;
                self.world.cx.mesh.lose_data();
            }
            3 => {
                self.world.pods[index].cut_until = until;
                self.world.cx.checker.handle_loss(reader);
            }
            4 => self.world.pods[index].program.crash(&mut self.world.cx),
            5..7 => self.world.pods[index].followers.clear(),
            7 => self.restore_lost_copy(),
            _ => {
                let Pod { name, spec, .. } = self.world.delete_pod(index);
                self.create_pod((reader.workload == STATEFUL).then_some(name), spec.kind, reader.workload);
            }
        }
    }

    /// The stable content comes back, and all else is forgotten.
    fn restore_lost_copy(&mut self) {
        let config_map = &mut self.world.cx.api.config_maps[0];
        config_map.copy = config_map.copy.as_ref().map(|copy| State::new(copy.stable(), &config_map.request));
        self.world.count_attempt();
    }

    fn converge(&mut self) {
        self.world.operator.starts_at = 0;
        self.world.cx.mesh.away_until = 0;
        for pod in &mut self.world.pods {
            pod.cut_until = 0;
        }
        // Harm that the user has forced needs a cure. That may fail on a pod which the harm ends just then.
        let is_forced = self.world.cx.checker.situations.contains(&Situation::Forced);
        if !is_forced && !self.settle(|content| content.harm.is_none()) {
            return self.world.cx.checker.fail("the programs have not settled on one harmless content".to_owned());
        }
        self.edit_anew(None);
        let (_, last) = self.world.cx.checker.last_edit();
        for _ in 0..if is_forced { 5 } else { 1 } {
            if self.settle(|content| content == last) {
                return;
            }
            self.world.retry();
        }
        self.world.cx.checker.fail("a good edit has not reached everybody".to_owned());
    }

    /// Returns whether all programs come to be ready with one such content, and stay so for a minute.
    fn settle(&mut self, is_right: impl Fn(Content) -> bool) -> bool {
        let mut calm_seconds = 0;
        for _ in 0..SETTLING_SECONDS {
            self.tick();
            let first = &self.world.pods[0].program.loaded;
            let are_alike = self.world.pods.iter().all(|pod| pod.program.loaded == *first && pod.program.is_ready());
            let is_calm = are_alike && first.iter().all(|content| is_right(*content));
            calm_seconds = if is_calm { calm_seconds + 1 } else { 0 };
            if calm_seconds == 60 {
                return true;
            }
        }
        false
    }
}

#[test]
fn a_pod_starts_with_the_stable_version_although_the_state_was_lost_while_the_only_other_was_a_canary() {
    for harm in [Harm::Unready, Harm::Crash] {
        let mut churn = Churn::new(0, Mode::Latest);
        let run = |churn: &mut Churn, seconds| {
            for _ in 0..seconds {
                churn.tick();
            }
        };
        churn.create_pod(None, Kind::OwnVolume, 0);
        run(&mut churn, 30);
        let harmful = Content { number: 1, harm: Some(harm), ..Content::default() };
        churn.edit(harmful);
        run(&mut churn, 8);
        assert_eq!(churn.world.pods[0].program.loaded, [harmful]);

        churn.restore_lost_copy();
        run(&mut churn, 6);
        churn.create_pod(None, Kind::OwnVolume, 0);
        run(&mut churn, 20);
        assert_eq!(churn.world.cx.checker.violation, None);
        assert_eq!(churn.world.pods[1].program.loaded, [Content::default()]);
    }
}
