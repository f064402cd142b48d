//! Each test asks whether `m-0`, the first of three daemons, may be stopped.

use super::*;
use crate::mesh::rolling::testing::{Daemon, FANOUT, down, mesh, on_lost_node, ready, unready};

fn wait(daemons: [Daemon; 3]) -> Option<Wait> {
    Gate::new(&mesh(&daemons), FANOUT, None).check(&(0..1))
}

/// A ready daemon that has a session with both of its peers.
fn connected() -> Daemon {
    ready().sessions(2)
}

#[test]
fn a_daemon_is_stopped_if_the_mesh_is_connected_without_it() {
    assert_eq!(wait([connected(); 3]), None);
    // The only missing session is between m-0 and m-1.
    assert_eq!(wait([ready().sessions(1), ready().sessions(1), connected()]), None);
    // Nobody needs a session with a daemon that is down.
    assert_eq!(wait([ready().sessions(1), ready().sessions(1), down()]), None);
    assert_eq!(wait([on_lost_node(), ready().sessions(1), ready().sessions(1)]), None);
}

#[test]
fn a_daemon_is_not_stopped_while_its_peers_lack_sessions() {
    // The other two reach each other only through m-0.
    assert_eq!(
        wait([connected(), ready().sessions(1), ready().sessions(1)]),
        Some(Wait::Sessions { name: "m-1".into(), sessions: 1, peers: 2 })
    );
    assert_eq!(
        wait([ready().sessions(1), ready().sessions(0), ready().sessions(1)]),
        Some(Wait::Sessions { name: "m-1".into(), sessions: 0, peers: 1 })
    );
}

#[test]
fn a_daemon_without_sessions_is_stopped_because_that_may_repair_the_mesh() {
    assert_eq!(wait([unready().sessions(0); 3]), None);
}

#[test]
fn a_daemon_is_not_stopped_while_it_or_a_peer_is_silent() {
    assert_eq!(wait([connected(), ready().silent(), connected()]), Some(Wait::Answer("m-1".into())));
    assert_eq!(wait([ready().silent(), connected(), connected()]), Some(Wait::Answer("m-0".into())));
    assert_eq!(wait([unready().silent(), connected(), connected()]), Some(Wait::Answer("m-0".into())));
}

#[test]
fn a_daemon_is_not_stopped_while_it_has_the_only_copy_of_an_object() {
    let only_keeper = connected().paired_objects(2).only_copies(3);
    assert_eq!(wait([only_keeper, connected(), connected()]), Some(Wait::Objects { name: "m-0".into(), count: 3 }));
    assert_eq!(wait([connected().paired_objects(5), only_keeper, connected()]), None);

    let cut_off = unready().sessions(0).only_copies(1);
    assert_eq!(
        wait([cut_off, ready().sessions(1), ready().sessions(1)]),
        Some(Wait::Objects { name: "m-0".into(), count: 1 })
    );
}

#[test]
fn a_static_peer_does_not_stand_in_for_one_of_the_mesh() {
    // Each daemon has two peers in the mesh, and one static peer.
    let daemon = ready().configured_peers(3);
    assert_eq!(wait([daemon.sessions(3); 3]), None);
    // The static peer is down.
    assert_eq!(wait([daemon.sessions(2); 3]), None);
    // The static peer runs, so the other two may lack their session with each other.
    assert!(wait([daemon.sessions(3), daemon.sessions(2), daemon.sessions(2)]).is_some());
}

#[test]
fn the_earlier_peers_of_a_growing_mesh_are_expected_to_have_sessions() {
    // A ring grows from three to five. In the final ring, both peers of m-1 are newcomers.
    let wait = |second: Daemon| {
        let members = mesh(&[connected(), second, connected(), down(), down()]);
        Gate::new(&members, 2, Some(3)).check(&(0..1))
    };
    assert_eq!(wait(connected()), None);
    assert_eq!(wait(ready().sessions(1)), Some(Wait::Sessions { name: "m-1".into(), sessions: 1, peers: 2 }));
}

#[test]
fn a_wait_names_the_daemon_and_what_is_missing() {
    let sessions = Wait::Sessions { name: "m-1".into(), sessions: 1, peers: 2 };
    assert!(sessions.to_string().starts_with("m-1 has sessions with only 1 of its 2"));
    let objects = Wait::Objects { name: "m-0".into(), count: 3 };
    assert!(objects.to_string().starts_with("m-0 has the only copy of 3 objects"));
    assert!(Wait::Answer("m-0".into()).to_string().starts_with("m-0 does not answer"));
}
