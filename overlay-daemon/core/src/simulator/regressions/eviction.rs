//! The logs of two daemons differ in length and in order, so they don't evict the same messages.

use super::{is_starting, mesh, slow_down, subscribe_with_library, with_retention};
use crate::simulator::application::UNTIL_RESUMED;
use crate::simulator::directed::{NEWS, assert_got, assert_got_with_gap, started, subscribe};
use crate::simulator::ground_truth::Gaps;
use crate::simulator::publisher::SMALL;
use crate::simulator::world::{At, World};

const SHORT_LOG: u32 = 64;
/// This many messages overflow a short log.
const MANY: usize = 100;

#[test]
fn a_new_daemon_does_not_spread_old_messages_that_it_has_given_up() {
    let mut world = mesh(3, Gaps::Never);
    world.configs[0].gossip.dedupe_entries = SHORT_LOG;
    let mut world = started(world);
    let applications = subscribe(&mut world, NEWS, At::Only(0));
    let publisher = world.add_publisher("news", At::Only(1), None);
    world.publish(publisher, MANY, SMALL);
    world.stop(2);
    // The new process asks daemon 1, whose answer stalls. It then asks daemon 0, and gives up what that has evicted.
    world.cut(&[0], &[2]);
    slow_down(&mut world, &[1], &[2], 10);
    world.start(2);
    let stats = |world: &World| world.daemons[&2].core.gossip_stats();
    world.run_until("the new daemon asks for the history", |world| stats(world).grafts > 0);
    world.heal();
    world.cut_one_way(&[1], &[2]);
    world.run_until("its start is over", |world| !is_starting(world, 2));
    let history_ms = |daemon| {
        let daemon = &world.daemons[&daemon];
        daemon.core.history_ms(daemon.clock.at(world.now()).now)
    };
    assert!((1..history_ms(1) - 1_000).contains(&history_ms(2)), "the new daemon has given up nothing");
    let duplicates_before = stats(&world).duplicates;
    world.heal();
    world.run_until("the stalled answer comes", |world| stats(world).duplicates > duplicates_before);
    world.finish();
    assert_got(&mut world, applications, MANY);
}

#[test]
fn a_message_that_older_ones_from_behind_a_cut_evict_is_reported() {
    let mut world = mesh(4, Gaps::Allowed);
    world.configs[3].gossip.dedupe_entries = SHORT_LOG;
    let mut world = started(world);
    let away = subscribe_with_library(&mut world, At::Only(3));
    world.leave(away, UNTIL_RESUMED);
    world.cut(&[0, 1], &[2, 3]);
    let bulk = world.add_publisher("bulk", At::Only(0), None);
    world.publish(bulk, MANY, SMALL);
    world.run(5_000);
    // No message is published after this one, and it does not expire.
    let publisher = world.add_publisher("news", At::Only(3), None);
    world.publish(publisher, 1, SMALL);
    world.heal();
    world.run(20_000);
    assert_eq!(world.finish().reported, 1);
    assert_got_with_gap(&mut world, [away], 0);
}

#[test]
fn a_message_that_is_evicted_before_an_earlier_one_is_reported_to_an_application_that_resumes_by_time() {
    const RETENTION_MS: u64 = 20_000;
    let mut world = started(with_retention(mesh(3, Gaps::Allowed), RETENTION_MS));
    // A daemon that is starting gives no counts, so the position of this application is only a time.
    world.stop(2);
    world.cut(&[0, 1], &[2]);
    world.start(2);
    let away = world.add_library_application(NEWS, At::Only(2));
    world.run_until("the application has a position", |world| world.application_ref(away).has_begun());
    assert_eq!(world.position(away).counts, None);
    world.leave(away, UNTIL_RESUMED);
    world.heal();
    world.await_ready();

    // A small message overtakes a large one of the same origin, so daemon 2 logs it first, and evicts it first.
    let staying = subscribe(&mut world, &["bulk", "news"], At::Only(2));
    let bulk = world.add_publisher("bulk", At::Only(0), None);
    let news = world.add_publisher("news", At::Only(0), None);
    slow_down(&mut world, &[0, 1], &[2], 200);
    world.publish(bulk, 1, 1_000_000);
    world.publish(news, 1, SMALL);
    let delivered = |world: &World| world.application_ref(staying[0]).checker.delivered.len();
    world.run_until("the small message has come", |world| delivered(world) > 0);
    let small_expires_at = world.now() + RETENTION_MS;
    world.run(2_500);
    assert_eq!(delivered(&world), 1, "the large message must be logged well after the small one");

    world.run(small_expires_at + 1_500 - world.now());
    world.resume(away);
    world.run(500);
    assert_got_with_gap(&mut world, [away], 0);
    world.finish();
}

#[test]
fn a_message_that_the_history_evicts_from_a_starting_daemon_is_reported() {
    let mut world = mesh(3, Gaps::Allowed);
    world.configs[2].gossip.dedupe_entries = SHORT_LOG;
    let mut world = started(world);
    let publisher = world.add_publisher("news", At::Only(2), None);
    world.publish(publisher, 1, SMALL);
    let bulk = world.add_publisher("bulk", At::Only(0), None);
    world.publish(bulk, MANY, SMALL);
    world.run(20_000);
    world.stop(2);
    // The new process logs the second message right after the first, and so before the rest of the history.
    slow_down(&mut world, &[0, 1], &[2], 20);
    world.start(2);
    world.publish(publisher, 1, SMALL);
    assert!(is_starting(&world, 2));
    world.run_until("its start is over", |world| !is_starting(world, 2));
    world.heal();
    let process = world.add_library_process(At::Only(2));
    let reader = world.add_application_since(process, NEWS, Some(15_000));
    assert_eq!(world.finish().reported, 1);
    assert_got_with_gap(&mut world, [reader], 0);
}

/// A peer that is behind is pushed the earlier messages of a quiet flow too, and a push doesn't tell their age.
#[test]
fn a_starting_daemon_knows_the_age_of_a_quiet_publishers_history() {
    let mut world = started(mesh(3, Gaps::Never));
    let publisher = world.add_publisher("news", At::Only(0), None);
    world.stop(2);
    world.publish(publisher, 1, SMALL);
    world.run(7_000);
    world.start(2);
    // One of these is published after the session has begun, and before the history is fetched.
    let mut new_messages = 0;
    while world.daemons[&2].core.gossip_stats().grafts == 0 {
        world.send(publisher, SMALL);
        world.run(1);
        new_messages += 1;
    }
    assert!(is_starting(&world, 2) && world.daemons[&0].has_all_sessions());
    world.run_until("its start is over", |world| !is_starting(world, 2));
    let process = world.add_library_process(At::Only(2));
    let reader = world.add_application_since(process, NEWS, Some(2_500));
    assert_eq!(world.finish().history, 1);
    assert_got(&mut world, [reader], new_messages);
}
