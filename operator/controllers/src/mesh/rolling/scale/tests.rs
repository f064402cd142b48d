use super::*;
use crate::mesh::rolling::testing::{
    Daemon, FANOUT, crashed, default_value_settings, down, mesh, on_lost_node, ready, terminating, values,
};

/// The next step of a scale-down to two replicas.
fn step_to_two(current: usize, daemons: &[Daemon]) -> ScaleStep {
    let members = &mesh(daemons);
    let value_settings = &default_value_settings();
    let step = ScaleDown {
        members,
        current,
        target: 2,
        fanout: FANOUT,
        first_newcomer: None,
        static_peers: &[],
        value_settings,
    }
    .next_step();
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
        let scale_down = ScaleDown {
            members,
            current: 2,
            target: 0,
            fanout: FANOUT,
            first_newcomer: None,
            static_peers: &[],
            value_settings,
        };
        let step = scale_down.next_step();
        assert_eq!(step.replicas, if waits { 2 } else { 0 }, "{daemons:?}");
        assert_eq!(step.notes.waiting.is_some(), waits, "{daemons:?}");
        assert_eq!(scale_down.stop_at_once().notes.value_loss.is_some(), loses_values_if_forced, "{daemons:?}");
    }
}

/// A scale-down in which the peers of the removed daemons matter.
struct Shrinking {
    target: usize,
    fanout: u32,
    first_newcomer: Option<u32>,
    static_peers: usize,
}

const TO_THREE: Shrinking = Shrinking { target: 3, fanout: FANOUT, first_newcomer: None, static_peers: 0 };
const WITH_STATIC_PEER: Shrinking = Shrinking { static_peers: 1, ..TO_THREE };

impl Shrinking {
    fn step(&self, daemons: &[Daemon]) -> ScaleStep {
        let peer = |number| StaticPeer { name: format!("far{number}"), address: String::new(), transport: None };
        let static_peers: Vec<_> = (0..self.static_peers).map(peer).collect();
        let scale_down = ScaleDown {
            members: &mesh(daemons),
            current: daemons.len(),
            target: self.target,
            fanout: self.fanout,
            first_newcomer: self.first_newcomer,
            static_peers: &static_peers,
            value_settings: &default_value_settings(),
        };
        scale_down.next_step()
    }

    #[track_caller]
    fn goes_on(&self, daemons: &[Daemon]) {
        let step = self.step(daemons);
        assert_eq!(step.replicas, self.target, "{:?}", step.notes);
    }

    #[track_caller]
    fn waits(&self, daemons: &[Daemon], reason: &str) {
        let step = self.step(daemons);
        assert_eq!(step.replicas, daemons.len());
        let message = step.notes.waiting.unwrap();
        assert!(message.contains(reason), "{message}");
    }
}

/// Ready daemons with this many configured peers, and these numbers of sessions.
fn with_sessions(peers: usize, sessions: [usize; 5]) -> [Daemon; 5] {
    sessions.map(|count| ready().configured_peers(peers).sessions(count))
}

#[test]
fn a_step_waits_for_a_missing_peer_of_a_removed_daemon() {
    let up = ready().sessions(3);
    for missing in [down(), crashed(), on_lost_node()] {
        TO_THREE.waits(&[up, missing, up, up, up], "m-1 does not run");
        TO_THREE.goes_on(&[up, up, up, missing, up]);
    }
    let ring = Shrinking { target: 4, fanout: 2, ..TO_THREE };
    let peers_of_removed = &overlay_protocol::topology::plan(5, 2)[4];
    for missing in 0..4 {
        let mut daemons = [ready().sessions(2); 5];
        daemons[missing as usize] = down();
        assert_eq!(ring.step(&daemons).replicas == 5, peers_of_removed.contains(&missing), "{missing}");
    }
}

#[test]
fn a_growth_with_pending_pods_can_be_undone() {
    let up = ready().sessions(3);
    Shrinking { first_newcomer: Some(2), ..TO_THREE }.goes_on(&[up, up, down(), up, up]);
    let up = ready().configured_peers(5).sessions(2);
    Shrinking { first_newcomer: Some(3), ..WITH_STATIC_PEER }.goes_on(&[up, up, up, down(), down()]);
}

#[test]
fn a_step_waits_until_static_peers_run_and_have_dropped_the_removed_daemons() {
    WITH_STATIC_PEER.waits(&with_sessions(5, [4; 5]), "the static peer far0 is not known to be connected");
    WITH_STATIC_PEER.waits(&with_sessions(5, [5; 5]), "far0 still lists m-4");
    WITH_STATIC_PEER.waits(&with_sessions(5, [5, 5, 5, 5, 4]), "far0 still lists m-3");
    WITH_STATIC_PEER.goes_on(&with_sessions(5, [5, 5, 5, 4, 4]));
    // A removed daemon is cut off.
    WITH_STATIC_PEER.goes_on(&with_sessions(5, [4, 4, 4, 3, 0]));
    // The static peer is off, and the spec no longer has it.
    TO_THREE.goes_on(&with_sessions(5, [4; 5]));

    let one_of_two_is_off = with_sessions(6, [5, 5, 5, 4, 4]);
    Shrinking { static_peers: 2, ..TO_THREE }.waits(&one_of_two_is_off, "one of the static peers is not known");
    // The spec has just lost one, which may be the one that runs.
    WITH_STATIC_PEER.waits(&one_of_two_is_off, "far0 is not known");
}

#[test]
fn a_static_peer_that_has_dropped_the_removed_daemons_hides_no_broken_link() {
    WITH_STATIC_PEER.waits(&with_sessions(5, [4, 4, 5, 4, 4]), "m-0 has sessions with only 4 of its 5");
}

#[test]
fn a_restart_of_the_removed_daemon_does_not_end_the_wait() {
    let up = ready().configured_peers(4).sessions(3);
    assert_eq!(WITH_STATIC_PEER.step(&[up, up, up, terminating()]).replicas, 4);

    // Only some daemons have lost their session with it so far.
    let mut daemons = with_sessions(5, [5, 5, 5, 4, 4]);
    daemons[4] = terminating();
    WITH_STATIC_PEER.waits(&daemons, "m-4 is stopping");
    daemons[4] = ready().configured_peers(6).sessions(5);
    WITH_STATIC_PEER.waits(&daemons, "m-4 is not known to have loaded");
}
