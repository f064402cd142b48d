//! One daemon is dead or cut off, and another one crashes. Once that one is replaced, the mesh must say that it may have
//! lost writes, and must then serve again.

use overlay_protocol::client::values::State;
use overlay_protocol::values::Unknown;

use super::scene::{PAST_PROMISE_MS, Scene, draft, drafts};
use crate::simulator::ground_truth::RECOVERY_MS;
use crate::simulator::network::{Crash, Host};
use crate::simulator::value_client::job::{Job, REVOKED};

fn state(scene: &Scene, watcher: Host) -> State {
    scene.client(watcher).state().unwrap().clone()
}

/// Starts daemon 1 again. Asserts that the source's watch becomes current, and is told of a loss.
fn replace_crashed_daemon(scene: &mut Scene, source: Host) {
    let before = state(scene, source);
    scene.start(1);
    scene.pass(RECOVERY_MS);
    let after = state(scene, source);
    assert_eq!(after.doubt, None);
    assert_eq!(after.unknown, Some(Unknown::Unfilled(REVOKED.parse().unwrap())));
    assert!(after.remembers_since_ms > before.remembers_since_ms);
}

#[test]
fn the_source_repairs_its_prefix_while_a_dead_daemon_stays_away() {
    for daemons in [3, 5] {
        let mut scene = Scene::mesh(daemons);
        let source = scene.watcher(REVOKED, 2);
        scene.fill(source, 0..5);
        scene.crash(0, Crash::Machine);
        scene.pass(RECOVERY_MS);
        scene.crash(1, Crash::Process);
        scene.pass(2_000);
        replace_crashed_daemon(&mut scene, source);
        scene.accept(source, Job::replace(drafts("revoked/", 0..5), REVOKED));
        scene.until("it is synced", |scene| scene.client(source).is_synced());

        let repaired = state(&scene, source);
        scene.start(0);
        scene.pass(RECOVERY_MS);
        assert_eq!(state(&scene, source), repaired, "the replacement of the dead daemon loses nothing more");
    }
}

#[test]
fn a_daemon_that_was_only_cut_off_brings_its_writes_and_undoes_no_later_one() {
    let mut scene = Scene::mesh(5);
    let [near, source] = scene.watchers(REVOKED, [0, 4]);
    let flags = scene.watcher("flags/*", 3);
    scene.fill(source, 0..2);
    scene.pass(1_000);
    scene.cut(&[0, 1], &[2, 3, 4]);
    for key in ["revoked/2", "revoked/withdrawn", "flags/kept", "flags/changed"] {
        scene.write(near, draft(key, "by the pair"));
    }
    scene.crash(1, Crash::Machine);
    scene.heal_except(0);
    replace_crashed_daemon(&mut scene, source);
    assert_eq!(scene.client(source).values().len(), 2);
    assert!(scene.client(flags).values().is_empty());
    assert!(state(&scene, near).doubt.is_some());

    scene.accept(source, Job::replace(drafts("revoked/", 0..3), REVOKED));
    scene.write(flags, draft("flags/changed", "later"));
    scene.pass(PAST_PROMISE_MS);
    let repaired = state(&scene, source);
    assert!(repaired.is_synced());

    scene.heal();
    scene.pass(RECOVERY_MS);
    assert_eq!([state(&scene, near), state(&scene, source)], [repaired.clone(), repaired]);
    assert_eq!(scene.client(near).values(), [("revoked/0", "yes"), ("revoked/1", "yes"), ("revoked/2", "yes")].into());
    assert_eq!(scene.client(flags).values(), [("flags/changed", "later"), ("flags/kept", "by the pair")].into());
    assert_eq!(scene.assert_converged().len(), 5);
}

#[test]
fn a_replace_that_only_the_pair_has_accepted_does_not_complete_the_prefix_when_it_returns() {
    let mut scene = Scene::mesh(5);
    let [near, far] = scene.watchers(REVOKED, [0, 4]);
    scene.fill(far, 0..2);
    scene.pass(1_000);
    scene.cut(&[0, 1], &[2, 3, 4]);
    scene.accept(near, Job::replace(drafts("revoked/", 0..3), REVOKED));
    scene.crash(1, Crash::Machine);
    scene.heal_except(0);
    replace_crashed_daemon(&mut scene, far);
    scene.heal();
    scene.pass(RECOVERY_MS);
    for watcher in [near, far] {
        assert_eq!(scene.client(watcher).values().len(), 3);
        assert!(scene.client(watcher).has_unknown_keys());
    }
}
