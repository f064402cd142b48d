//! Meshes of engines in virtual time, with faults from a seed. After each run every promise to
//! subscribers is checked.

mod wire;
mod mesh;
mod publisher;
mod checker;
mod subscriber;
mod scripted;

mod absence;
mod bookkeeping;
mod calm;
mod confirmations;
mod false_claims;
mod flood;
mod full_links;
mod reviews;
mod hostile;
mod hostile_members;
mod order;
mod positions;
mod restarts;
mod resuming;
mod scale;
mod slow_links;
mod stopping;
mod subscriptions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use overlay_protocol::backoff::Jitter;
use overlay_protocol::config::{Gossip, Profile};
use overlay_protocol::counts::Serial;
use overlay_protocol::identity::{Incarnation, TenantId, Topic};
use overlay_protocol::message::{Envelope, MessageId, Origin, PublisherId, PublisherNonce};
use overlay_protocol::record::{Chunk, Name, Record, split_chunks};
use overlay_protocol::status::Reason;
use overlay_protocol::time::{Millis, Time};
use overlay_protocol::topology;

use self::mesh::*;
use self::publisher::*;
use self::wire::*;
use super::ledger::{Ledger, PeerSnapshot};
use super::*;
use crate::outbox::{Source, TrafficClass};
use crate::seeds::for_each_seed;

const TENANT: TenantId = TenantId(0);
const FANOUT: u32 = 6;

/// A calm mesh: every message is everywhere within a few hops, and hardly any comes twice.
#[test]
#[ignore = "takes long: tests/run cores"]
fn a_calm_mesh_delivers_fast_and_once() {
    for members in [2, 7, 32, 100] {
        let mut mesh = Mesh::new(members, 1);
        mesh.settle();
        let mut publishers = publishers(4, members as usize);
        let mut late = 0;
        for round in 0..60 {
            let copies_before = mesh.copies;
            for publisher in &mut publishers {
                mesh.publish(publisher, 100);
            }
            mesh.run(50);
            for publisher in publishers.iter_mut() {
                mesh.confirm(publisher);
            }
            let published = (round + 1) * publishers.len();
            late += mesh.members.iter().flatten().filter(|member| member.received.len() < published).count();
            if round == 59 {
                let needed = publishers.len() as u64 * u64::from(members - 1);
                let copies = mesh.copies - copies_before;
                assert!(copies * 100 <= needed * 105, "{members}: {copies}");
            }
        }
        assert_eq!(late, 0, "{members}");
        assert_eq!(mesh.accepted.len(), 240, "{members}");
        mesh.check_without_loss(1);
    }
}

/// Daemons are killed and come back while messages of all sizes are published. No crash comes sooner than `calm_ms` after
/// a restart.
fn run_with_crashes(seed: u64, calm_ms: u64) -> Mesh {
    let members = 3 + usize::try_from(seed % 14).unwrap();
    let mut mesh = Mesh::new(u32::try_from(members).unwrap(), seed);
    mesh.settle();
    let mut publishers = publishers(3, members);
    let mut down: Option<(usize, Millis)> = None;
    let mut calm_until = mesh.now;
    for _ in 0..400 {
        mesh.publish_at_random(&mut publishers);
        match down {
            Some((member, until)) if mesh.now >= until => {
                mesh.start(member);
                calm_until = mesh.now.after(calm_ms);
                down = None;
            }
            Some(_) => {}
            None if mesh.now >= calm_until && mesh.random.below(60) == 0 => {
                let member = usize::try_from(mesh.random.below(members as u64)).unwrap();
                mesh.kill(member);
                down = Some((member, mesh.now.after(mesh.random.below(2_000))));
            }
            None if mesh.random.below(60) == 0 => {
                let a = usize::try_from(mesh.random.below(members as u64)).unwrap();
                let Some(b) = mesh.peers[a].first().map(|b| *b as usize) else { continue };
                mesh.disconnect(a, b);
                mesh.run(5);
                mesh.connect(a, b);
            }
            None => {}
        }
    }
    mesh.run(12_000);
    mesh
}

/// Gaps are allowed here, since a crash while a peer restarts may cause a needless one.
#[test]
fn whatever_fails_nothing_accepted_is_lost_repeated_or_reordered() {
    for_each_seed(0..10, |seed| {
        let mesh = run_with_crashes(seed, 0);
        assert_eq!(mesh.check(seed), 0, "seed {seed}: messages are lost");
    });
}

#[test]
fn a_crash_while_no_peer_restarts_causes_no_gap() {
    for_each_seed(0..10, |seed| run_with_crashes(seed, super::MAX_ANNOUNCE_MS).check_without_loss(seed));
}

/// A mesh is cut in two while publishers move from one half to the other, and heals later. What the other
/// half published meanwhile is delivered in order, or reported as a gap.
#[test]
#[ignore = "takes long: tests/run cores"]
fn halves_that_meet_again_reorder_nothing() {
    for_each_seed(0..6, |seed| {
        let members = 6 + usize::try_from(seed % 5).unwrap();
        let mut mesh = Mesh::new(u32::try_from(members).unwrap(), seed);
        mesh.settle();
        let mut publishers = publishers(3, members);
        let cut: Vec<(usize, usize)> =
            mesh.wires.keys().copied().filter(|(a, b)| *a < members / 2 && *b >= members / 2).collect();
        // In turn, the halves are connected for one phase and cut for two.
        for phase in 0..6 {
            match phase % 3 {
                1 => {
                    for (a, b) in &cut {
                        mesh.disconnect(*a, *b);
                    }
                }
                0 if phase > 0 => {
                    for (a, b) in &cut {
                        mesh.connect(*a, *b);
                    }
                }
                _ => {}
            }
            for publisher in publishers.iter_mut() {
                publisher.at = (publisher.at + members / 2) % members;
            }
            for _ in 0..40 {
                for publisher in publishers.iter_mut() {
                    mesh.publish(publisher, 50);
                }
                let ms = mesh.random.below(200);
                mesh.run(ms);
                for publisher in publishers.iter_mut() {
                    mesh.confirm(publisher);
                }
            }
        }
        for (a, b) in cut.iter() {
            mesh.connect(*a, *b);
        }
        mesh.run(12_000);
        mesh.check(seed);
    });
}

/// Nothing that an evicted message shared keeps it in memory.
#[test]
fn an_evicted_message_with_headers_is_freed() {
    let mut test = scripted::Scripted::new(1);
    let (envelope, payload) = scripted::message(1);
    let envelope = Envelope { headers: Bytes::from_static(b"text/plain"), ..Arc::unwrap_or_clone(envelope) };
    test.push_numbered(scripted::LINK_A, 1, &(envelope.into(), payload));
    let message = Arc::downgrade(&test.delivered().remove(0));
    test.run(3 * test.engine.cx().config.dedupe_window_ms);
    // A queue keeps a few empty slots.
    let log = &test.engine.cx().log;
    assert!(message.upgrade().is_none() && log.id_footprint() < 100 && log.memory() - log.id_footprint() < 100);
}

#[test]
fn the_repeat_of_an_evicted_message_is_accepted_only_if_a_peer_has_had_it() {
    let mut test = scripted::Scripted::new(1);
    let publish = |test: &mut scripted::Scripted, (envelope, payload): &scripted::Published| {
        let time = Time { now: test.now, unix_ms: 0 };
        let outcome = test.engine.publish(TENANT, Envelope::clone(envelope), payload.clone(), time, &mut test.out);
        outcome.map(|(_, is_confirmed)| is_confirmed)
    };
    let of_peer = scripted::message(1);
    let only_here = scripted::message(2);
    test.push_numbered(scripted::LINK_A, 1, &of_peer);
    assert_eq!(publish(&mut test, &only_here), Ok(false));

    test.run(test.engine.cx().config.dedupe_window_ms + 2_000);
    assert_eq!(test.engine.cx().log.len(), 0);
    assert_eq!(publish(&mut test, &of_peer), Ok(true));
    test.sent(scripted::LINK_A);
    assert_eq!(publish(&mut test, &only_here), Ok(false));
    assert!(test.sent(scripted::LINK_A).iter().any(|record| matches!(record, Record::Numbered { .. })));
}
