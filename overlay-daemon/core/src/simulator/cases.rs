//! Directed scenarios for the cases in which a message is most easily lost without a gap, or a gap is reported without
//! a loss: partitions, restarts, full logs, and publishers that move.

use overlay_protocol::counts::Cause;
use overlay_protocol::identity::TenantId;

use super::application::UNTIL_RESUMED;
use super::directed::{
    ApplicationPair, NEWS, assert_cause, assert_got, assert_got_with_gap, five, leave_both, started, subscribe,
};
use super::ground_truth::{Gaps, MessageIndex};
use super::network::{Crash, Host};
use super::publisher::{LARGE, SMALL, Workload};
use super::world::{At, World};

const ALL: &[Host] = &[0, 1, 2, 3, 4];
/// The two sides of a partition.
const THREE: &[Host] = &[0, 1, 2];
const TWO: &[Host] = &[3, 4];

/// Ten messages are published on one side of a partition of a minute, while `meanwhile` happens on the other.
fn partition_of_a_minute(meanwhile: impl Fn(&mut World, ApplicationPair)) {
    let mut world = started(five(Gaps::Never));
    let far = subscribe(&mut world, NEWS, At::Only(4));
    let publisher = world.add_publisher("news", At::Only(0), None);
    world.cut(THREE, TWO);
    world.publish(publisher, 10, SMALL);
    world.run(40_000);
    assert_cause(&mut world, far, Some(Cause::Partition));
    meanwhile(&mut world, far);
    world.run(15_000);
    let coverage = world.finish();
    assert_eq!(coverage.delivered, 20);
    assert_got(&mut world, far, 10);
}

#[test]
fn an_application_that_resumes_during_a_partition_gets_everything() {
    partition_of_a_minute(|world, far| leave_both(world, far, 1_000));
}

#[test]
fn an_application_whose_daemon_restarts_during_a_partition_gets_everything() {
    partition_of_a_minute(|world, _| {
        world.stop(4);
        world.start(4);
    });
}

#[test]
fn the_first_messages_of_a_publisher_that_moves_across_a_cut_are_delivered_or_reported() {
    let mut world = started(five(Gaps::AfterMoves));
    let near = subscribe(&mut world, NEWS, At::Only(1));
    let far = subscribe(&mut world, NEWS, At::Only(4));
    world.cut(THREE, TWO);
    let publisher = world.add_publisher("news", At::First(0), None);
    world.publish(publisher, 5, SMALL);
    world.move_client(publisher, 3);
    world.publish(publisher, 5, SMALL);
    world.run(14_000);
    let coverage = world.finish();
    assert_eq!(coverage.delivered + coverage.reported, 40);
    assert_got(&mut world, near, 10);
    assert!(far.iter().all(|id| world.application(*id).checker.delivered.len() >= 5));
}

/// One message is published on one side of a partition, and is gone before that heals.
fn last_message_is_lost(mut world: World, lose: impl Fn(&mut World)) -> World {
    let far = subscribe(&mut world, NEWS, At::Only(4));
    let publisher = world.add_publisher("news", At::Only(0), None);
    world.publish(publisher, 1, SMALL);
    world.run(2_000);
    world.cut(&[0, 1], &[2, 3, 4]);
    world.publish(publisher, 1, SMALL);
    lose(&mut world);
    let coverage = world.finish();
    assert_eq!(coverage.delivered, 2);
    assert_eq!(coverage.reported, 2);
    assert_eq!(coverage.exempt, 0);
    assert_got_with_gap(&mut world, far, 1);
    world
}

#[test]
fn a_last_message_that_expires_during_a_partition_is_reported() {
    let world = last_message_is_lost(started(five(Gaps::Allowed)), |world| world.run(140_000));
    assert_eq!(world.daemons[&4].core.gossip_stats().lost, 1);
}

#[test]
fn a_last_message_that_a_full_store_evicts_during_a_partition_is_reported() {
    let mut world = five(Gaps::Allowed);
    for config in &mut world.configs {
        config.gossip.store_bytes = 1 << 20;
    }
    last_message_is_lost(started(world), |world| {
        let bulk = world.add_publisher("bulk", At::Only(1), None);
        world.publish(bulk, 30, LARGE);
        world.run(25_000);
    });
}

#[test]
fn a_last_message_whose_holders_are_both_killed_is_reported() {
    last_message_is_lost(started(five(Gaps::Allowed)), |world| {
        world.crash_together(&[0, 1], Crash::Process);
        world.run(20_000);
    });
}

#[test]
fn a_subscriber_that_reaches_no_daemon_says_so() {
    let mut world = started(five(Gaps::Never));
    let deaf = subscribe(&mut world, NEWS, At::First(4));
    let publisher = world.add_publisher("news", At::Only(0), None);
    world.cut(&deaf.map(|id| id.host), ALL);
    world.publish(publisher, 3, SMALL);
    world.run(90_000);
    assert_cause(&mut world, deaf, Some(Cause::Disconnected));
    let coverage = world.finish();
    assert!(coverage.not_current >= 2 * 80);
    assert_got(&mut world, deaf, 3);
}

#[test]
fn a_subscriber_leaves_a_daemon_without_peers_or_says_that_it_is_isolated() {
    let mut world = started(five(Gaps::Never));
    let bound = subscribe(&mut world, NEWS, At::Only(4));
    let free = subscribe(&mut world, NEWS, At::First(4));
    let publisher = world.add_publisher("news", At::Only(0), None);
    world.cut(&[4], &[0, 1, 2, 3]);
    world.publish(publisher, 3, SMALL);
    world.run(30_000);
    assert_cause(&mut world, bound, Some(Cause::Isolated));
    assert_cause(&mut world, free, None);
    assert_got(&mut world, free, 3);
    world.run(60_000);
    let coverage = world.finish();
    assert_eq!(coverage.delivered, 12);
}

#[test]
fn a_subscriber_that_follows_its_publisher_across_a_cut_gets_no_gap_for_what_it_has() {
    let mut world = started(five(Gaps::AfterMoves));
    let moving = subscribe(&mut world, NEWS, At::First(1));
    let publisher = world.add_publisher("news", At::First(0), None);
    world.publish(publisher, 1, SMALL);
    world.run(2_000);
    world.cut(THREE, TWO);
    world.publish(publisher, 10, SMALL);
    world.run(2_000);
    world.cut(&[moving[0].host, moving[1].host, publisher], THREE);
    world.run(25_000);
    world.publish(publisher, 1, SMALL);
    world.run(10_000);
    let coverage = world.finish();
    assert_eq!(coverage.delivered, 24);
    assert_eq!(moving.map(|id| world.application(id).checker.missed()), [0; 2]);
}

#[test]
fn a_quiet_topic_has_no_gap_when_other_topics_fill_the_logs() {
    let mut world = five(Gaps::Never);
    for config in &mut world.configs {
        config.gossip.dedupe_entries = 64;
    }
    let mut world = started(world);
    let quiet = subscribe(&mut world, NEWS, At::First(4));
    let publisher = world.add_publisher("news", At::Only(0), None);
    world.publish(publisher, 1, SMALL);
    world.run(5_000);
    leave_both(&mut world, quiet, UNTIL_RESUMED);
    let bulk = world.add_publisher("bulk", At::Only(1), None);
    world.publish(bulk, 200, SMALL);
    world.run(150_000);
    world.stop(4);
    world.start(4);
    world.await_ready();
    for id in quiet {
        world.move_client(id.host, 4);
    }
    let coverage = world.finish();
    assert_eq!(coverage.resumptions, 2);
    assert_got(&mut world, quiet, 1);
}

#[test]
fn resuming_at_the_first_position_brings_no_history() {
    let mut world = started(five(Gaps::Never));
    let publisher = world.add_publisher("news", At::Only(0), None);
    world.publish(publisher, 5, SMALL);
    world.run(35_000);
    world.stop(4);
    world.start(4);
    let late = subscribe(&mut world, NEWS, At::First(4));
    world.publish(publisher, 2, SMALL);
    world.run(1_000);
    for id in late {
        world.move_client(id.host, 2);
        world.application(id).rewinds = true;
        world.leave(id, 1_000);
    }
    let coverage = world.finish();
    assert_eq!(coverage.history, 10);
    // They have stayed with the starting daemon, so their first positions are only times, which resume with a gap.
    assert_got_with_gap(&mut world, late, 2);
}

#[test]
fn an_origin_that_starts_on_the_other_side_of_a_partition_is_counted() {
    let mut world = started(five(Gaps::Never));
    let far = subscribe(&mut world, NEWS, At::Only(4));
    world.stop(0);
    world.cut(&[0, 1], &[2, 3, 4]);
    world.start(0);
    let publisher = world.add_publisher("news", At::Only(0), None);
    world.run(5_000);
    world.publish(publisher, 3, SMALL);
    world.run(40_000);
    world.assert_not_current();
    let coverage = world.finish();
    assert_eq!(coverage.delivered, 6);
    assert_got(&mut world, far, 3);
}

/// While a pair of applications is away, a daemon restarts, accepts three messages, and restarts again.
fn origin_comes_and_goes(world: &mut World, away_ms: u64) -> ApplicationPair {
    let away = subscribe(world, NEWS, At::Only(4));
    let publisher = world.add_publisher("news", At::Only(0), None);
    leave_both(world, away, UNTIL_RESUMED);
    for count in [3, 0] {
        world.stop(0);
        world.start(0);
        world.await_ready();
        world.publish(publisher, count, SMALL);
    }
    world.run(away_ms);
    let coverage = world.finish();
    assert_eq!(coverage.delivered + coverage.reported, 6);
    away
}

#[test]
fn an_origin_that_starts_and_ends_while_a_subscriber_is_away_is_delivered_or_reported() {
    let mut world = started(five(Gaps::Never));
    let within_retention = origin_comes_and_goes(&mut world, 30_000);
    assert_got(&mut world, within_retention, 3);

    let mut world = started(five(Gaps::Allowed));
    let beyond_retention = origin_comes_and_goes(&mut world, 200_000);
    assert_got_with_gap(&mut world, beyond_retention, 0);
}

#[test]
fn an_ack_that_comes_late_from_a_paused_daemon_accepts_nothing_that_is_lost() {
    for paused_ms in [1_000, 2_900, 8_000, 14_000, 20_000] {
        let mut world = started(five(Gaps::Allowed));
        let far = subscribe(&mut world, NEWS, At::Only(4));
        let publisher = world.add_publisher("news", At::Only(0), None);
        world.publish(publisher, 1, SMALL);
        world.run(2_000);
        // Only daemon 1 can confirm the message, and then its origin is paused with the Ack in its socket.
        world.cut(&[0], &[2, 3, 4]);
        world.pause(1);
        world.send(publisher, SMALL);
        world.run(200);
        world.pause(0);
        world.run(paused_ms);
        world.unpause(1);
        world.run(paused_ms);
        world.unpause(0);
        world.run(200);
        world.crash(0, Crash::Machine);
        let coverage = world.finish();
        assert_eq!(coverage.delivered, 2 * world.truth.accepted.len() as u64, "after {paused_ms} ms");
        assert!(far.iter().all(|id| world.application(*id).checker.missed() == 0));
    }
}

#[test]
fn a_small_message_that_overtakes_a_large_one_before_their_origin_crashes_causes_no_gap() {
    let mut overtaken = 0;
    for crash_after_ms in [50, 200, 400, 700, 1_500] {
        let mut world = five(Gaps::Never);
        world.network.bytes_per_ms = 1_000;
        world.network.max_latency_ms = 2;
        let mut world = started(world);
        subscribe(&mut world, NEWS, At::Only(4));
        let first = world.add_publisher("news", At::Only(0), None);
        let second = world.add_publisher("news", At::Only(0), None);
        world.publish(first, 1, SMALL);
        world.publish(second, 1, SMALL);
        let large = world.send(first, 1_000_000);
        world.run(1_020);
        let small = world.send(second, SMALL);
        world.run(crash_after_ms);
        world.crash(0, Crash::Process);
        world.run(20_000);
        let is_accepted = |index: MessageIndex| world.truth.messages[index].accepted_at.is_some();
        if is_accepted(small) && !is_accepted(large) {
            overtaken += 1;
        }
        world.assert_current();
        let coverage = world.finish();
        assert_eq!(coverage.delivered, 2 * world.truth.accepted.len() as u64);
    }
    assert!(overtaken > 0);
}

#[test]
fn a_message_that_is_repeated_at_a_second_origin_is_delivered_once() {
    let mut world = started(five(Gaps::Never));
    let far = subscribe(&mut world, NEWS, At::Only(4));
    let publisher = world.add_publisher("news", At::First(0), None);
    world.publish(publisher, 1, SMALL);
    // The first origin passes the message on, but its answer is lost. The second one has not seen it.
    world.cut_one_way(&[0], &[publisher]);
    world.cut(&[0, 1], &[2, 3, 4]);
    world.cut(&[publisher], &[1]);
    world.publish(publisher, 2, SMALL);
    world.run(5_000);
    world.heal();
    world.run(20_000);
    let near = subscribe(&mut world, NEWS, At::Only(1));
    world.application(far[0]).rewinds = true;
    world.leave(far[0], 0);
    world.finish();
    assert_got(&mut world, far, 3);
    assert!(near.iter().all(|id| world.application(*id).checker.gaps.is_empty()));
}

#[test]
fn a_tenant_that_only_some_daemons_carry_is_complete_and_holds_up_no_other() {
    let mut world = five(Gaps::Never);
    for config in &mut world.configs[..3] {
        config.overlay.tenants.push(TenantId(1));
    }
    world.start_all();
    world.run(10_000);
    let all = subscribe(&mut world, NEWS, At::Only(4));
    let news = world.add_publisher("news", At::Only(0), None);
    world.tenant = TenantId(1);
    let some = subscribe(&mut world, &["rare"], At::Only(2));
    let rare = world.add_publisher("rare", At::Only(0), None);
    let publish_on_both = |world: &mut World| {
        for publisher in [rare, news, rare, news] {
            world.publish(publisher, 1, SMALL);
        }
        world.run(20_000);
    };
    publish_on_both(&mut world);
    world.assert_current();
    world.cut(&[0, 1], &[2, 3, 4]);
    publish_on_both(&mut world);
    world.assert_not_current();
    world.heal();
    world.run(30_000);
    world.stop(2);
    world.start(2);
    world.run(5_000);
    world.publish(rare, 1, SMALL);
    world.run(30_000);
    world.assert_current();
    assert_got(&mut world, all, 4);
    assert_got(&mut world, some, 5);
}

#[test]
fn a_restart_of_the_whole_mesh_is_one_gap() {
    let mut world = started(five(Gaps::Allowed));
    let both = subscribe(&mut world, NEWS, At::First(4));
    let publisher = world.add_publisher("news", At::First(0), None);
    world.cut(&both.map(|id| id.host), ALL);
    world.publish(publisher, 2, SMALL);
    world.crash_together(ALL, Crash::Process);
    world.heal();
    world.start_all();
    world.run(40_000);
    assert_eq!(both.map(|id| world.application(id).checker.gaps.len()), [1; 2]);
    let newcomer = world.add_publisher("news", At::First(0), None);
    world.publish(newcomer, 1, SMALL);
    let coverage = world.finish();
    assert_eq!(coverage.delivered, 2);
    assert_eq!(coverage.reported, 4);
    assert_eq!(coverage.gaps, 2);
}

/// Restarts the daemons in turn. One pair of applications stays, and one is away from before the first restart.
fn restart_many_times(restarts: usize) {
    let mut world = five(Gaps::Allowed);
    for config in &mut world.configs {
        config.drain.delay_ms = 200;
    }
    let mut world = started(world);
    let staying = subscribe(&mut world, NEWS, At::First(4));
    let away = subscribe(&mut world, NEWS, At::First(4));
    leave_both(&mut world, away, UNTIL_RESUMED);
    let workload = Workload { every_ms: 5_000, large_one_in: u64::MAX, sends_once: true };
    world.add_publisher("news", At::First(0), Some(workload));
    for restart in 0..restarts {
        let host = restart % 5;
        let crashes = world.random().one_in(4);
        if crashes {
            world.crash(host, Crash::Process);
        } else {
            world.stop(host);
        }
        world.start(host);
        world.await_ready();
        // Positions become shorter only at a daemon that has been current for 10 s.
        world.run(if restart % 50 == 49 { 30_000 } else { 1_500 });
    }
    let coverage = world.finish();
    assert!(
        coverage.reported > 0 && coverage.delivered >= restarts as u64 / 2 && coverage.short_positions > 0,
        "{coverage:?}"
    );
    assert_eq!(staying.map(|id| world.application(id).checker.gaps.len()), [0; 2]);
}

#[test]
#[ignore = "takes long: tests/run cores"]
fn positions_stay_short_through_a_hundred_restarts() {
    restart_many_times(100);
}

#[test]
#[ignore = "it takes 20 minutes or more"]
fn a_position_from_before_the_oldest_retirement_gets_a_gap() {
    restart_many_times(4_500);
}
