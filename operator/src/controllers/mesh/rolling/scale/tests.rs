use super::*;
use crate::controllers::mesh::rolling::testing::{
    Daemon, FANOUT, default_value_settings, down, mesh, on_lost_node, ready, terminating, values,
};

/// The next step of a scale-down to two replicas.
fn step_to_two(current: usize, daemons: &[Daemon]) -> ScaleStep {
    let members = &mesh(daemons);
    let value_settings = &default_value_settings();
    let step =
        ScaleDown { members, current, target: 2, fanout: FANOUT, first_newcomer: None, value_settings }.next_step();
    assert_eq!(step.notes.next.is_some(), step.replicas > 2, "the operator polls until it has reached the target");
    step
}

#[track_caller]
fn assert_shrinks_to(replicas: usize, daemons: &[Daemon]) {
    let step = step_to_two(daemons.len(), daemons);
    assert_eq!(step.replicas, replicas);
    assert_eq!(step.notes.waiting, None);
}

#[track_caller]
fn assert_waits(daemons: &[Daemon]) {
    let step = step_to_two(daemons.len(), daemons);
    assert_eq!(step.replicas, daemons.len());
    assert!(step.notes.waiting.is_some());
}

#[test]
fn each_step_stops_at_most_one_keeper() {
    let empty = ready().sessions(4);
    let keeper = empty.paired_objects(1);
    assert_shrinks_to(2, &[empty; 5]);
    assert_shrinks_to(4, &[keeper; 5]);
    assert_shrinks_to(3, &[keeper, empty, keeper, keeper, empty]);
}

#[test]
fn a_step_waits_without_a_message_for_the_pod_that_the_previous_step_stopped() {
    let empty = ready().sessions(3);
    let keeper = empty.paired_objects(1);
    let step = step_to_two(4, &[empty, empty, keeper, keeper, terminating()]);
    assert_eq!(step.replicas, 4);
    assert_eq!(step.notes.waiting, None);
}

#[test]
fn a_step_waits_for_objects_and_sessions() {
    let connected = ready().sessions(3);
    assert_waits(&[connected, connected, connected.paired_objects(1), connected.only_copies(1)]);
    // The two daemons that remain have no session with each other.
    assert_waits(&[ready().sessions(1), ready().sessions(1), ready().sessions(2)]);
}

#[test]
fn a_step_waits_if_only_one_daemon_would_run() {
    assert_waits(&[ready().sessions(1), down(), ready().sessions(1)]);
}

#[test]
fn daemons_that_are_not_alive_are_removed_at_once() {
    assert_shrinks_to(2, &[down(); 4]);
    assert_shrinks_to(2, &[ready().sessions(1), ready().sessions(1), on_lost_node(), down()]);
}

#[test]
fn a_step_waits_until_a_remaining_daemon_has_all_values() {
    let holder = ready().sessions(3).values(values::all());
    assert_shrinks_to(2, &[holder, holder.values(values::loading()), holder, holder]);

    let holder = holder.sessions(2);
    assert_waits(&[holder.values(values::some_dropped()), holder.values(values::loading()), holder]);
}

#[test]
fn scaling_to_zero_waits_for_values_without_a_source() {
    struct Case {
        daemons: [Daemon; 2],
        waits: bool,
        loses_values_if_forced: bool,
    }
    let holder = ready().sessions(1).values(values::all());
    let with_source = ready().sessions(1).values(values::with_source());
    for Case { daemons, waits, loses_values_if_forced } in [
        Case { daemons: [holder; 2], waits: true, loses_values_if_forced: true },
        Case { daemons: [with_source, ready().silent()], waits: true, loses_values_if_forced: false },
        Case { daemons: [with_source.paired_objects(1); 2], waits: false, loses_values_if_forced: false },
        Case { daemons: [down(), on_lost_node()], waits: false, loses_values_if_forced: false },
    ] {
        let members = &mesh(&daemons);
        let value_settings = &default_value_settings();
        let scale_down =
            ScaleDown { members, current: 2, target: 0, fanout: FANOUT, first_newcomer: None, value_settings };
        let step = scale_down.next_step();
        assert_eq!(step.replicas, if waits { 2 } else { 0 }, "{daemons:?}");
        assert_eq!(step.notes.waiting.is_some(), waits, "{daemons:?}");
        assert_eq!(scale_down.stop_at_once().notes.value_loss.is_some(), loses_values_if_forced, "{daemons:?}");
    }
}
