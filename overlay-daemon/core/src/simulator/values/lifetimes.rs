//! Values reach the lifetime that amnesia imposes, which is shortened here. Their keys must become unknown, and not absent.

use overlay_protocol::config::Values;
use overlay_protocol::values::{Entry, Kind, Unknown};

use super::faults::cause_fault;
use super::scene::{PAST_PROMISE_MS, Scene, deletion, draft};
use crate::seeds::for_each_seed;
use crate::simulator::ground_truth::Gaps;
use crate::simulator::network::{Crash, Host};
use crate::simulator::random::Random;
use crate::simulator::value_client::job::Job;
use crate::simulator::world::{At, World};

const AMNESIA_MS: u64 = 30_000;

fn mesh(seed: u64, daemons: usize, fanout: u32) -> Scene {
    let mut world = World::new(Random::new(seed), daemons, fanout, Gaps::Allowed);
    world.amnesia_ms = Some(AMNESIA_MS);
    Scene::in_world(world, Values { tombstone_lifetime_ms: Some(600_000), ..Values::default() }, 250)
}

fn with_ttl(key: &str, content: &str, ttl_ms: u64) -> Entry {
    Entry::new(Kind::Bytes, key, "", content.as_bytes(), Some(ttl_ms)).unwrap()
}

/// Reads a key that must have no value. Returns whether it is unknown.
fn is_unknown(scene: &mut Scene, client: Host, key: &str) -> bool {
    scene.accept(client, Job::get(key));
    let answer = scene.client(client).jobs.last_answer.as_ref().unwrap();
    assert_eq!(answer.values, []);
    answer.state.unknown == Some(Unknown::LostContent(key.parse().unwrap()))
}

#[test]
fn a_key_is_unknown_until_it_is_set_or_deleted_or_another_lifetime_has_passed() {
    let mut scene = mesh(1, 3, 6);
    let [writer, watcher] = scene.watchers("flags/*", [0, 1]);
    let bystander = scene.watcher("other/*", 1);
    let sidecar = scene.add_sidecar("none/*", At::Only(2));
    let keys = ["flags/set", "flags/deleted", "flags/left"];
    scene.accept(writer, Job::write(keys.map(|key| draft(key, "1")).into()));
    scene.write(writer, with_ttl("flags/chosen", "1", AMNESIA_MS));
    scene.pass(AMNESIA_MS + 2_000);
    for client in [writer, sidecar, sidecar] {
        assert!(keys.iter().all(|key| is_unknown(&mut scene, client, key)));
        assert!(!is_unknown(&mut scene, client, "flags/chosen"));
    }
    assert!(scene.all_stats().all(|stats| stats.values == 0 && stats.lost_contents == 3));
    assert!(scene.client(watcher).has_unknown_keys() && scene.client(watcher).values().len() == 3);
    assert!(scene.client(bystander).is_synced());

    scene.pass(PAST_PROMISE_MS);
    scene.accept(writer, Job::write(vec![draft("flags/set", "2"), deletion("flags/deleted")]));
    scene.pass(1_000);
    assert!(!is_unknown(&mut scene, sidecar, "flags/deleted") && is_unknown(&mut scene, sidecar, "flags/left"));
    scene.until("the watch is synced", |scene| scene.client(watcher).is_synced());
    assert_eq!(scene.client(watcher).values(), [("flags/set", "2")].into());
    scene.pass(2_000);
    assert!(!is_unknown(&mut scene, sidecar, "flags/left"));
}

/// A daemon with `max_lifetime_ms` makes the same tombstones as one of 0.12.
#[test]
fn a_daemon_that_ends_values_as_absent_makes_no_key_absent_at_the_others() {
    for error_ms in [-250, 250] {
        let mut scene = mesh(1, 3, 6);
        scene.configs[0].values.max_lifetime_ms = Some(AMNESIA_MS);
        scene.clock_errors[0] = error_ms;
        scene.crash(0, Crash::Process);
        scene.start(0);
        scene.pass(PAST_PROMISE_MS);
        let [writer, _] = scene.watchers("flags/*", [1, 2]);
        // The values end at different moments between the ticks of the daemons.
        for number in 0..10 {
            scene.write(writer, draft(&format!("flags/{number}"), "1"));
            scene.pass(100);
        }
        scene.pass(AMNESIA_MS + 2_000);
        assert!(scene.all_stats().all(|stats| stats.lost_contents == 10), "{error_ms}");
    }
}

#[test]
fn whatever_fails_no_value_that_nobody_has_ended_reads_as_absent() {
    let mut unknown_reads = Vec::new();
    for_each_seed(0..6, |seed| unknown_reads.push(with_any_faults(seed)));
    assert!(unknown_reads.iter().sum::<usize>() >= unknown_reads.len() / 2, "too few lost keys: {unknown_reads:?}");
}

/// Returns how often a reader's last answer said that its key is lost.
fn with_any_faults(seed: u64) -> usize {
    let mut random = Random::new(!seed);
    let daemons = 2 + random.index(4);
    let mut scene = mesh(seed, daemons, random.pick(&[2, 6]));
    let clients = [
        scene.add("flags/*", At::First(0)),
        scene.add("flags/0", At::First(1)),
        scene.add_sidecar("flags/1", At::First(random.index(daemons))),
    ];
    let mut unknown_reads = 0;
    for step in 0..100 {
        let key = format!("flags/{}", random.index(4));
        let content = step.to_string();
        let job = match random.index(20) {
            0 => Job::write(vec![deletion(&key)]),
            1 => Job::write(vec![with_ttl(&key, &content, random.pick(&[5_000, AMNESIA_MS]))]),
            2..=4 => Job::write(vec![draft(&key, &content)]),
            _ => Job::get(&key),
        };
        let client = random.pick(&clients);
        if scene.client(client).is_idle() {
            scene.queue(client, job);
        }
        scene.pass(random.within(1..3_000));
        if let Some(answer) = scene.client_mut(client).jobs.last_answer.take() {
            unknown_reads += usize::from(matches!(answer.state.unknown, Some(Unknown::LostContent(_))));
        }
        match step % 25 {
            10 | 13 => cause_fault(&mut scene),
            19 => scene.mend(),
            _ => {}
        }
    }
    scene.mend();
    scene.pass(2 * AMNESIA_MS + PAST_PROMISE_MS);
    scene.until("all keys are absent", |scene| scene.all_stats().all(|stats| stats.values + stats.lost_contents == 0));
    assert!(scene.assert_converged().is_empty());
    unknown_reads
}
