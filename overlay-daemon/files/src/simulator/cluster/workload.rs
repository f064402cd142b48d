//! Models of the controllers of Deployments and StatefulSets, with their default settings.

use super::checker::Limit;
use super::platform::Mode;
use super::pod::{Node, Pod, Spec};
use super::world::World;

/// A pod tolerates a node that does not answer for this long.
const EVICTION_SECONDS: u64 = 300;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Strategy {
    RollingUpdate,
    Recreate,
    /// One unready pod stops everything.
    StatefulSet,
}

#[derive(Clone, Debug)]
pub(super) struct Workload {
    pub(super) strategy: Strategy,
    pub(super) replicas: usize,
    pub(super) has_checksum: bool,
    pub(super) is_schedulable: bool,
    pub(super) outage_until: u64,
    pub(super) template: Spec,
    /// The last template that all pods have had.
    completed: Spec,
    /// Whether a rolling update has ever been completed.
    has_been_updated: bool,
    /// How many pods the ReplicaSet of `completed` keeps during a rolling update.
    old_replicas: usize,
}

impl Workload {
    pub(super) fn new(strategy: Strategy, replicas: usize, has_checksum: bool, template: Spec) -> Self {
        let completed = template.clone();
        Self {
            strategy,
            replicas,
            has_checksum,
            is_schedulable: true,
            outage_until: 0,
            template,
            completed,
            has_been_updated: false,
            old_replicas: 0,
        }
    }

    /// Its pods, each with its index among all.
    pub(super) fn pods<'a>(&self, world: &'a World) -> impl Iterator<Item = (usize, &'a Pod)> {
        world.pods.iter().enumerate().filter(|(_, pod)| pod.spec.workload == self.template.workload)
    }

    /// Creates all pods at once.
    pub(super) fn populate(&self, world: &mut World) {
        for ordinal in 0..self.replicas {
            self.create(ordinal, &self.template, world);
        }
    }

    /// Creates or deletes at most one pod.
    pub(super) fn reconcile(&mut self, world: &mut World) {
        let is_evicted = |pod: &Pod| matches!(pod.node, Node::LostAt(time) if time + EVICTION_SECONDS <= world.cx.now);
        let is_recreated = |pod: &Pod| self.strategy == Strategy::Recreate && self.is_old(pod);
        let doomed = self.pods(world).find(|(_, pod)| self.replicas == 0 || is_evicted(pod) || is_recreated(pod));
        if let Some((index, _)) = doomed {
            world.delete_pod(index);
        } else if self.strategy == Strategy::StatefulSet {
            self.reconcile_stateful_set(world);
        } else {
            self.reconcile_deployment(world);
        }
    }

    fn reconcile_stateful_set(&mut self, world: &mut World) {
        let last_old = self.pods(world).filter(|(_, pod)| self.is_old(pod)).max_by_key(|(_, pod)| &pod.name);
        for ordinal in 0..self.replicas {
            let name = self.pod_name(ordinal);
            let is_ready = self.pods(world).find(|(_, pod)| pod.name == name).map(|(_, pod)| pod.program.is_ready());
            match is_ready {
                Some(true) => {}
                Some(false) => return,
                None if last_old.is_some_and(|(_, pod)| pod.name > name) => {
                    return self.create(ordinal, &self.completed, world);
                }
                None => return self.create(ordinal, &self.template, world),
            }
        }
        match last_old {
            Some((index, _)) => drop(world.delete_pod(index)),
            None => self.complete(),
        }
    }

    fn reconcile_deployment(&mut self, world: &mut World) {
        let (old, new): (Vec<_>, Vec<_>) = self.pods(world).partition(|(_, pod)| self.is_old(pod));
        let available = new.iter().filter(|(_, pod)| pod.program.is_ready()).count();
        let max_pods = self.replicas + self.replicas.div_ceil(4);
        let min_available = self.replicas - self.replicas / 4;
        let of_completed = old.iter().filter(|(_, pod)| pod.spec.is_same_template(&self.completed)).count();
        let is_rolling = self.strategy == Strategy::RollingUpdate && !self.completed.is_same_template(&self.template);

        if is_rolling && of_completed < self.old_replicas.min(self.replicas) {
            return self.create(0, &self.completed, world);
        }
        self.old_replicas = of_completed;
        if old.is_empty() && available >= self.replicas {
            self.complete();
        } else if let Some(&(index, _)) = old.iter().min_by_key(|(_, pod)| pod.program.is_ready())
            && old.len() + available > min_available
        {
            let deleted = world.delete_pod(index);
            if !deleted.program.is_ready() && world.cx.checker.was_harmed(deleted.program.reader) {
                world.cx.checker.limits.insert((Limit::DeletedCanary, self.template.workload));
            }
            self.old_replicas -= usize::from(deleted.spec.is_same_template(&self.completed));
        } else if new.len() < self.replicas && old.len() + new.len() < max_pods {
            self.create(0, &self.template, world);
        }
    }

    fn complete(&mut self) {
        if !self.completed.is_same_template(&self.template) {
            self.completed = self.template.clone();
            self.has_been_updated = true;
        }
    }

    fn is_old(&self, pod: &Pod) -> bool {
        !pod.spec.is_same_template(&self.template)
    }

    fn pod_name(&self, ordinal: usize) -> String {
        format!("set{}-{ordinal}", self.template.workload)
    }

    fn create(&self, ordinal: usize, template: &Spec, world: &mut World) {
        let name = (self.strategy == Strategy::StatefulSet).then(|| self.pod_name(ordinal));
        let is_first_template = !self.has_been_updated && template.is_same_template(&self.completed);
        let is_protected = world.cx.mode == Mode::Stable || (world.cx.mode == Mode::Latest && is_first_template);
        let pod = world.create_pod(name, template.clone(), is_protected);
        pod.program.outage_until = self.outage_until;
        if !self.is_schedulable {
            pod.node = Node::Unassigned;
        }
    }
}
