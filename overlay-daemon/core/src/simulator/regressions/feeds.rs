//! A sidecar moves its applications from feed to feed. None may miss a gap on the way, wait for ever, or keep a session of
//! its own.

use overlay_protocol::client::feeds::MAX_LIVE;
use overlay_protocol::counts::Cause;

use super::super::application::UNTIL_RESUMED;
use super::super::clients::ApplicationId;
use super::super::directed::{NEWS, assert_cause, assert_got, assert_got_with_gap, started};
use super::super::ground_truth::Gaps;
use super::super::network::{Crash, Host};
use super::super::publisher::{LARGE, SMALL};
use super::super::world::{At, World};
use super::{mesh, slow_down};

const STOCK: &[&str] = &["stock"];

/// Adds a sidecar with applications on one topic, and runs until they are current.
fn sidecar_with(world: &mut World, at: At, applications: usize) -> (Host, Vec<ApplicationId>) {
    let sidecar = world.add_idle_sidecar(at);
    let ids: Vec<_> = (0..applications).map(|_| world.add_application(sidecar, NEWS)).collect();
    world.run(3_000);
    assert!(ids.iter().all(|id| world.application_ref(*id).checker.is_current));
    (sidecar, ids)
}

fn feeds_of(world: &World, sidecar: Host) -> usize {
    world.subscribers[&sidecar].upstream.feeds.len()
}

fn restart_all(world: &mut World, crash: Crash) {
    world.crash_together(&world.members(), crash);
    world.start_all();
    world.await_ready();
}

#[test]
fn a_backlog_outlasts_a_restart_of_the_mesh_and_a_newer_feed() {
    let mut world = started(mesh(3, Gaps::Allowed));
    let (sidecar, ids) = sidecar_with(&mut world, At::First(0), 1);
    let publisher = world.add_publisher("news", At::First(0), None);
    world.publish(publisher, 1, SMALL);
    world.add_application(sidecar, &["prices"]);
    world.run(1_000);
    // It is in the middle of its backlog when it is due to move.
    world.pause_application(ids[0], 20_000);
    world.publish(publisher, 30, SMALL);
    world.run(1_000);
    restart_all(&mut world, Crash::Process);
    world.run(10_000);
    world.add_application(sidecar, STOCK);
    world.run(1_000);
    assert_eq!((feeds_of(&world, sidecar), world.application_ref(ids[0]).checker.delivered.len()), (3, 1));

    world.run(60_000);
    assert_got_with_gap(&mut world, [ids[0]], 31);
    assert_eq!(feeds_of(&world, sidecar), 1);
    world.finish();
}

#[test]
fn a_newer_feed_does_not_hide_a_restart_from_a_feed_whose_link_is_silent() {
    let mut world = started(mesh(3, Gaps::Allowed));
    let (sidecar, ids) = sidecar_with(&mut world, At::First(0), 1);
    let publisher = world.add_publisher("news", At::First(1), None);
    world.cut_one_way(&[0], &[sidecar]);
    world.publish(publisher, 1, SMALL);
    restart_all(&mut world, Crash::Process);
    world.subscribers.get_mut(&sidecar).unwrap().upstream.settings.preferred = Some(1);
    let second = world.add_application(sidecar, STOCK);
    world.run_until("the second application is current", |world| world.application_ref(second).checker.is_current);
    world.run(2_100);
    assert_cause(&mut world, [ids[0]], None);

    world.run(30_000);
    assert_got_with_gap(&mut world, [ids[0]], 0);
    world.finish();
}

#[test]
fn topics_that_come_one_after_the_other_keep_few_live_feeds() {
    const TABLES: [&[&str]; 6] = [&["a"], &["b"], &["c"], &["d"], &["e"], &["f"]];
    // Without a pause, feeds are retired before a daemon has accepted them.
    for pause_ms in [0, 200] {
        let mut world = started(mesh(3, Gaps::Allowed));
        let (sidecar, ids) = sidecar_with(&mut world, At::First(0), 2);
        let publisher = world.add_publisher("news", At::First(0), None);
        world.pause_application(ids[0], 5_000);
        for topics in TABLES {
            world.publish(publisher, 1, SMALL);
            world.add_application(sidecar, topics);
            world.run(pause_ms);
        }
        world.run(500);
        assert!(feeds_of(&world, sidecar) <= MAX_LIVE + 1, "the second reader of the first feed may need a replay");

        world.run(20_000);
        assert_got(&mut world, [ids[0], ids[1]], TABLES.len());
        assert_eq!(feeds_of(&world, sidecar), 1);
        world.finish();
    }
}

/// A sidecar with four sessions for replays, whose twelve applications have left at different messages long ago.
fn with_absent_applications(world: &mut World, publisher: Host) -> (Host, Vec<ApplicationId>) {
    world.truth.tables.subscriber.sessions = 4;
    let (sidecar, ids) = sidecar_with(world, At::Only(0), 12);
    for id in &ids {
        world.publish(publisher, 1, SMALL);
        world.run(100);
        world.leave(*id, UNTIL_RESUMED);
        // Their positions are too far apart to share a replay.
        world.run(16_000);
    }
    (sidecar, ids)
}

fn with_long_history(members: usize) -> World {
    started(super::with_retention(mesh(members, Gaps::Allowed), 600_000))
}

#[test]
fn in_a_partition_subscriptions_that_resume_move_to_the_live_feed() {
    let mut world = with_long_history(4);
    let publisher = world.add_publisher("news", At::Only(0), None);
    let (sidecar, ids) = with_absent_applications(&mut world, publisher);
    world.cut(&[0, 1], &[2, 3]);
    world.run(12_000);
    for id in &ids {
        world.resume(*id);
    }
    world.run(20_000);
    assert_eq!(feeds_of(&world, sidecar), 1);
    world.publish(publisher, 1, SMALL);
    world.run(1_000);
    for id in ids {
        assert_cause(&mut world, [id], Some(Cause::Partition));
        assert_got(&mut world, [id], 13);
    }
    world.finish();
}

#[test]
fn in_a_partition_replays_that_cannot_move_take_turns() {
    let mut world = with_long_history(4);
    world.truth.tables.subscriber.sessions = 4;
    let (_, ids) = sidecar_with(&mut world, At::Only(2), 6);
    let far_publisher = world.add_publisher("news", At::Only(3), None);
    let near_publisher = world.add_publisher("news", At::Only(0), None);
    // The applications get messages of an origin that the other side never hears of, and then move to that side.
    world.cut(&[0, 1], &[2, 3]);
    world.crash(3, Crash::Process);
    world.start(3);
    world.run(12_000);
    let sidecar = world.add_idle_sidecar(At::Only(0));
    for id in ids.iter().rev() {
        world.publish(far_publisher, 1, SMALL);
        world.run(16_000);
        world.leave(*id, UNTIL_RESUMED);
        world.move_application(*id, sidecar);
    }
    let ids = world.applications();
    // Each resumes before the start of all replays so far.
    for id in ids.iter().rev() {
        world.resume(*id);
    }
    world.run(4_000);
    assert!(world.subscribers[&sidecar].upstream.lacks_sessions());
    let message = world.send(near_publisher, SMALL);
    world.run(20_000);
    for id in ids {
        assert!(world.application_ref(id).checker.delivered.contains(&message), "{id:?} starves");
    }
    world.finish();
}

#[test]
fn subscriptions_that_resume_together_at_other_positions_share_their_replays() {
    let mut world = started(mesh(3, Gaps::Never));
    let publisher = world.add_publisher("news", At::Only(1), None);
    let (sidecar, ids) = sidecar_with(&mut world, At::Only(0), 200);
    for id in &ids {
        world.publish(publisher, 1, SMALL);
        world.leave(*id, UNTIL_RESUMED);
    }
    world.run(1_000);
    assert_eq!(feeds_of(&world, sidecar), 0);
    for id in world.shuffled(0..ids.len()) {
        world.resume(ids[id]);
    }
    assert!(feeds_of(&world, sidecar) <= 20, "{} replays", feeds_of(&world, sidecar));
    world.run(5_000);
    assert_eq!(feeds_of(&world, sidecar), 1);
    for id in ids {
        assert_got(&mut world, [id], 200);
    }
}

/// Applications leave one after the other, with a message between each two. The mesh then evicts all these messages.
fn with_expired_positions(applications: usize) -> (World, Host, Vec<ApplicationId>) {
    let mut world = started(super::with_retention(mesh(3, Gaps::Allowed), 10_000));
    let publisher = world.add_publisher("news", At::Only(0), None);
    let (sidecar, ids) = sidecar_with(&mut world, At::Only(0), applications);
    for (index, id) in ids.iter().enumerate() {
        if index > 0 {
            world.publish(publisher, 1, SMALL);
            world.run(10);
        }
        world.leave(*id, UNTIL_RESUMED);
    }
    // So no position covers the counts that a replay has after its gap.
    let bystander = world.add_publisher("stock", At::Only(0), None);
    world.publish(bystander, 1, SMALL);
    world.run(15_000);
    (world, sidecar, ids)
}

#[test]
fn a_subscription_does_not_get_the_gap_of_a_replay_that_began_before_its_position() {
    // The second one resumes before the replay has the gap, or afterwards.
    for (delay_ms, feeds) in [(0, 1), (500, 2)] {
        let (mut world, sidecar, ids) = with_expired_positions(2);
        world.resume(ids[0]);
        world.run(delay_ms);
        world.resume(ids[1]);
        assert_eq!(feeds_of(&world, sidecar), feeds);
        world.finish();
        assert_got_with_gap(&mut world, [ids[0]], 0);
        assert_got(&mut world, [ids[1]], 1);
    }
}

#[test]
fn many_subscriptions_that_resume_at_expired_positions_get_their_gaps_from_few_replays() {
    let (mut world, sidecar, ids) = with_expired_positions(301);
    // The last one lacks nothing.
    let ids = &ids[..300];
    for id in ids {
        world.resume(*id);
    }
    world.run(1_500);
    assert!((2..=20).contains(&feeds_of(&world, sidecar)), "{} replays", feeds_of(&world, sidecar));
    assert!(ids.iter().all(|id| world.application_ref(*id).checker.is_current));
    assert!(ids.iter().all(|id| world.application_ref(*id).checker.gaps.len() == 1));
}

#[test]
fn a_replay_at_a_daemon_that_has_accepted_nothing_ends() {
    let mut world = started(mesh(3, Gaps::Never));
    let publisher = world.add_publisher("news", At::Only(2), None);
    let (sidecar, ids) = sidecar_with(&mut world, At::First(0), 1);
    world.leave(ids[0], UNTIL_RESUMED);
    world.publish(publisher, 1, SMALL);
    world.resume(ids[0]);
    world.run(1_000);
    world.subscribers.get_mut(&sidecar).unwrap().upstream.settings.preferred = Some(1);
    world.run(5_000);
    let feeds = &world.subscribers[&sidecar].upstream.feeds;
    assert_eq!(Vec::from_iter(feeds.values().map(|feed| feed.connection.daemon())), [Some(1)]);
    assert_got(&mut world, [ids[0]], 1);
}

#[test]
fn an_evicted_reader_skips_more_overtakers_than_it_remembers() {
    let mut world = started(mesh(2, Gaps::Never));
    world.truth.tables.subscriber.reader_flows = 0;
    world.truth.tables.buffer_bytes = 2 << 10;
    let (_, ids) = sidecar_with(&mut world, At::Only(0), 1);
    let large = world.add_publisher("news", At::Only(1), None);
    let publishers: Vec<_> = (0..16).map(|_| world.add_publisher("news", At::Only(1), None)).collect();
    slow_down(&mut world, &[1], &[0], 60);
    for _ in 0..6 {
        world.send(large, LARGE);
    }
    world.run(200);
    let (first, second) = publishers.split_at(10);
    for publisher in first {
        world.send(*publisher, SMALL);
    }
    world.run_until("ten messages have overtaken", |world| world.application_ref(ids[0]).checker.delivered.len() >= 10);
    assert!(!world.position(ids[0]).is_exact);
    let live = world.application_ref(ids[0]).feed();
    world.pause_application(ids[0], 2_500);
    for publisher in second {
        world.send(*publisher, SMALL);
    }
    world.run(2_600);
    assert_ne!(world.application_ref(ids[0]).feed(), live);
    world.finish();
    assert_eq!(world.application_ref(ids[0]).checker.arrivals.len(), 22);
}
