//! The rare orders of events in which random scenarios have found a fault of values. Each test spells its order out,
//! and asserts that it came about.

use overlay_protocol::config::Values;
use overlay_protocol::counts::Cause;
use overlay_protocol::values::{Entry, Kind};

use super::cases::cause;
use super::scene::{PAST_PROMISE_MS, Scene, draft, drafts};
use crate::simulator::directed::NEWS;
use crate::simulator::faults::Timers;
use crate::simulator::network::{Crash, Host, Input};
use crate::simulator::value_client::job::{Job, REVOKED};
use crate::simulator::world::At;

/// Revokes the keys 100 to 109, whose contents take seconds on a slow link.
fn revoke_large_keys(scene: &mut Scene, source: Host) {
    let large = "x".repeat(60_000);
    scene.send(source, (100..110).map(|key| draft(&format!("revoked/{key}"), &large)).collect());
    scene.await_accepted(source);
}

/// The daemon may have been cut off for seconds, so its watcher can't go on for as long as after a silence.
#[test]
fn a_watcher_that_loses_a_daemon_which_has_not_noticed_a_cut_is_soon_in_doubt() {
    let mut scene = Scene::mesh(4);
    let [far, watcher] = scene.watchers("flags/*", [0, 3]);
    scene.write(far, draft("flags/before", "1"));
    scene.pass(500);
    scene.cut(&[0, 1], &[2, 3]);
    scene.write(far, draft("flags/hidden", "1"));
    scene.write(watcher, draft("flags/near", "1"));
    assert!(scene.client(watcher).is_synced() && !scene.client(watcher).values().contains_key("flags/hidden"));
    scene.crash(3, Crash::Process);
    scene.pass(2_000);
    assert_eq!(cause(&scene, watcher), Some(Cause::Disconnected));
}

#[test]
fn a_paused_daemon_that_answers_an_old_ping_makes_no_watcher_current() {
    let mut scene = Scene::mesh(3);
    let [writer, watcher] = scene.watchers("flags/*", [0, 2]);
    scene.write(watcher, draft("flags/before", "1"));
    scene.pass(500);
    // The cut keeps the write out of the sockets of the paused daemon.
    scene.cut(&[0, 1], &[2]);
    scene.pause(2);
    scene.write(writer, draft("flags/hidden", "1"));
    scene.pass(PAST_PROMISE_MS);
    assert_eq!(cause(&scene, watcher), Some(Cause::Disconnected));
    assert_eq!(scene.client(watcher).watch.connection.daemon(), Some(2), "the session must outlast the pause");
    assert!(scene.paused[&2].waiting.iter().any(|input| matches!(input, Input::Frame { .. })), "no ping waits");
    scene.thaw(2, Timers::Last);
    scene.until("the watcher hears of the cut", |scene| cause(scene, watcher) == Some(Cause::Isolated));
    scene.heal();
    assert_eq!(scene.assert_converged().len(), 2);
}

#[test]
fn a_prefix_is_unknown_if_the_last_holder_of_a_write_crashes_between_its_table_and_its_values() {
    let mut scene = Scene::mesh(4);
    let [source, watcher] = scene.watchers(REVOKED, [0, 3]);
    let subscriber = scene.add_library_application(NEWS, At::Only(3));
    scene.fill(source, 0..5);
    scene.pass(1_000);
    scene.cut(&[0, 1], &[2, 3]);
    scene.pass(20_000);
    revoke_large_keys(&mut scene, source);
    scene.terminate(0);
    scene.until("the first holder has drained", |scene| !scene.daemons.contains_key(&0));
    assert_eq!(scene.application(subscriber).cause(), Some(Cause::Partition));
    for daemon in [2, 3] {
        scene.network.slow.insert((1, daemon), 50);
    }
    scene.heal();
    // The table says that daemon 0 has drained, which ends the doubt about messages.
    scene.until("the table has crossed", |scene| scene.application_ref(subscriber).checker.is_current);
    scene.crash(1, Crash::Process);
    scene.network.slow.clear();
    scene.start_all();
    scene.pass(30_000);
    assert!(scene.client(watcher).values().len() < 15, "the scenario must lose a write, but all have survived");
    assert_eq!(cause(&scene, watcher), None);
    assert!(scene.client(watcher).has_unknown_keys());
}

#[test]
fn two_daemons_that_start_together_wait_for_the_values_of_a_third() {
    let mut scene = Scene::mesh(3);
    let source = scene.watcher(REVOKED, 2);
    scene.fill(source, 0..5);
    revoke_large_keys(&mut scene, source);
    scene.pass(10_000);
    scene.terminate(0);
    scene.terminate(1);
    scene.until("both have drained", |scene| scene.daemons.len() == 1);
    scene.pass(1_000);
    // Daemon 0 reaches only daemon 1, which has the table of the third long before its values.
    scene.cut(&[0], &[2]);
    scene.network.slow.insert((2, 1), 200);
    scene.start_all();
    let watcher = scene.add(REVOKED, At::Only(0));
    scene.until("gossip has finished its start", |scene| scene.daemons[&0].core.doubt().is_none());
    assert!(scene.stats(1).values < 15, "the values must still be on their way");
    scene.until("the watcher is synced", |scene| {
        let client = scene.client(watcher);
        assert!(!client.has_unknown_keys() || cause(scene, watcher).is_some(), "{:?}", client.state());
        let remembers_since_ms = scene.stats(0).remembers_since_ms;
        assert!(remembers_since_ms <= scene.stats(2).remembers_since_ms, "daemon 0 says that the mesh has forgotten");
        client.is_synced()
    });
    assert_eq!(scene.client(watcher).values().len(), 15);
}

/// The values of a slow replace are older than the purge, so their absence at the watch's daemon looks like a deletion.
#[test]
fn a_purge_does_not_delete_the_values_of_a_clients_own_replace() {
    let mut scene = Scene::mesh_with(3, Values { max_keys: Some(40), ..Values::default() });
    let source = scene.watcher(REVOKED, 0);
    let churner = scene.writer(1);
    scene.move_watch(source, 2);
    scene.accept(source, Job::replace(Vec::new(), REVOKED));
    scene.queue(source, Job::slow_replace(drafts("revoked/", 0..3), REVOKED, 7_000));
    let brief = |key| Entry::new(Kind::Bytes, &format!("brief/{key}"), "", b"1", Some(2_000)).unwrap();
    scene.accept(churner, Job::write((0..30).map(brief).collect()));
    scene.until("the brief keys have expired", |scene| scene.stats(2).tombstones == 30);
    // The watch hears of the purge only after the replace is answered.
    scene.cut_one_way(&[2], &[source]);
    scene.send(churner, drafts("flags/", 0..30));
    scene.until("their tombstones are purged", |scene| scene.stats(2).tombstones == 0);
    assert!(!scene.client(source).is_idle(), "the purge must pass the replace");
    scene.await_accepted(source);
    assert!(scene.client(source).is_synced() && scene.client(source).values().len() == 3);
    scene.heal();
    scene.pass(PAST_PROMISE_MS);
    assert!(scene.client(source).is_synced() && scene.client(source).values().len() == 3);
}
