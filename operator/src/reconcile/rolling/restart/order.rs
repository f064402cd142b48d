//! Whose turn it is in a rolling restart, and which partition keeps Kubernetes from stopping anybody else. Performs no I/O.

use crate::reconcile::rolling::gate::{self, Gate, Notes, Wait};
use crate::reconcile::rolling::keepers::{Capacity, Keepers, Risk};
use crate::reconcile::rolling::survey::Member;

/// A StatefulSet whose template Kubernetes has seen.
pub(super) struct Restart<'a> {
    /// Its members, and after them those that it is scaled away from.
    pub members: &'a [Member],
    /// For each member that stays, whether it has the latest template, or is being replaced by a pod that has.
    pub updated: Vec<bool>,
    pub partition: usize,
    /// Somebody else is known to have begun this restart.
    pub is_foreign: bool,
    /// The disruption budget allows no eviction so far.
    pub held_evictions: bool,
    /// The pods have disks, whose objects outlast a daemon that is down.
    pub has_storage: bool,
    pub fanout: u32,
    pub capacity: &'a Capacity,
    /// `spec.stopRegardless`
    pub regardless: bool,
}

/// The next step.
#[derive(Debug, Default)]
pub(super) struct Turn {
    /// The ordinals of the pods to replace now.
    pub due: Vec<usize>,
    pub partition: usize,
    pub is_foreign: bool,
    /// No pod is outdated.
    pub is_done: bool,
    /// An eviction could lose objects or values.
    pub holds_evictions: bool,
    pub notes: Notes,
}

impl Restart<'_> {
    pub(super) fn turn(&self) -> Turn {
        let count = self.updated.len();
        let only_keeper = self.members.iter().find(|member| member.report.is_some_and(|it| it.only_copies > 0));
        let is_unknown = self.held_evictions && self.members.iter().any(|it| it.is_alive() && it.report.is_none());
        let is_guarded = !self.regardless && count > 0;
        let holds_objects = is_guarded && (only_keeper.is_some() || is_unknown);
        let risk = self.keepers().check_evictions().filter(|_| is_guarded);
        let holds_evictions = holds_objects || risk.is_some();
        let is_calm = self.outdated().next().is_none() && !self.members.iter().any(|member| member.is_changing);
        let held_for_objects = only_keeper.map(|Member { name, .. }| {
            format!("no drain can evict a daemon until another one has copied the objects that only {name} has")
        });
        let held_for_values = risk.as_ref().map(|risk| format!("no drain can evict a daemon, because {risk}"));
        let held = held_for_objects.or(held_for_values).filter(|_| holds_evictions && is_calm);
        // A single daemon has nobody to hand its objects to, and nobody else could report their loss.
        let is_single = self.members.len() == 1;
        let loss = gate::loss(self.members).filter(|_| is_single && self.members.iter().all(|it| it.pod.is_none()));
        let next = (holds_evictions && !is_single).then_some(gate::INTERVAL);
        let notes = Notes { held, loss, next, ..Notes::default() };
        let turn = Turn { holds_evictions, notes, ..Turn::default() };
        let Some((next, member)) = self.outdated().next_back() else {
            // A foreign restart goes on until its last pod is ready. The next one must not begin at an only copy.
            let is_foreign = self.is_foreign && self.members.iter().any(|member| member.is_changing);
            let partition = if holds_evictions && !is_foreign { self.raised(count) } else { 0 };
            return Turn { partition, is_foreign, is_done: true, ..turn };
        };
        let turn = Turn { is_foreign: self.is_foreign || self.partition == 0, ..turn };
        let lowered = |due: &[usize]| match due.iter().min() {
            // Kubernetes would go on with the other pods, or replace all unready ones at once.
            Some(first) if turn.is_foreign && risk.is_some() => self.raised(*first),
            Some(first) if !turn.is_foreign => self.partition.min(*first),
            _ => 0,
        };
        let down = self.down();
        if !down.is_empty() {
            let crashed = down.iter().filter(|it| self.members.get(**it).is_some_and(|it| it.has_crashed)).count();
            let loss = (self.has_storage && crashed > 1)
                .then(|| format!("objects may be lost: {crashed} daemons that are down are replaced with their disks"));
            return Turn { partition: lowered(&down), due: down, notes: Notes { loss, ..turn.notes.clone() }, ..turn };
        }
        let Some(wait) = self.wait(next, member) else {
            let value_loss = self.keepers().check_replacement(next).as_ref().map(gate::value_loss);
            let notes = Notes { loss: gate::loss(std::slice::from_ref(member)), value_loss, ..turn.notes.clone() };
            return Turn { partition: lowered(&[next]), due: vec![next], notes, ..turn };
        };
        let is_starting = self.members.iter().take(count).skip(next + 1).any(|member| member.is_starting);
        // Kubernetes spares the last old pod until the new ones are ready, which includes that they have its values.
        let is_covered = matches!(risk, Some(Risk::NoKeeper(_))) && next == 0 && member.is_ready;
        let is_left_to_kubernetes = turn.is_foreign && is_starting && !holds_objects && (risk.is_none() || is_covered);
        let is_ordinary =
            matches!(wait, Wait::Pod(_)) && self.members.iter().any(|it| it.is_changing && !it.is_overdue);
        let notes = Notes::waiting(member, &wait);
        Turn {
            partition: if is_left_to_kubernetes { 0 } else { self.raised(next + 1) },
            notes: Notes { waiting: notes.waiting.filter(|_| !is_ordinary), ..notes },
            ..turn
        }
    }

    fn keepers(&self) -> Keepers<'_> {
        Keepers { members: self.members, replicas: self.updated.len(), capacity: self.capacity }
    }

    fn outdated(&self) -> impl DoubleEndedIterator<Item = (usize, &Member)> {
        let members = self.members.iter().zip(&self.updated).enumerate();
        members.filter(|(_, (_, is_updated))| !**is_updated).map(|(ordinal, (member, _))| (ordinal, member))
    }

    /// The partition that spares the pods below `end`. It stays below a pod that is being replaced, which would otherwise
    /// come back as it was.
    fn raised(&self, end: usize) -> usize {
        let is_replaced = |ordinal: &usize| self.members.get(*ordinal).is_some_and(|member| member.pod.is_none());
        (self.partition..end).find(is_replaced).unwrap_or(end)
    }

    /// The outdated pods that are down. They can hand nothing over, and go first.
    fn down(&self) -> Vec<usize> {
        // The partition then includes the pods above it. Kubernetes spares those only if they are ready, and without
        // its feature MaxUnavailableStatefulSet it stops the highest one in any case.
        let may_stop = |ordinal: usize, member: &Member| {
            let has_no_only_copy = member.report.is_some_and(|it| it.only_copies == 0);
            self.regardless || has_no_only_copy && self.keepers().check_replacement(ordinal).is_none()
        };
        let may_go_first = |(ordinal, member): &(usize, &Member)| {
            let mut above = self.outdated().filter(|(other, above)| other > ordinal && above.is_running);
            !member.is_running
                && above.all(|(other, above)| above.is_ready && !member.is_changing && may_stop(other, above))
        };
        self.outdated().filter(may_go_first).map(|(ordinal, _)| ordinal).collect()
    }

    /// Why the highest outdated pod is not replaced yet.
    fn wait(&self, next: usize, member: &Member) -> Option<Wait> {
        let holds_up = |(ordinal, other): &(usize, &Member)| match self.updated.get(*ordinal) {
            _ if *ordinal == next => false,
            None => other.is_running || other.is_changing && !other.is_overdue,
            Some(_) if self.regardless => other.is_changing && !other.is_overdue,
            // Updated daemons that are not ready may be waiting for this one, if that is not ready either.
            Some(is_updated) => {
                other.is_changing || *is_updated && !other.is_ready && (member.is_ready || !other.is_running)
            }
        };
        let pod = self.members.iter().enumerate().find(holds_up).map(|(_, other)| Wait::Pod(other.name.clone()));
        if pod.is_some() || self.regardless {
            return pod;
        }
        let mesh = self.members.get(..self.updated.len())?;
        let wait = Gate::new(mesh, self.fanout).check(&(next..next + 1));
        wait.or_else(|| self.keepers().check_replacement(next).map(Wait::Values))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reconcile::rolling::keepers::tests::capacity;
    use crate::reconcile::rolling::survey::tests::mesh;

    /// Members whose letter is a capital are updated.
    fn turn(words: &str, partition: usize, change: impl FnOnce(&mut Restart<'_>)) -> Turn {
        let updated = words.split_whitespace().map(|word| word.starts_with(char::is_uppercase)).collect();
        let members = &mesh(words);
        let mut restart = Restart {
            members,
            updated,
            partition,
            is_foreign: false,
            held_evictions: false,
            has_storage: false,
            fanout: 6,
            capacity: &capacity(),
            regardless: false,
        };
        change(&mut restart);
        restart.turn()
    }

    #[test]
    fn running_daemons_are_replaced_one_at_a_time() {
        for (pods, expected, case) in [
            ("r r r", Some(2), "the highest begins"),
            ("r r S", None, "it starts"),
            ("r r R", Some(1), "it is ready"),
            ("u u u", Some(2), "all are overloaded"),
            ("u u S", None, "the others became unready meanwhile"),
            ("s r r", None, "another pod has just restarted"),
            ("r r D", None, "the new template doesn't start"),
            ("D r r", None, "the same, in a pod that was down before"),
            ("u u D", None, "the same, under load"),
            ("r r U", None, "the new template doesn't become ready"),
            ("r2 R1 R1", None, "the new daemons reach each other only through the last old one"),
            ("r2 r211 R2", None, "the next one has an only copy"),
            ("r1:values R1:values", Some(0), "the new daemon has the values"),
            ("r1:values R1:stale", None, "it is not current"),
            ("r2:excess r2:excess r2:excess", None, "the limits were lowered"),
        ] {
            assert_eq!(turn(pods, 3, |_| ()).due, expected.as_slice(), "{case}");
        }
        assert_eq!(turn("r r r", 2, |restart| restart.updated.truncate(2)).due, [0; 0], "one is scaled away");
    }

    #[test]
    fn broken_pods_go_first_and_do_not_block_what_would_mend_them() {
        for (pods, expected) in [
            ("d d d", &[0, 1, 2][..]),
            ("d d U", &[0, 1]),
            ("u u U", &[1]),
            ("d r", &[0]),
            ("d r1 r111", &[]),
            ("d r0:values", &[]),
            ("d r1:values r1:values", &[0]),
            ("R r", &[1]),
            ("d u u", &[2]),
            ("", &[]),
        ] {
            assert_eq!(turn(pods, 3, |_| ()).due, expected, "{pods}");
        }
    }

    #[test]
    fn a_foreign_restart_is_held_only_for_what_readiness_does_not_cover() {
        for (pods, before, after, case) in [
            ("r1 r1 T", 0, 0, "Kubernetes waits for the new pod"),
            ("r1 r111 T", 0, 2, "an object has one keeper"),
            ("r2 r21 S2", 2, 0, "it has two again"),
            ("r2 R1 U1", 0, 1, "a new daemon will soon stop waiting for its sessions"),
            ("r2 R1 R1", 0, 1, "it has"),
            ("r2 R2 R2", 1, 0, "the mesh is whole"),
            ("T R111 R1", 0, 0, "the last pod is being replaced"),
            ("R2 R211 R2", 0, 3, "the next restart must not begin"),
            ("R2 R21 R2", 3, 0, "now it may"),
            ("r0:values T", 0, 0, "the new pod is ready only with the values"),
            ("u1:values u1:values T", 0, 2, "Kubernetes would replace both unready daemons"),
            ("u2:values u2:values U2:values", 2, 1, "so they go one at a time"),
            ("r1:excess r1:excess T", 0, 2, "the new pod will be ready without all values"),
            ("U2:values U2:values U2:values", 0, 3, "the next restart would replace all at once"),
        ] {
            assert_eq!(turn(pods, before, |restart| restart.is_foreign = true).partition, after, "{case}");
        }
        assert_eq!(turn("r1 r1 T", 2, |_| ()).partition, 2, "the operator's own restart is always held");
    }

    #[test]
    fn evictions_are_held_until_no_daemon_can_have_an_only_copy() {
        let held = |pods| turn(pods, 0, |restart| restart.held_evictions = true);
        assert!(held("R2 R211 R2").notes.held.unwrap().contains("only m-1 has"));
        assert!(held("R1 R111 T").holds_evictions && held("R1 R111 T").notes.held.is_none());
        assert!(held("R2 M R2").holds_evictions && !held("R1 L R1").holds_evictions);
        assert!(!turn("R2 M R2", 0, |_| ()).holds_evictions);
    }

    #[test]
    fn a_single_daemon_is_held_while_it_keeps_objects() {
        let empty = turn("R0", 0, |_| ());
        let keeping = turn("R011", 0, |_| ());
        assert!(empty.partition == 0 && !empty.holds_evictions);
        assert!(keeping.partition == 1 && keeping.holds_evictions && keeping.notes.loss.is_none());
        assert!(turn("r011", 1, |_| ()).due.is_empty());
        assert!(turn("T011", 0, |_| ()).notes.loss.is_some() && turn("T0", 0, |_| ()).notes.loss.is_none());
    }

    #[test]
    fn a_single_daemon_is_held_while_it_has_values_without_a_source() {
        let held = turn("R0:values", 0, |_| ());
        assert!(held.partition == 1 && held.holds_evictions && held.notes.held.unwrap().contains("spec.replicas"));
        let waiting = turn("r0:values", 1, |_| ());
        assert!(waiting.due.is_empty() && waiting.notes.waits_for_copies);
        let forced = turn("r0:values", 1, |restart| restart.regardless = true);
        assert!(forced.due == [0] && !forced.holds_evictions && forced.notes.value_loss.unwrap().contains("m-0"));
        let sourced = turn("r0:sourced", 1, |_| ());
        assert!(sourced.due == [0] && !sourced.holds_evictions && sourced.notes.value_loss.is_none());
    }

    #[test]
    fn disks_that_are_replaced_together_may_have_had_both_copies() {
        let loss = |pods, has_storage| turn(pods, 3, |restart| restart.has_storage = has_storage).notes.loss.is_some();
        assert_eq!([loss("c c r", true), loss("c c r", false), loss("c d r", true)], [true, false, false]);
    }

    #[test]
    fn regardless_goes_on_and_says_what_may_be_lost() {
        let pods = "r1 r122 D";
        let regardless = |restart: &mut Restart<'_>| restart.regardless = true;
        let held = turn(pods, 2, |_| ());
        let forced = turn(pods, 2, regardless);
        assert!(held.due.is_empty() && held.holds_evictions && held.notes.waiting.unwrap().contains("m-2"));
        assert!(forced.due == [1] && !forced.holds_evictions && forced.notes.loss.unwrap().contains("m-1"));
    }
}
