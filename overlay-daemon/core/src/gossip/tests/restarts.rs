//! One daemon after another restarts under a steady load and with full logs, as in every rolling update.

use super::*;

/// Milliseconds for which a daemon is away.
const DOWN_MS: u64 = 300;

/// A log that is full after some seconds.
fn small_log() -> Gossip {
    Gossip { dedupe_window_ms: 10_000, store_bytes: 1 << 20, ..Gossip::defaults(Profile::Micronode) }
}

/// Two publishers, both at this member.
fn two_publishers_at(member: usize) -> Vec<Publisher> {
    let mut publishers = publishers(2, 2);
    for publisher in &mut publishers {
        publisher.at = member;
    }
    publishers
}

impl Mesh {
    /// Lets `ms` milliseconds pass, in which each of the publishers publishes every 20 ms.
    fn publish_steadily(&mut self, publishers: &mut [Publisher], ms: u64) {
        let end = self.now.after(ms);
        while self.now < end {
            for publisher in &mut *publishers {
                let size = [10, 300, 2_000][usize::try_from(self.random.below(3)).unwrap()];
                self.publish(publisher, size);
            }
            self.run(20);
            for publisher in publishers.iter_mut() {
                self.confirm(publisher);
            }
        }
    }

    /// Restarts some members at once. Their subscribers resume a second before the daemons were gone.
    fn restart(&mut self, members: &[usize], publishers: &mut [Publisher]) {
        let resumes_at = self.now.before(1_000);
        for member in members.iter() {
            self.kill(*member);
        }
        self.publish_steadily(publishers, DOWN_MS);
        for member in members.iter() {
            self.start_since(*member, Some(self.now.since(resumes_at)));
        }
    }
}

#[test]
#[ignore = "takes long: tests/run cores"]
fn restarts_of_a_busy_mesh_hold_nobody_up() {
    for (members, restarts) in [(2, 4), (3, 6), (5, 10), (16, 8), (100, 2)] {
        let mut mesh = Mesh::with_config(members, 1, small_log());
        mesh.settle();
        let members = members as usize;
        let mut publishers = publishers(2, members);
        mesh.publish_steadily(&mut publishers, 15_000);
        assert!(mesh.members.iter().flatten().all(|member| member.engine.cx().log.start() > 1), "logs are full");
        for restart in 0..restarts {
            // If two return together, one finds a peer that has nothing either.
            let at_once = if members > 3 && restart % 3 == 2 { 2 } else { 1 };
            let restarted: Vec<usize> = (0..at_once).map(|next| (restart * 7 + next) % members).collect();
            mesh.restart(&restarted, &mut publishers);
            mesh.publish_steadily(&mut publishers, 3_000);
        }
        mesh.run(2_000);
        // Two peers that crash together may have taken a message with them, so there may be gaps.
        assert_eq!(mesh.check(1), 0, "{members} daemons");
        assert!(members > 3 || mesh.members.iter().flatten().all(|member| member.gaps.is_empty()));
        let silence_ms = mesh.longest_silence_ms;
        assert!(silence_ms < DOWN_MS + 1_000, "{members} daemons: nothing came for {silence_ms} ms");
    }
}

/// On a busy machine, the peer that is asked first may lack the last seconds, and the new daemon may stall too.
#[test]
#[ignore = "takes long: tests/run cores"]
fn a_peer_that_lags_leaves_no_hole_in_the_history() {
    for_each_seed(0..10, |seed| {
        // The stalls have their own generator, so that they don't depend on the traffic.
        let mut stalls = Jitter::new(!seed);
        let mut mesh = Mesh::with_config(5, seed, Gossip::defaults(Profile::Micronode));
        mesh.settle();
        let mut publishers = two_publishers_at(3);
        mesh.publish_steadily(&mut publishers, 9_000);
        let laggard = 0;
        let newcomer = 2;
        mesh.paused.insert(laggard);
        mesh.publish_steadily(&mut publishers, 3_000);
        assert!(mesh.engine(laggard).logged_size().0 < mesh.engine(3).logged_size().0, "the peer must lag");
        mesh.speed = 1;
        mesh.bandwidth = 150 + stalls.below(600);
        mesh.restart(&[newcomer], &mut publishers);
        let stalling_newcomer = (seed % 2 == 1).then_some(newcomer);
        for (paused, max_ms) in [(Some(laggard), 2_500), (None, 1_000), (stalling_newcomer, 2_000), (None, 5_000)] {
            mesh.paused = paused.into_iter().collect();
            let ms = stalls.below(max_ms);
            mesh.publish_steadily(&mut publishers, ms);
        }
        mesh.run(20_000);
        mesh.check_without_loss(seed);
    });
}

/// Two daemons return one right after the other, so that one may ask a peer that has only a part of the history.
#[test]
#[ignore = "takes long: tests/run cores"]
fn a_daemon_gets_the_whole_history_beside_one_that_starts_too() {
    for_each_seed(0..4, |seed| {
        let mut mesh =
            Mesh::with_config(5, seed, Gossip { dedupe_window_ms: 40_000, store_bytes: 8 << 20, ..small_log() });
        mesh.settle();
        let mut publishers = two_publishers_at(3);
        mesh.publish_steadily(&mut publishers, 42_000);
        mesh.bandwidth = 1_500 + mesh.random.below(2_000);
        let first_newcomer = 0;
        let second_newcomer = 2;
        mesh.restart(&[first_newcomer], &mut publishers);
        mesh.restart(&[second_newcomer], &mut publishers);
        mesh.publish_steadily(&mut publishers, 8_000);
        mesh.run(2_000);
        assert_eq!(mesh.check(seed), 0);
        let engine = &mesh.members[second_newcomer].as_ref().unwrap().engine;
        assert!(engine.stats().grafts < 200, "{:?}", engine.stats());
        let log = &engine.cx().log;
        let oldest = log.at(log.start()).unwrap();
        assert!(mesh.now.since(oldest.published_at()) > 39_000);
    });
}

/// A machine without spare processor time: everybody stalls at random, and the sessions of a daemon that starts come up
/// one by one, and are replaced when both sides have dialed.
#[test]
#[ignore = "takes long: tests/run cores"]
fn restarts_on_a_starved_machine_lose_nothing() {
    for_each_seed(0..2, |seed| {
        let mut stalls = Jitter::new(!seed);
        let mut mesh =
            Mesh::with_config(5, seed, Gossip { dedupe_window_ms: 40_000, store_bytes: 6 << 20, ..small_log() });
        mesh.settle();
        let mut publishers = publishers(3, 2);
        mesh.publish_steadily(&mut publishers, 35_000);
        mesh.speed = 2;
        mesh.bandwidth = 1_000 + stalls.below(4_000);
        for member in [2, 3, 4, 2, 3, 4] {
            mesh.restart(&[member], &mut publishers);
            let others: Vec<usize> = (0..5).filter(|other| *other != member).collect();
            for other in others.iter() {
                mesh.disconnect(member, *other);
            }
            let first = stalls.below(4) as usize;
            for step in 0..30 {
                // The four sessions come up one by one, and then the first two are replaced.
                if step < 6 {
                    let peer = others[(first + step) % 4];
                    mesh.disconnect(member, peer);
                    mesh.connect(member, peer);
                }
                mesh.paused.clear();
                for other in 2..5 {
                    if stalls.below(3) == 0 {
                        mesh.paused.insert(other);
                    }
                }
                let ms = stalls.below(500);
                mesh.publish_steadily(&mut publishers, ms);
            }
            mesh.paused.clear();
            mesh.publish_steadily(&mut publishers, 3_000);
            let gaps: Vec<usize> = mesh.members.iter().flatten().map(|member| member.gaps.len()).collect();
            assert_eq!(gaps, [0; 5], "after the restart of {member} at {:?}", mesh.now);
        }
        mesh.run(5_000);
        mesh.check_without_loss(seed);
    });
}

/// A machine sleeps for longer than it could fetch message by message. Its subscriber gets everything that is left, in
/// order, and new messages soon.
#[test]
#[ignore = "takes long: tests/run cores"]
fn a_daemon_that_slept_catches_up_at_once() {
    let sleeper = 2;
    for (asleep_ms, is_complete) in [(1_000, true), (6_000, true), (20_000, true), (60_000, false)] {
        let mut mesh =
            Mesh::with_config(4, 1, Gossip { dedupe_window_ms: 30_000, store_bytes: 4 << 20, ..small_log() });
        mesh.settle();
        let mut publishers = publishers(3, 4);
        for publisher in publishers.iter_mut().filter(|publisher| publisher.at == sleeper) {
            publisher.at = 0;
        }
        mesh.publish_steadily(&mut publishers, 10_000);
        mesh.paused.insert(sleeper);
        mesh.publish_steadily(&mut publishers, asleep_ms);
        let woke_at = mesh.now;
        mesh.resume(sleeper);
        mesh.publish_steadily(&mut publishers, 3_000);
        mesh.run(1_000);
        let lost = mesh.check(1);
        let member = mesh.members[sleeper].as_ref().unwrap();
        assert_eq!(lost == 0, is_complete, "{asleep_ms}");
        assert_eq!(member.gaps.is_empty(), is_complete, "{asleep_ms}");
        assert_eq!(member.engine.stats().lost == 0, is_complete, "{asleep_ms}");
        assert!(member.received_at.since(woke_at) > 2_500, "{asleep_ms}: it gets new messages");
    }
}
