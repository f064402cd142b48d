//! Daemons that have fallen behind by more than they can fetch within any timeout.

use super::*;

/// How many frames of each peer a paused member still reads when it goes on.
const BUFFERED_FRAMES: usize = 40;

impl Mesh {
    /// Publishes messages of one size, each once the one before it is accepted.
    fn publish_all(&mut self, publisher: &mut Publisher, count: usize, size: usize) {
        for _ in 0..count {
            self.publish(publisher, size);
            while publisher.waiting.is_some() {
                self.run(5);
                self.confirm(publisher);
            }
        }
    }

    /// Lets each publisher publish in rounds of 40 ms. In one round of 60 its message is large, and that round differs
    /// from publisher to publisher.
    fn publish_for_seconds(&mut self, publishers: &mut [Publisher], seconds: u64) {
        const ROUND_MS: u64 = 40;
        let rounds = seconds * 1_000 / ROUND_MS;
        for round in 0..rounds {
            for (index, publisher) in publishers.iter_mut().enumerate() {
                let is_large = round % 60 == index as u64;
                self.publish(publisher, if is_large { 100_000 } else { 30 });
            }
            self.run(ROUND_MS);
            for publisher in publishers.iter_mut() {
                self.confirm(publisher);
            }
        }
    }

    /// Lets a paused member go on. Its peers have closed their sessions long ago. It reads the first frames that they
    /// had sent, then notices that the sessions are closed, and connects again.
    pub(super) fn resume(&mut self, member: usize) {
        let peers: Vec<usize> = self.peers[member].iter().map(|other| *other as usize).collect();
        for other in &peers {
            self.wires.remove(&(member, *other));
            self.close(*other, member);
            if let Some(wire) = self.wires.get_mut(&(*other, member)) {
                while wire.sent.len() > BUFFERED_FRAMES {
                    wire.sent.pop_last();
                }
            }
        }
        self.paused.remove(&member);
        self.run(10);
        for other in peers.iter() {
            self.disconnect(member, *other);
        }
        self.run(300);
        for other in peers.iter() {
            self.connect(member, *other);
        }
    }
}

/// A daemon is stopped while others publish 22 MB, and gets all of it afterwards, once and in order, however slow its
/// links are.
#[test]
fn a_daemon_that_was_stopped_gets_everything_in_order() {
    for_each_seed(0..4, |seed| {
        let mut mesh = Mesh::new(3, seed);
        mesh.settle();
        let stopped = 2;
        mesh.paused.insert(stopped);
        let mut publisher = publishers(1, 3).remove(0);
        mesh.publish_all(&mut publisher, 150, 150_000);
        let bandwidths = [50_000, 10_000, 3_000, 1_000];
        mesh.bandwidth = bandwidths[seed as usize % bandwidths.len()];
        mesh.resume(stopped);
        mesh.run(60_000);
        let member = mesh.members[stopped].as_ref().unwrap();
        let numbers: Vec<u64> = member.received.iter().map(|message| message.number).collect();
        assert_eq!(numbers, Vec::from_iter(1..=150));
        assert_eq!(member.gaps.len(), 0);
    });
}

/// A daemon is killed and starts again while others publish, with full logs. A subscriber that asks it for the last
/// seconds misses nothing.
#[test]
#[ignore = "takes long: tests/run cores"]
fn a_daemon_that_starts_again_gets_the_history_in_order() {
    // Any three consecutive seeds cover the three bandwidths.
    for_each_seed(0..3, |seed| {
        let mut mesh = Mesh::new(3, seed);
        let bandwidths = [50_000, 10_000, 5_000];
        mesh.bandwidth = bandwidths[seed as usize % bandwidths.len()];
        mesh.settle();
        let mut publishers = publishers(4, 3);
        // The fourth publisher only fills the logs.
        let mut filler = publishers.remove(3);
        mesh.publish_all(&mut filler, 190, 150_000);
        mesh.publish_for_seconds(&mut publishers, 40);
        let restarted = 1;
        assert!(mesh.engine(restarted).cx().log.start() > 1, "the logs must be full");
        mesh.kill(restarted);
        mesh.publish_for_seconds(&mut publishers, 1);
        mesh.start_since(restarted, Some(15_000));
        mesh.publish_for_seconds(&mut publishers, 10);
        mesh.run(30_000);
        assert!(mesh.accepted.len() > 3_000, "{}", mesh.accepted.len());
        mesh.check_without_loss(seed);
    });
}

/// A daemon starts again in a mesh in which little or nothing is published. The history that it reports reaches back to
/// the start of the mesh, and no further.
#[test]
fn a_daemon_that_starts_again_in_a_quiet_mesh_reports_no_gap() {
    for messages in [0, 2] {
        let mut mesh = Mesh::new(3, 1);
        let began = mesh.now;
        mesh.run(30_000);
        mesh.publish_all(&mut publishers(1, 3).remove(0), messages, 30);
        mesh.run(10_000);
        let restarted = 1;
        mesh.kill(restarted);
        mesh.run(1_000);
        mesh.start(restarted);
        mesh.run(1_000);
        let engine = &mesh.members[restarted].as_ref().unwrap().engine;
        let (logged_entries, _) = engine.logged_size();
        assert_eq!(logged_entries, messages);
        let history_ms = engine.history_ms(mesh.now);
        let age_ms = mesh.now.since(began);
        assert!(age_ms - 100 < history_ms && history_ms <= age_ms, "{messages} messages: {history_ms} of {age_ms} ms");
    }
}
