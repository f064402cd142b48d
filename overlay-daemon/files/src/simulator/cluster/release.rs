//! Plays a story, and asks the programs what they have in the end.

use std::collections::BTreeMap;

use fastrand::Rng;

use super::checker::Limit;
use super::platform::{Content, Mode};
use super::pod::{Node, Pod};
use super::story::{Event, FOREVER, Story, WorkloadEvent};
use super::workload::Workload;
use super::world::World;

/// A run ends when its outcome has been the same for this long. That covers two deadlines and the longest backoff.
const SETTLING_SECONDS: u64 = 1_200;
/// Or when all pods have had the new versions for this long, which outlasts a target.
const CALM_SECONDS: u64 = 150;
/// A run whose outcome keeps changing ends after this time.
const LONGEST_SECONDS: u64 = 6_000;

/// How one workload stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ApplyOutcome {
    /// How many pods are ready, and will stay so.
    pub(super) healthy: usize,
    /// Whether all its replicas are healthy with the latest template and ConfigMaps, or none ever can be.
    pub(super) has_arrived: bool,
}

pub(super) struct Release {
    pub(super) world: World,
    workloads: Vec<Workload>,
    /// The name of the pod that a fault has hit, by the time and the workload.
    victims: BTreeMap<(u64, usize), String>,
}

impl Release {
    pub(super) fn play(story: &Story, mode: Mode) -> Self {
        Self::play_with(story, mode, BTreeMap::new())
    }

    /// Plays the story again with a plain volume. Faults hit the pods with the same names, which matters in a StatefulSet.
    pub(super) fn play_control(&self, story: &Story) -> Self {
        Self::play_with(story, Mode::Plain, self.victims.clone())
    }

    fn play_with(story: &Story, mode: Mode, victims: BTreeMap<(u64, usize), String>) -> Self {
        let world = World::new(Rng::with_seed(story.seed), mode, &story.first, story.workloads.len());
        let mut release = Self { world, workloads: story.workloads.clone(), victims };
        for workload in &release.workloads {
            release.world.cx.checker.trace(format!("{:?} with {workload:?}", story.plot));
            workload.populate(&mut release.world);
        }
        for &(time, event) in &story.events {
            while release.world.cx.now < time {
                release.tick();
            }
            release.world.cx.checker.trace(format!("{event:?}"));
            release.handle(event);
        }
        release.settle();
        release
    }

    pub(super) fn settle(&mut self) {
        let outages = self.workloads.iter().map(|workload| workload.outage_until).filter(|until| *until < FOREVER);
        let World { cx, operator, .. } = &self.world;
        let mut calm_since = outages.chain([cx.mesh.away_until, operator.starts_at]).fold(cx.now, Ord::max);
        let mut last = Vec::new();
        for _ in 0..LONGEST_SECONDS {
            self.tick();
            let outcomes = self.outcomes();
            if outcomes != last {
                calm_since = calm_since.max(self.world.cx.now);
                last = outcomes;
            }
            let needed = if last.iter().all(|outcome| outcome.has_arrived) { CALM_SECONDS } else { SETTLING_SECONDS };
            if self.world.cx.now >= calm_since + needed {
                return;
            }
        }
    }

    pub(super) fn outcomes(&self) -> Vec<ApplyOutcome> {
        self.workloads.iter().map(|workload| self.outcome(workload)).collect()
    }

    fn outcome(&self, workload: &Workload) -> ApplyOutcome {
        let mut healthy = 0;
        let mut current = 0;
        for (_, pod) in
            workload.pods(&self.world).filter(|(_, pod)| pod.program.is_ready() && pod.program.harm.is_none())
        {
            healthy += 1;
            current += usize::from(pod.spec.is_same_template(&workload.template) && self.has_latest(pod));
        }
        ApplyOutcome {
            healthy: workload.replicas.min(healthy),
            has_arrived: is_hopeless(workload) || current >= workload.replicas,
        }
    }

    fn has_latest(&self, pod: &Pod) -> bool {
        let latest = pod.spec.config_maps.iter().map(|config_map| self.world.cx.api.latest(*config_map));
        latest.eq(pod.program.loaded.iter().copied())
    }

    fn tick(&mut self) {
        for workload in &mut self.workloads {
            workload.reconcile(&mut self.world);
        }
        self.world.tick();
    }

    fn handle(&mut self, event: Event) {
        let now = self.world.cx.now;
        match event {
            Event::Change(config_map, content) => self.change(config_map, content),
            Event::Configure(content) => self.world.edit(0, content),
            Event::Force(content) => {
                self.world.edit(0, content);
                self.world.skip();
                // The kubelets need this long in the control.
                for _ in 0..95 {
                    self.tick();
                }
                for pod in &mut self.world.pods {
                    pod.program.crash(&mut self.world.cx);
                }
            }
            Event::OfWorkload(workload, event) => self.handle_for(workload, event),
            Event::OperatorOutage(seconds) => self.world.stop_operator(now + seconds),
            Event::MeshOutage(seconds) => self.world.cx.mesh.away_until = now + seconds,
        }
    }

    fn change(&mut self, config_map: usize, content: Content) {
        self.world.edit(config_map, content);
        for index in 0..self.workloads.len() {
            let Workload { template, has_checksum, .. } = &self.workloads[index];
            if !template.config_maps.contains(&config_map) {
                continue;
            }
            if *has_checksum {
                self.handle_for(index, WorkloadEvent::SetImage(template.image));
            } else if self.world.cx.mode == Mode::Plain {
                self.handle_for(index, WorkloadEvent::Restart);
            }
        }
    }

    fn handle_for(&mut self, index: usize, event: WorkloadEvent) {
        let victim = self.choose_victim(index);
        let workload = &mut self.workloads[index];
        let World { cx, pods, operator, .. } = &mut self.world;
        match (event, victim) {
            (WorkloadEvent::SetImage(image), _) => {
                if is_hopeless(workload) && cx.now <= operator.starts_at {
                    cx.checker.limits.insert((Limit::UnseenDowntime, index));
                }
                let template = &mut workload.template;
                template.image = image;
                if workload.has_checksum {
                    // The number of a ConfigMap's first content is its index, so the first checksum is zero.
                    template.checksum = template
                        .config_maps
                        .iter()
                        .map(|&index| cx.api.latest(index).number - index)
                        .fold(0, |sum, digit| sum * 10 + digit);
                }
            }
            (WorkloadEvent::Restart, _) => workload.template.restarted_at = cx.now,
            (WorkloadEvent::Scale(replicas), _) => {
                workload.replicas = replicas;
                if replicas == 0 {
                    cx.checker.limits.extend([(Limit::RemovedWorkload, index), (Limit::AbsentWorkload, index)]);
                }
            }
            (WorkloadEvent::DatabaseOutage(seconds), _) => {
                workload.outage_until = workload.outage_until.max(cx.now + seconds);
                for pod in pods.iter_mut().filter(|pod| pod.spec.workload == index) {
                    pod.program.outage_until = workload.outage_until;
                }
                self.note_unrelated_failure(index);
            }
            (WorkloadEvent::Crash, Some(victim)) => {
                pods[victim].program.crash(cx);
                self.note_unrelated_failure(index);
            }
            (WorkloadEvent::DeletePod, Some(victim)) => drop(self.world.delete_pod(victim)),
            (WorkloadEvent::LoseNode, Some(victim)) => {
                pods[victim].node = Node::LostAt(cx.now);
                pods[victim].program.status.ready_since = None;
                cx.checker.handle_loss(pods[victim].program.reader);
            }
            (WorkloadEvent::Crash | WorkloadEvent::DeletePod | WorkloadEvent::LoseNode, None) => {}
        }
    }

    /// The index of the pod that a fault would hit now.
    fn choose_victim(&mut self, workload: usize) -> Option<usize> {
        let occasion = (self.world.cx.now, workload);
        let named = self.victims.get(&occasion);
        let own = self.workloads[workload].pods(&self.world);
        // In the control, the pod with the latest version may be a spare one that has never worked, and whose loss costs nothing.
        let is_spare = |pod: &Pod| named.is_some() && pod.program.status.last_ready.is_none();
        let (index, pod) =
            own.min_by_key(|(_, pod)| (Some(&pod.name) != named, is_spare(pod), !self.has_latest(pod)))?;
        self.victims.insert(occasion, pod.name.clone());
        Some(index)
    }

    /// Trouble from before the first change excuses nothing.
    fn note_unrelated_failure(&mut self, workload: usize) {
        let checker = &mut self.world.cx.checker;
        if checker.first_edit().is_some() {
            checker.limits.insert((Limit::UnrelatedFailure, workload));
        }
    }
}

/// Whether no version can make this workload ready.
fn is_hopeless(workload: &Workload) -> bool {
    !workload.is_schedulable || workload.outage_until >= FOREVER
}
