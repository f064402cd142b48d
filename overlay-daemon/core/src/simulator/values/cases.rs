//! Tests each promise about values with one directed scenario.

use overlay_protocol::config::Values;
use overlay_protocol::counts::Cause;
use overlay_protocol::values::{Entry, Kind, Unknown};

use super::scene::{Scene, deletion, draft};
use crate::simulator::network::{Crash, Host};
use crate::simulator::value_client::job::{Job, Outcome, REVOKED};
use crate::simulator::world::At;

/// Why a watcher is not current. None if it is current, or has not been told its state yet.
pub(super) fn cause(scene: &Scene, watcher: Host) -> Option<Cause> {
    scene.client(watcher).state()?.doubt.map(|doubt| doubt.cause)
}

/// Why a watcher can't tell that a missing key is absent. None if it can, or has not been told its state yet.
fn unknown(scene: &Scene, watcher: Host) -> Option<Unknown> {
    scene.client(watcher).state()?.unknown.clone()
}

#[test]
fn a_daemon_that_starts_later_is_ready_once_it_has_all_values() {
    let mut scene = Scene::mesh(3);
    scene.stop(2);
    let source = scene.writer(0);
    scene.fill(source, 0..20_000);
    scene.pass(300_000);
    scene.start(2);
    let watcher = scene.add(REVOKED, At::Only(2));
    let is_starting = |scene: &Scene| {
        let daemon = &scene.daemons[&2];
        let time = daemon.clock.at(scene.now());
        daemon.core.is_starting(time.now)
    };
    while is_starting(&scene) {
        scene.run(1);
    }
    assert_eq!(scene.stats(2).values, 20_000);
    scene.until("the watcher is synced", |scene| scene.client(watcher).is_synced());
    assert_eq!(scene.client(watcher).values().len(), 20_000);
}

/// A fill leaves a mark, which says that its prefix is complete. A daemon that loads the values after a restart must
/// not report the prefix as complete while the newer versions of the fill's keys are still on their way.
#[test]
fn a_mark_does_not_overtake_a_key_that_has_changed_since() {
    let mut scene = Scene::mesh(2);
    let source = scene.writer(0);
    scene.fill(source, 0..10);
    // The ten keys of the fill change, and thirty are added. They are too large to travel in one record.
    let keys = (0..10).chain(100..110).chain(200..210).chain(300..310);
    let large = "x".repeat(60_000);
    scene.send(source, keys.map(|key| draft(&format!("revoked/{key}"), &large)).collect());
    scene.await_accepted(source);
    scene.crash(1, Crash::Process);
    scene.start(1);
    let mut has_seen_partial_load = false;
    while scene.stats(1).values < 40 {
        assert_eq!(scene.stats(1).unknown_sources, 1, "it is complete with {} keys", scene.stats(1).values);
        has_seen_partial_load |= scene.stats(1).values > 0;
        scene.run(1);
    }
    scene.pass(100);
    assert!(has_seen_partial_load && scene.stats(1).unknown_sources == 0);
}

#[test]
fn both_sides_of_a_partition_write_and_end_with_the_last_write() {
    let mut scene = Scene::ring(6);
    let [left, right] = scene.watchers("flags/*", [4, 2]);
    scene.write(left, draft("flags/gone", "soon"));
    // These are the two halves of the ring.
    scene.cut(&[0, 4, 1], &[3, 2, 5]);
    scene.write(left, draft("flags/a", "left"));
    scene.pass(1_000);
    scene.write(right, draft("flags/a", "right"));
    scene.write(left, deletion("flags/gone"));
    scene.pass(60_000);
    assert_eq!([cause(&scene, left), cause(&scene, right)], [Some(Cause::Partition); 2]);
    scene.heal();
    scene.until("both are synced", |scene| scene.client(left).is_synced() && scene.client(right).is_synced());
    assert_eq!(scene.client(left).values(), [("flags/a", "right")].into());
    assert_eq!(scene.assert_converged().len(), 1);
}

#[test]
fn a_daemon_is_not_current_while_values_from_the_other_side_are_still_hops_away() {
    let mut scene = Scene::ring(8);
    let neighbour = *scene.plan[0].first().unwrap();
    let (pair, others): (Vec<_>, Vec<_>) = (0..8).partition(|daemon| [0, neighbour].contains(daemon));
    scene.cut(&pair, &others);
    let writer = scene.writer(0);
    let large = "x".repeat(60_000);
    scene.send(writer, (0..120).map(|key| draft(&format!("flags/{key}"), &large)).collect());
    scene.await_accepted(writer);
    scene.pass(60_000);
    scene.heal();
    let deadline = scene.now() + 90_000;
    while !scene.all_stats().all(|stats| stats.is_current) {
        assert!(scene.now() < deadline, "some daemons stay in doubt");
        scene.run(1);
        for stats in scene.all_stats().filter(|stats| stats.is_current) {
            assert_eq!(stats.values, 120, "a daemon is current without all values");
        }
    }
}

#[test]
fn a_repeated_request_does_not_undo_a_later_write() {
    let mut scene = Scene::mesh(3);
    let [first, second] = scene.watchers("flags/*", [0, 1]);
    let write = Job::write(vec![draft("flags/a", "old")]).with_idempotency_key(7);
    scene.queue(first, write.clone());
    scene.pass(1_000);
    scene.write(second, draft("flags/a", "new"));
    scene.pass(1_000);
    scene.move_jobs(first, 2);
    scene.queue(first, write);
    scene.await_accepted(first);
    assert_eq!(scene.assert_converged()["flags/a"], "new");
}

#[test]
fn a_write_is_accepted_only_with_a_second_copy_on_another_node() {
    let mut scene = Scene::mesh(4);
    scene.place(&[0, 0, 1, 2]);
    scene.restart_all();
    scene.await_ready();
    let writer = scene.watcher("flags/*", 0);
    scene.cut(&[0, 1], &[2, 3]);
    scene.send(writer, vec![draft("flags/a", "1")]);
    scene.pass(30_000);
    assert!(
        matches!(&scene.client(writer).jobs.last_outcome, Some(Outcome::Refused(why)) if why.contains("no peer on another node"))
    );
    scene.heal();
    scene.await_accepted(writer);
}

#[test]
fn a_daemon_with_a_wrong_clock_refuses_writes_and_expires_nothing_early() {
    for error_ms in [-40 * 86_400_000, 40 * 86_400_000] {
        let mut scene = Scene::mesh(3);
        let [at_right_clock, at_wrong_clock] = scene.watchers("flags/*", [0, 2]);
        scene.write(at_right_clock, draft("flags/a", "1"));
        scene.daemons.get_mut(&2).unwrap().clock.set_error(error_ms);
        scene.pass(5_000);
        assert!(scene.refusal(at_wrong_clock, draft("flags/a", "2")).contains("clock"));
        scene.write(at_right_clock, draft("flags/b", "3"));
        scene.daemons.get_mut(&2).unwrap().clock.set_error(0);
        scene.write(at_wrong_clock, draft("flags/c", "4"));
        assert_eq!(scene.assert_converged().len(), 3);
    }
}

#[test]
fn a_client_sees_its_own_write_and_no_older_version_at_a_daemon_that_lacks_it() {
    let mut scene = Scene::mesh(4);
    let client = scene.watcher("flags/*", 0);
    scene.write(client, draft("flags/a", "old"));
    scene.cut(&[0, 1], &[2, 3]);
    scene.move_watch(client, 3);
    scene.write(client, draft("flags/a", "new"));
    for daemon in [3, 0, 2] {
        scene.move_watch(client, daemon);
        scene.pass(3_000);
        assert_eq!(scene.client(client).values(), [("flags/a", "new")].into());
    }
}

#[test]
fn a_watcher_that_was_away_hears_of_deletions_and_expiry_although_their_tombstones_are_purged() {
    let mut scene = Scene::mesh_with(3, Values { tombstone_lifetime_ms: Some(10_000), ..Values::default() });
    let [writer, away] = scene.watchers("flags/*", [0, 1]);
    scene.pass(1_000);
    let brief = Entry::new(Kind::Bytes, "flags/brief", "", b"1", Some(5_000)).unwrap();
    scene.send(writer, vec![draft("flags/stays", "1"), draft("flags/goes", "1")]);
    scene.send(writer, vec![brief]);
    scene.until("the watcher has them", |scene| scene.client(away).values().len() == 3);
    scene.cut(&[away], &[1]);
    scene.write(writer, deletion("flags/goes"));
    scene.pass(8_000);
    assert_eq!(scene.client(writer).app.held["flags/brief"].kind(), Kind::Expired);
    assert_eq!(cause(&scene, away), Some(Cause::Disconnected));
    scene.pass(40_000);
    assert_eq!(scene.stats(1).tombstones, 0);
    scene.heal();
    scene.until("the watcher is synced", |scene| scene.client(away).is_synced());
    assert_eq!(scene.client(away).values(), [("flags/stays", "1")].into());
}

#[test]
fn a_key_that_returns_after_a_long_separation_makes_its_source_unknown() {
    let mut scene = Scene::mesh_with(3, Values { tombstone_lifetime_ms: Some(10_000), ..Values::default() });
    let source = scene.watcher(REVOKED, 0);
    scene.fill(source, 0..3);
    scene.pass(1_000);
    scene.cut(&[0, 1], &[2]);
    scene.write(source, deletion("revoked/2"));
    scene.pass(60_000);
    scene.heal();
    scene.until("the prefix is unknown", |scene| scene.all_stats().all(|stats| stats.unknown_sources == 1));
    assert!(scene.stats(0).returned + scene.stats(1).returned > 0);
    scene.pass(1_000);
    scene.fill(source, 0..2);
    assert_eq!(scene.assert_converged().len(), 2);
    assert!(scene.client(source).is_synced() && scene.client(source).values().len() == 2);
}

#[test]
fn a_mesh_that_has_forgotten_says_so_and_its_watchers_keep_only_what_has_a_source() {
    let mut scene = Scene::mesh(3);
    let source = scene.watcher(REVOKED, 0);
    let flags = scene.watcher("flags/*", 1);
    assert_eq!(unknown(&scene, source), Some(Unknown::Unfilled(REVOKED.parse().unwrap())));
    scene.fill(source, 0..5);
    scene.write(flags, draft("flags/a", "1"));
    scene.pass(20_000);
    let since = |scene: &Scene| scene.client(flags).state().unwrap().remembers_since_ms;
    let before = since(&scene);
    scene.restart_all();
    scene.until("both are told", |scene| unknown(scene, source).is_some() && since(scene) > before);
    scene.until("the watch without a source is synced", |scene| scene.client(flags).is_synced());
    assert!(scene.client(flags).values().is_empty());
    scene.pass(60_000);
    assert_eq!([source, flags].map(|host| scene.client(host).values().len()), [5, 0]);
    // The source has dropped a key meanwhile.
    scene.fill(source, 0..4);
    scene.until("it is synced", |scene| scene.client(source).is_synced());
    assert_eq!(scene.client(source).values().len(), 4);
}

#[test]
fn a_second_fill_does_not_hide_a_key_that_is_still_on_its_way() {
    let mut scene = Scene::mesh(4);
    let [near, far] = scene.watchers(REVOKED, [0, 3]);
    scene.fill(far, 0..2);
    scene.pass(1_000);
    scene.cut(&[0, 1], &[2, 3]);
    scene.write(near, draft("revoked/new", "yes"));
    scene.pass(600);
    scene.fill(far, 0..2);
    scene.move_watch(near, 3);
    scene.pass(1_000);
    scene.heal();
    scene.pass(30_000);
    assert!(scene.client(near).is_synced() && scene.client(near).values().contains_key("revoked/new"));
}

#[test]
fn a_fill_that_comes_after_the_tombstones_are_purged_still_deletes_what_it_leaves_out() {
    let values = Values { max_lifetime_ms: Some(30_000), tombstone_lifetime_ms: Some(10_000), ..Values::default() };
    let mut scene = Scene::mesh_with(3, values);
    let source = scene.watcher(REVOKED, 0);
    scene.fill(source, 0..3);
    scene.pass(25_000);
    scene.write(source, draft("revoked/late", "yes"));
    scene.pass(20_000);
    assert_eq!(scene.stats(0).tombstones, 0);
    assert_eq!(scene.client(source).values().len(), 4);
    scene.fill(source, 0..2);
    scene.until("it is synced", |scene| scene.client(source).is_synced());
    assert_eq!(scene.client(source).values().into_keys().collect::<Vec<_>>(), ["revoked/0", "revoked/1"]);
}

#[test]
fn a_prefix_is_unknown_after_both_holders_of_a_write_have_crashed() {
    let mut scene = Scene::mesh(5);
    let [source, watcher] = scene.watchers(REVOKED, [0, 4]);
    scene.fill(source, 0..5);
    scene.pass(1_000);
    scene.cut(&[0, 1], &[2, 3, 4]);
    scene.write(source, draft("revoked/5", "yes"));
    for daemon in [0, 1] {
        scene.crash(daemon, Crash::Machine);
    }
    scene.pass(20_000);
    scene.heal();
    scene.start_all();
    scene.until("the watcher is current", |scene| cause(scene, watcher).is_none());
    scene.pass(20_000);
    assert!(unknown(&scene, watcher).is_some());
    scene.fill(source, 0..6);
    scene.until("it is synced", |scene| scene.client(watcher).is_synced());
}

#[test]
fn a_write_whose_holders_drain_while_the_others_are_paused_is_not_lost_unnoticed() {
    let mut scene = Scene::mesh(4);
    let [source, watcher] = scene.watchers(REVOKED, [2, 0]);
    scene.fill(source, 0..5);
    scene.pass(1_000);
    for daemon in [0, 1] {
        scene.pause(daemon);
    }
    // These writes take more records than a peer is sent without an acknowledgement.
    for key in 5..25 {
        scene.write(source, draft(&format!("revoked/{key}"), "yes"));
    }
    scene.pass(7_000);
    for daemon in [2, 3] {
        scene.terminate(daemon);
        scene.until("it has drained", |scene| !scene.daemons.contains_key(&daemon));
    }
    for daemon in [0, 1] {
        scene.unpause(daemon);
    }
    scene.start_all();
    scene.pass(30_000);
    assert!(scene.client(watcher).values().len() < 25, "the scenario must lose a write, but all have survived");
    assert_eq!(cause(&scene, watcher), None);
    assert!(unknown(&scene, watcher).is_some());
    assert!(scene.all_stats().any(|stats| stats.losses > 0));
}

#[test]
fn a_daemon_that_was_away_while_the_others_forgot_does_not_make_its_old_list_complete() {
    let mut scene = Scene::mesh(3);
    let source = scene.watcher(REVOKED, 0);
    scene.fill(source, 0..5);
    scene.pass(1_000);
    scene.cut(&[0, 1], &[2]);
    scene.write(source, draft("revoked/5", "yes"));
    for daemon in [0, 1] {
        scene.crash(daemon, Crash::Process);
    }
    scene.start_all();
    scene.pass(30_000);
    let late = scene.watcher(REVOKED, 1);
    scene.heal();
    scene.until("the old keys have come", |scene| {
        scene.client(late).values().len() == 5 && cause(scene, late).is_none()
    });
    scene.pass(30_000);
    assert!(unknown(&scene, late).is_some());
}

#[test]
fn the_end_of_the_longest_lifetime_makes_a_prefix_unknown_and_no_key_absent() {
    let mut scene = Scene::mesh_with(3, Values { max_lifetime_ms: Some(30_000), ..Values::default() });
    let source = scene.watcher(REVOKED, 0);
    let flags = scene.watcher("flags/*", 1);
    scene.fill(source, 0..5);
    scene.write(flags, draft("flags/a", "1"));
    let long = Entry::new(Kind::Bytes, "flags/b", "", b"1", Some(30_001)).unwrap();
    assert!(scene.refusal(flags, long).contains("values.maxLifetime"));
    scene.pass(35_000);
    assert!(unknown(&scene, source).is_some() && scene.client(source).values().len() == 5);
    assert_eq!(scene.client(flags).app.held["flags/a"].kind(), Kind::Expired);
}

#[test]
fn limits_refuse_writes_evict_nothing_and_are_exceeded_only_up_to_the_hard_cap() {
    let mut scene = Scene::mesh_with(6, Values { max_keys: Some(10), ..Values::default() });
    scene.cut(&[0, 1], &[2, 3, 4, 5]);
    scene.cut(&[2, 3], &[4, 5]);
    let clients = scene.watchers("flags/*", [0, 2, 4]);
    for client in clients {
        scene.send(client, (0..10).map(|key| draft(&format!("flags/{client}/{key}"), "1")).collect());
        scene.await_accepted(client);
        assert!(scene.refusal(client, draft("flags/more", "1")).contains("raise values.maxKeys"));
        scene.write(client, draft(&format!("flags/{client}/0"), "2"));
    }
    scene.pass(20_000);
    scene.heal();
    scene.until("all say that they are full", |scene| {
        clients.iter().all(|client| unknown(scene, *client) == Some(Unknown::Full))
    });
    // The three sides have written 30 keys in all, but the hard cap is twice `max_keys`.
    assert!(scene.all_stats().all(|stats| stats.values == 20));
    for daemon in scene.members() {
        scene.configs[daemon].values.max_keys = Some(30);
        let config = scene.configs[daemon].clone();
        let now = scene.daemons[&daemon].clock.at(scene.now()).now;
        scene.daemons.get_mut(&daemon).unwrap().core.handle_config(&config, now);
    }
    scene.until("all are synced", |scene| clients.iter().all(|client| scene.client(*client).is_synced()));
    assert_eq!(scene.assert_converged().len(), 30);
}

#[test]
fn values_outlast_a_rolling_restart_and_scaling_from_seven_to_two() {
    let mut scene = Scene::mesh(7);
    let source = scene.add(REVOKED, At::First(6));
    scene.fill(source, 0..50);
    for daemon in scene.members() {
        scene.stop(daemon);
        scene.start(daemon);
        scene.await_ready();
        scene.write(source, draft(&format!("revoked/{}", 50 + daemon), "yes"));
    }
    for daemon in 2..7 {
        scene.terminate(daemon);
    }
    scene.until("five have stopped", |scene| scene.daemons.len() == 2);
    scene.replan(2);
    for daemon in 0..2 {
        scene.reload_peers(daemon);
    }
    scene.pass(60_000);
    let late = scene.watcher(REVOKED, 1);
    assert!(scene.client(late).is_synced() && scene.client(late).values().len() == 57);
}

#[test]
fn idle_traffic_does_not_grow_with_the_keys() {
    let [bytes_with_one_key, bytes_with_many_keys] = [1, 10_000].map(|keys| {
        let mut scene = Scene::mesh(3);
        let source = scene.writer(0);
        scene.fill(source, 0..keys);
        scene.run(30_000);
        let sent = |scene: &Scene| scene.daemons.values().map(|daemon| daemon.traffic.bytes).sum::<u64>();
        let before = sent(&scene);
        scene.run(180_000);
        assert!(scene.all_stats().all(|stats| stats.differing_peers == 0));
        sent(&scene) - before
    });
    assert!(bytes_with_one_key > 0);
    let allowed_bytes = bytes_with_one_key + bytes_with_one_key / 100;
    assert!(bytes_with_many_keys <= allowed_bytes, "{bytes_with_many_keys} bytes against {bytes_with_one_key}");
}
