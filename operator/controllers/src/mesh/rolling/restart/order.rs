//! Decides which pods a restart replaces next, and which partition keeps Kubernetes from stopping any other. This module
//! performs no I/O.
//!
//! Each reconciliation during a restart calls `next_step`. The caller writes the step's partition and the
//! PodDisruptionBudget, and deletes the pods to replace.
//!
//! The first of these cases that applies gives the next step:
//!
//! | Case | Step |
//! | --- | --- |
//! | No pod is outdated | The partition returns to 0, unless a foreign restart could lose something |
//! | Outdated pods are down | They are replaced together, since they have nothing to hand over |
//! | The highest outdated pod has to wait | The partition protects it |
//! | Otherwise | The highest outdated pod is replaced |
//!
//! A pod is *down* if its [`Member`] is not running.

use overlay_api::resource::{Warning, WarningKind};

use crate::mesh::rolling::gate::{Gate, Wait};
use crate::mesh::rolling::loss;
use crate::mesh::rolling::notes::Notes;
use crate::mesh::rolling::survey::Member;
use crate::mesh::rolling::value_gate::{Risk, ValueGate, ValueSettings};

/// The state of a mesh whose StatefulSet's controller has seen the latest template.
pub(super) struct Restart<'a> {
    /// All members, including those that a scale-down has removed and whose pods still exist.
    pub members: &'a [Member],
    /// For each member that belongs to the mesh, whether its pod has the latest template or will come back with it.
    /// Its length is the number of replicas.
    pub updated: Vec<bool>,
    /// The partition that the StatefulSet has now.
    pub partition: usize,
    /// An earlier reconciliation has found that this is a foreign restart.
    pub is_foreign: bool,
    /// The existing disruption budget allows no eviction.
    pub blocked_evictions: bool,
    /// The pods have disks, on which objects survive while a daemon is down.
    pub has_storage: bool,
    pub fanout: u32,
    /// The lowest ordinal of a daemon that has yet to join, while the mesh grows.
    pub first_newcomer: Option<u32>,
    pub value_settings: &'a ValueSettings,
    /// The value of `spec.stopRegardless`.
    pub stop_regardless: bool,
}

/// What the caller does in this reconciliation.
#[derive(Debug)]
pub(super) struct NextStep {
    /// The ordinals of the pods to replace now.
    pub replace: Vec<usize>,
    /// The partition to write.
    pub partition: usize,
    /// The caller saves this in an annotation, and passes it back as `Restart::is_foreign`.
    pub is_foreign: bool,
    /// No pod is outdated.
    pub is_done: bool,
    /// The disruption budget must allow no eviction, because one could lose objects or values.
    pub blocks_evictions: bool,
    /// The messages for the user, and when to reconcile again.
    pub notes: Notes,
}

/// What could be lost if Kubernetes stopped a pod of its own choice, in a node drain or a foreign restart.
#[derive(Default)]
struct EvictionRisks {
    objects: bool,
    /// Several unready daemons keep objects, perhaps both copies of one. Kubernetes would stop them together.
    unready_keepers: bool,
    values: Option<Risk>,
}

impl EvictionRisks {
    fn any(&self) -> bool {
        self.objects || self.unready_keepers || self.values.is_some()
    }
}

/// A member whose pod has to be replaced.
#[derive(Clone, Copy)]
struct Outdated<'a> {
    ordinal: usize,
    member: &'a Member,
}

impl Restart<'_> {
    /// Chooses the step by the table at the top of this file.
    pub(super) fn next_step(&self) -> NextStep {
        let risks = self.eviction_risks();
        let outdated = self.outdated();
        let Some(&highest) = outdated.last() else { return self.finish(&risks) };

        let down: Vec<Outdated<'_>> =
            outdated.iter().copied().filter(|pod| self.may_go_first(*pod, &outdated)).collect();
        if !down.is_empty() {
            let notes = Notes { object_loss: self.disk_warning(&down), ..self.polling_notes(&risks) };
            return self.replace(&down, notes, &risks);
        }

        if let Some(wait) = self.check_other_pods(highest).or_else(|| self.check_gate(highest)) {
            return self.hold(highest, &wait, &risks);
        }

        // There can be a loss only if `spec.stopRegardless` has skipped the gate, or the daemon is not alive.
        let object_loss = loss::object_warning(std::slice::from_ref(highest.member));
        let value_loss = self.value_gate().check_replacement(highest.ordinal).as_ref().map(loss::value_warning);
        let notes = Notes { object_loss, value_loss, ..self.polling_notes(&risks) };
        self.replace(&[highest], notes, &risks)
    }

    /// The step when no pod is outdated.
    fn finish(&self, risks: &EvictionRisks) -> NextStep {
        let is_settled = !self.members.iter().any(Member::is_in_transition);
        // A foreign restart lasts until its last pod is ready.
        let is_foreign = self.is_foreign && !is_settled;
        // While something is at risk, the partition keeps the next foreign restart from beginning. A foreign restart
        // that is just ending keeps partition 0, so that `kubectl rollout status` waits for its last pod.
        let partition = if risks.any() && !is_foreign { self.partition_protecting(self.replicas()) } else { 0 };

        let mut notes = self.polling_notes(risks);
        // There is no warning while pods are still being replaced.
        if is_settled && risks.any() {
            notes.eviction_warning = self.explain_blocked_evictions(risks);
        }
        // A single daemon that is terminating has nobody to hand its objects to.
        if let [single] = self.members
            && single.pod.is_none()
        {
            notes.object_loss = loss::object_warning(self.members);
        }
        NextStep { replace: Vec::new(), partition, is_foreign, is_done: true, blocks_evictions: risks.any(), notes }
    }

    /// The step that replaces `pods`, which are in ascending order.
    fn replace(&self, pods: &[Outdated<'_>], notes: Notes, risks: &EvictionRisks) -> NextStep {
        let lowest = pods.first().map_or(0, |pod| pod.ordinal);
        let is_foreign = self.is_foreign_restart();
        // A pod comes back with the new template only if the partition is at most its ordinal.
        let partition = if !is_foreign {
            // The operator's own restart only lowers the partition, which goes on protecting the pods below `lowest`.
            self.partition.min(lowest)
        } else if risks.values.is_some() || risks.unready_keepers {
            // With partition 0, Kubernetes would go on with the other pods, or replace all unready ones at once.
            self.partition_protecting(lowest)
        } else {
            // Readiness covers the remaining risks, so the foreign restart is left to Kubernetes.
            0
        };
        let replace = pods.iter().map(|pod| pod.ordinal).collect();
        NextStep { replace, partition, is_foreign, is_done: false, blocks_evictions: risks.any(), notes }
    }

    /// The step that keeps `next` running, because of `wait`.
    fn hold(&self, next: Outdated<'_>, wait: &Wait, risks: &EvictionRisks) -> NextStep {
        let is_foreign = self.is_foreign_restart();
        // A foreign restart keeps partition 0 where that is safe, because `kubectl rollout status` reports success as
        // soon as an update reaches the partition.
        let is_left_to_kubernetes = is_foreign && self.is_readiness_enough(next, risks);
        let partition = if is_left_to_kubernetes { 0 } else { self.partition_protecting(next.ordinal + 1) };

        // Every restart waits for the pod that it has just replaced, and the user needn't be told.
        let is_ordinary = matches!(wait, Wait::Pod(_)) && self.members.iter().any(Member::will_settle);
        let notes = if is_ordinary { Notes::poll_again() } else { Notes::waiting(next.member, wait) };
        NextStep { replace: Vec::new(), partition, is_foreign, is_done: false, blocks_evictions: risks.any(), notes }
    }

    /// Whether a restart that has outdated pods counts as foreign. The sign of that is partition 0, since the
    /// operator begins its own restarts with a higher partition.
    fn is_foreign_restart(&self) -> bool {
        self.is_foreign || self.partition == 0
    }

    /// Whether `next` is safe without a partition: Kubernetes is waiting for a new pod, and that pod's readiness will show
    /// that nothing is at risk.
    fn is_readiness_enough(&self, next: Outdated<'_>, risks: &EvictionRisks) -> bool {
        // Kubernetes updates from the highest ordinal down, so the new pods are those above `next`.
        let kubernetes_waits = self.mesh().iter().skip(next.ordinal + 1).any(|member| member.is_starting);
        let are_values_safe = match risks.values {
            None => true,
            // A daemon has values that no other is known to have.
            // Kubernetes spares the last old pod, if that is ready, until the new ones are ready and so have its values.
            Some(Risk::NoOtherCopy { .. }) => next.ordinal == 0 && next.member.is_ready,
            // Readiness says nothing about the other risks, such as a new daemon's lack of room for the values.
            Some(_) => false,
        };
        kubernetes_waits && !risks.objects && !risks.unready_keepers && are_values_safe
    }

    /// The partition that protects the pods below the ordinal `end`, as far as that is possible.
    ///
    /// The partition doesn't rise past a pod that is being replaced, because that pod would come back with the old
    /// template.
    fn partition_protecting(&self, end: usize) -> usize {
        let is_being_replaced = |ordinal: &usize| self.members.get(*ordinal).is_some_and(|member| member.pod.is_none());
        (self.partition..end).find(is_being_replaced).unwrap_or(end)
    }

    /// Whether `pod` is down, and can be replaced ahead of the outdated pods above it.
    ///
    /// For that, the partition has to drop to the ordinal of `pod`, and then no longer protects those pods. Kubernetes
    /// spares them only if they are ready, and without its feature MaxUnavailableStatefulSet it stops the highest one
    /// in any case. So each of them that runs has to be both ready and safe to stop.
    fn may_go_first(&self, pod: Outdated<'_>, outdated: &[Outdated<'_>]) -> bool {
        if pod.member.is_running {
            return false;
        }
        let mut exposed = outdated.iter().filter(|other| other.ordinal > pod.ordinal && other.member.is_running);
        if pod.member.is_in_transition() {
            // The pod may still start by itself, so no running pod loses its protection for it.
            return exposed.count() == 0;
        }
        exposed.all(|other| other.member.is_ready && self.may_be_stopped_by_kubernetes(*other))
    }

    /// Whether stopping this running pod loses no data, or the user accepts the loss.
    fn may_be_stopped_by_kubernetes(&self, pod: Outdated<'_>) -> bool {
        if self.stop_regardless {
            return true;
        }
        // A silent daemon may have only copies without saying so.
        let are_objects_safe = !pod.member.is_silent && !pod.member.has_only_copies();
        are_objects_safe && self.value_gate().check_replacement(pod.ordinal).is_none()
    }

    /// Checks that no other pod has to become ready or to terminate before `next` is replaced.
    fn check_other_pods(&self, next: Outdated<'_>) -> Option<Wait> {
        for (ordinal, other) in self.members.iter().enumerate() {
            if ordinal != next.ordinal && self.must_wait_for(ordinal, other, next) {
                return Some(Wait::Pod(other.name.clone()));
            }
        }
        None
    }

    /// Whether `other`, the member at `ordinal`, delays the replacement of `next`.
    fn must_wait_for(&self, ordinal: usize, other: &Member, next: Outdated<'_>) -> bool {
        let is_removed_by_scale_down = ordinal >= self.replicas();
        if is_removed_by_scale_down {
            // Let the scale-down finish first, so that two daemons don't stop at once.
            return other.is_running || other.will_settle();
        }
        if self.stop_regardless {
            // Pods are still replaced one at a time, but a pod that is stuck or stays unready no longer blocks.
            return other.will_settle();
        }
        // Pods are replaced one at a time.
        if other.is_in_transition() {
            return true;
        }
        let is_updated = self.updated.get(ordinal) == Some(&true);
        // If both daemons run and neither is ready, the updated one may be waiting for `next` to be replaced.
        let may_depend_on_next = other.is_running && !next.member.is_ready;
        // An updated pod that stays unready halts the restart, so that a broken template doesn't reach all pods.
        is_updated && !other.is_ready && !may_depend_on_next
    }

    /// Why the daemon of `next` can't be stopped safely yet. None if it can, or if the user accepts the loss.
    fn check_gate(&self, next: Outdated<'_>) -> Option<Wait> {
        if self.stop_regardless {
            return None;
        }
        let wait = Gate::new(self.mesh(), self.fanout, self.first_newcomer).check(&(next.ordinal..next.ordinal + 1));
        wait.or_else(|| self.value_gate().check_replacement(next.ordinal).map(Wait::Values))
    }

    /// Finds the risks for which the disruption budget and the partition must keep Kubernetes from stopping a pod.
    fn eviction_risks(&self) -> EvictionRisks {
        // The user accepts a loss, or has scaled the mesh to zero.
        if self.stop_regardless || self.replicas() == 0 {
            return EvictionRisks::default();
        }
        let has_only_copies = self.members.iter().any(Member::has_only_copies);
        // A silent daemon is no reason to block evictions, but it may be the one for which they were blocked.
        let has_silent_daemon = self.members.iter().any(|member| member.is_alive() && member.is_silent);
        let stays_blocked = self.blocked_evictions && has_silent_daemon;
        let unready_keepers = self.mesh().iter().filter(|member| !member.is_ready && member.keeps_objects());
        EvictionRisks {
            objects: has_only_copies || stays_blocked,
            unready_keepers: unready_keepers.count() > 1,
            values: self.value_gate().check_evictions(),
        }
    }

    /// The warning about blocked evictions. None if they only stay blocked because of a silent daemon.
    fn explain_blocked_evictions(&self, risks: &EvictionRisks) -> Option<Warning> {
        let kind = WarningKind::Evictions;
        if let Some(Member { name, .. }) = self.members.iter().find(|member| member.has_only_copies()) {
            let problem =
                format!("no drain can evict a daemon until another one has copied the objects that only {name} has");
            return Some(Warning::without_remedy(kind, problem));
        }
        if let Some(risk) = &risks.values {
            let problem = format!("no drain can evict a daemon, because {}", risk.cause());
            return Some(Warning::new(kind, problem, risk.remedy()));
        }
        let problem = "no drain can evict a daemon, because unready daemons may have both copies of an object";
        risks.unready_keepers.then(|| Warning::new(kind, problem, "see why they are unready"))
    }

    /// Asks for another check soon while evictions are blocked. A single daemon needs none, since nobody can copy its data.
    fn polling_notes(&self, risks: &EvictionRisks) -> Notes {
        let is_single = self.members.len() == 1;
        if risks.any() && !is_single { Notes::poll_again() } else { Notes::default() }
    }

    /// Warns if several crashed daemons are replaced together with their disks, which may hold both copies of an object.
    fn disk_warning(&self, down: &[Outdated<'_>]) -> Option<String> {
        let crashed = down.iter().filter(|pod| pod.member.has_crashed).count();
        (self.has_storage && crashed > 1)
            .then(|| format!("objects may be lost: {crashed} daemons that are down are replaced with their disks"))
    }

    /// The outdated pods, in ascending order.
    fn outdated(&self) -> Vec<Outdated<'_>> {
        let mut outdated = Vec::new();
        for (ordinal, member) in self.mesh().iter().enumerate() {
            if self.updated.get(ordinal) == Some(&false) {
                outdated.push(Outdated { ordinal, member });
            }
        }
        outdated
    }

    fn replicas(&self) -> usize {
        self.updated.len()
    }

    /// The members that belong to the mesh.
    fn mesh(&self) -> &[Member] {
        self.members.get(..self.replicas()).unwrap_or(self.members)
    }

    fn value_gate(&self) -> ValueGate<'_> {
        ValueGate { members: self.members, replicas: self.replicas(), settings: self.value_settings }
    }
}

#[cfg(test)]
mod tests;
