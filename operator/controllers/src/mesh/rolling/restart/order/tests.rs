use super::*;
use crate::mesh::rolling::testing::{
    Daemon, FANOUT, crashed, default_value_settings, down, mesh, on_lost_node, ready, starting, terminating, unready,
    values,
};

/// The fields of a [`Restart`] that tests vary, apart from the daemons.
#[derive(Clone, Copy, Default)]
struct Setup {
    partition: usize,
    is_foreign: bool,
    blocked_evictions: bool,
    has_storage: bool,
    stop_regardless: bool,
    /// How many of the last daemons a scale-down has removed.
    removed: usize,
}

impl Setup {
    fn at_partition(partition: usize) -> Self {
        Self { partition, ..Self::default() }
    }

    fn next_step(self, daemons: &[Daemon]) -> NextStep {
        let replicas = daemons.len() - self.removed;
        let restart = Restart {
            members: &mesh(daemons),
            updated: daemons[..replicas].iter().map(|daemon| daemon.is_updated).collect(),
            partition: self.partition,
            is_foreign: self.is_foreign,
            blocked_evictions: self.blocked_evictions,
            has_storage: self.has_storage,
            fanout: FANOUT,
            first_newcomer: None,
            value_settings: &default_value_settings(),
            stop_regardless: self.stop_regardless,
        };
        restart.next_step()
    }
}

const NOBODY: [usize; 0] = [];

/// The ordinals of the pods that the operator replaces next, in a restart of its own.
fn replaced(daemons: &[Daemon]) -> Vec<usize> {
    Setup::at_partition(3).next_step(daemons).replace
}

/// The next partition of a foreign restart that has the partition `before`.
fn foreign_partition(before: usize, daemons: &[Daemon]) -> usize {
    Setup { is_foreign: true, ..Setup::at_partition(before) }.next_step(daemons).partition
}

#[test]
fn running_daemons_are_replaced_one_at_a_time_from_the_highest_down() {
    assert_eq!(replaced(&[ready(); 3]), [2]);
    assert_eq!(replaced(&[ready(), ready(), starting().updated()]), NOBODY);
    assert_eq!(replaced(&[ready(), ready(), ready().updated()]), [1]);
}

#[test]
fn overloaded_daemons_are_replaced_one_at_a_time_too() {
    assert_eq!(replaced(&[unready(); 3]), [2]);
    assert_eq!(replaced(&[unready(), unready(), starting().updated()]), NOBODY);
}

#[test]
fn a_restart_waits_for_other_pods_that_come_or_go() {
    assert_eq!(replaced(&[starting(), ready(), ready()]), NOBODY);
    let scaled_down = Setup { removed: 1, ..Setup::at_partition(2) };
    assert_eq!(scaled_down.next_step(&[ready(); 3]).replace, NOBODY);
}

#[test]
fn a_restart_stops_if_the_new_template_does_not_work() {
    assert_eq!(replaced(&[ready(), ready(), down().updated()]), NOBODY);
    assert_eq!(replaced(&[down().updated(), ready(), ready()]), NOBODY);
    assert_eq!(replaced(&[unready(), unready(), down().updated()]), NOBODY);
    assert_eq!(replaced(&[ready(), ready(), unready().updated()]), NOBODY);
}

#[test]
fn a_restart_waits_for_sessions_and_objects() {
    let connected = ready().sessions(2);
    // The new daemons reach each other only through the last old one.
    let new = ready().sessions(1).updated();
    assert_eq!(replaced(&[connected, new, new]), NOBODY);
    assert_eq!(replaced(&[connected, connected.only_copies(1), connected.updated()]), NOBODY);
}

#[test]
fn a_restart_waits_until_the_values_are_safe() {
    let holder = ready().sessions(1).values(values::all());
    assert_eq!(replaced(&[holder, holder.updated()]), [0]);
    assert_eq!(replaced(&[holder, holder.values(values::not_current()).updated()]), NOBODY);
    assert_eq!(replaced(&[ready().sessions(2).values(values::above_the_limits()); 3]), NOBODY);
}

#[test]
fn pods_that_are_down_go_first() {
    assert_eq!(replaced(&[down(); 3]), [0, 1, 2]);
    assert_eq!(replaced(&[down(), ready()]), [0]);
    assert_eq!(replaced(&[ready().updated(), ready()]), [1]);
    assert_eq!(replaced(&[]), NOBODY);
}

#[test]
fn a_new_daemon_that_waits_for_broken_ones_does_not_block_their_repair() {
    assert_eq!(replaced(&[down(), down(), unready().updated()]), [0, 1]);
    assert_eq!(replaced(&[unready(), unready(), unready().updated()]), [1]);
}

#[test]
fn a_pod_that_is_down_does_not_go_first_if_that_endangers_a_higher_one() {
    let holder = ready().sessions(1).values(values::all());
    assert_eq!(replaced(&[down(), holder, holder]), [0]);
    assert_eq!(replaced(&[down(), holder.sessions(0)]), NOBODY);
    assert_eq!(replaced(&[down(), ready().sessions(1), ready().sessions(1).only_copies(1)]), NOBODY);
    // Kubernetes would replace both unready pods at once.
    assert_eq!(replaced(&[down(), unready(), unready()]), [2]);
}

#[test]
fn only_a_foreign_restart_is_left_to_kubernetes_while_that_waits_for_a_new_pod() {
    let daemons = [ready().sessions(1), ready().sessions(1), terminating().updated()];
    assert_eq!(foreign_partition(0, &daemons), 0);
    assert_eq!(Setup::at_partition(2).next_step(&daemons).partition, 2);
}

#[test]
fn a_foreign_restart_is_held_while_an_object_has_one_keeper() {
    let old = ready().sessions(1);
    assert_eq!(foreign_partition(0, &[old, old.only_copies(1), terminating().updated()]), 2);

    let old = ready().sessions(2);
    assert_eq!(foreign_partition(2, &[old, old.paired_objects(1), starting().sessions(2).updated()]), 0);

    // The last pod is being replaced, so there is nothing left to hold.
    let new = ready().sessions(1).updated();
    assert_eq!(foreign_partition(0, &[terminating().updated(), new.only_copies(1), new]), 0);
}

#[test]
fn a_foreign_restart_is_held_while_a_new_daemon_lacks_sessions_for_long() {
    let old = ready().sessions(2);
    let new = ready().sessions(1).updated();
    // The unready daemon will soon stop waiting for its sessions, and become ready without them.
    assert_eq!(foreign_partition(0, &[old, new, unready().sessions(1).updated()]), 1);
    assert_eq!(foreign_partition(0, &[old, new, new]), 1);
    assert_eq!(foreign_partition(1, &[old, new.sessions(2), new.sessions(2)]), 0);
}

#[test]
fn a_foreign_restart_is_held_for_values_that_readiness_does_not_protect() {
    // The new pod becomes ready only when it has the values.
    assert_eq!(foreign_partition(0, &[ready().sessions(0).values(values::all()), terminating().updated()]), 0);

    // The new pod becomes ready although it has no room for all values.
    let too_full = ready().sessions(1).values(values::above_the_limits());
    assert_eq!(foreign_partition(0, &[too_full, too_full, terminating().updated()]), 2);

    // Kubernetes would replace both unready daemons at once, so the partition lets them go one at a time.
    let overloaded = unready().sessions(1).values(values::all());
    assert_eq!(foreign_partition(0, &[overloaded, overloaded, terminating().updated()]), 2);
    let overloaded = overloaded.sessions(2);
    assert_eq!(foreign_partition(2, &[overloaded, overloaded, overloaded.updated()]), 1);
}

#[test]
fn the_next_foreign_restart_cannot_begin_while_something_is_at_risk() {
    let new = ready().sessions(2).updated();
    assert_eq!(foreign_partition(0, &[new, new.only_copies(1), new]), 3);
    assert_eq!(foreign_partition(3, &[new, new.paired_objects(1), new]), 0);
    assert_eq!(foreign_partition(0, &[unready().sessions(2).values(values::all()).updated(); 3]), 3);
}

#[test]
fn kubernetes_never_stops_both_keepers_of_an_object_because_they_are_unready() {
    let overloaded = unready().sessions(2).paired_objects(1);
    let healthy = ready().sessions(2).paired_objects(1);

    let at_rest = Setup::default().next_step(&[overloaded.updated(), overloaded.updated(), healthy.updated()]);
    assert_eq!((at_rest.partition, at_rest.blocks_evictions), (3, true));
    assert!(at_rest.notes.eviction_warning.unwrap().to_string().contains("both copies"));
    assert_eq!(foreign_partition(3, &[overloaded.updated(), healthy.updated(), healthy.updated()]), 0);
    assert_eq!(foreign_partition(3, &[unready().sessions(2).updated(); 3]), 0);

    // They are still replaced, one at a time.
    assert_eq!(replaced(&[overloaded; 3]), [2]);
    assert_eq!(foreign_partition(0, &[overloaded; 3]), 2);
    assert_eq!(foreign_partition(0, &[overloaded.sessions(1), overloaded.sessions(1), terminating().updated()]), 2);
}

#[test]
fn evictions_are_blocked_until_no_daemon_can_have_an_only_copy() {
    let blocked = Setup { blocked_evictions: true, ..Setup::default() };
    let of_three = ready().sessions(2).updated();
    let of_two = ready().sessions(1).updated();

    let settled = blocked.next_step(&[of_three, of_three.only_copies(1), of_three]);
    assert!(settled.notes.eviction_warning.unwrap().to_string().contains("only m-1 has"));

    let in_transition = blocked.next_step(&[of_two, of_two.only_copies(1), terminating().updated()]);
    assert!(in_transition.blocks_evictions);
    assert_eq!(in_transition.notes.eviction_warning, None);

    let with_silent_daemon = [of_three, ready().silent().updated(), of_three];
    assert!(blocked.next_step(&with_silent_daemon).blocks_evictions);
    assert!(!Setup::default().next_step(&with_silent_daemon).blocks_evictions);

    assert!(!blocked.next_step(&[of_two, on_lost_node().updated(), of_two]).blocks_evictions);
}

#[test]
fn a_single_daemon_is_protected_while_it_keeps_objects() {
    let single = ready().sessions(0);

    let empty = Setup::default().next_step(&[single.updated()]);
    assert_eq!(empty.partition, 0);
    assert!(!empty.blocks_evictions);

    let keeper = Setup::default().next_step(&[single.only_copies(1).updated()]);
    assert_eq!(keeper.partition, 1);
    assert!(keeper.blocks_evictions);
    assert_eq!(keeper.notes.object_loss, None);

    assert_eq!(Setup::at_partition(1).next_step(&[single.only_copies(1)]).replace, NOBODY);
}

#[test]
fn the_objects_of_a_single_daemon_that_terminates_are_reported_as_lost() {
    let single = terminating().sessions(0).updated();
    assert!(Setup::default().next_step(&[single.only_copies(1)]).notes.object_loss.is_some());
    assert_eq!(Setup::default().next_step(&[single]).notes.object_loss, None);
}

#[test]
fn a_single_daemon_is_protected_while_it_has_values_without_a_source() {
    let holder = ready().sessions(0).values(values::all());

    let updated = Setup::default().next_step(&[holder.updated()]);
    assert_eq!(updated.partition, 1);
    assert!(updated.blocks_evictions);
    assert!(updated.notes.eviction_warning.unwrap().to_string().contains("spec.replicas"));

    let outdated = Setup::at_partition(1).next_step(&[holder]);
    assert_eq!(outdated.replace, NOBODY);
    assert!(outdated.notes.waits_for_copies);

    let forced = Setup { stop_regardless: true, ..Setup::at_partition(1) }.next_step(&[holder]);
    assert_eq!(forced.replace, [0]);
    assert!(!forced.blocks_evictions);
    assert!(forced.notes.value_loss.unwrap().contains("m-0"));

    let with_source = Setup::at_partition(1).next_step(&[holder.values(values::with_source())]);
    assert_eq!(with_source.replace, [0]);
    assert!(!with_source.blocks_evictions);
    assert_eq!(with_source.notes.value_loss, None);
}

#[test]
fn disks_that_are_replaced_together_may_have_had_both_copies() {
    let without_disks = Setup::at_partition(3);
    let with_disks = Setup { has_storage: true, ..without_disks };
    assert!(with_disks.next_step(&[crashed(), crashed(), ready()]).notes.object_loss.is_some());
    assert_eq!(with_disks.next_step(&[crashed(), down(), ready()]).notes.object_loss, None);
    assert_eq!(without_disks.next_step(&[crashed(), crashed(), ready()]).notes.object_loss, None);
}

#[test]
fn stop_regardless_goes_on_and_says_what_may_be_lost() {
    let daemons = [ready().sessions(1), ready().sessions(1).only_copies(2), down().updated()];

    let held = Setup::at_partition(2).next_step(&daemons);
    assert_eq!(held.replace, NOBODY);
    assert!(held.blocks_evictions);
    assert!(held.notes.waiting.unwrap().contains("m-2"));

    let forced = Setup { stop_regardless: true, ..Setup::at_partition(2) }.next_step(&daemons);
    assert_eq!(forced.replace, [1]);
    assert!(!forced.blocks_evictions);
    assert!(forced.notes.object_loss.unwrap().contains("m-1"));
}
