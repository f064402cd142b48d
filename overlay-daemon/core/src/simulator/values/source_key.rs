//! A single key has a source, as that of a ConfigMap does. It must be unknown, and not absent, when the mesh has lost it.

use overlay_protocol::config::Values;
use overlay_protocol::values::Unknown;

use super::faults::cause_fault;
use super::scene::{PAST_PROMISE_MS, Scene, Shape, deletion, draft};
use crate::seeds::for_each_seed;
use crate::simulator::network::Host;
use crate::simulator::random::Random;
use crate::simulator::value_client::job::{CONFIG_KEY, Job};
use crate::simulator::world::At;

fn values() -> Values {
    Values { sources: vec![CONFIG_KEY.parse().unwrap()], ..Values::default() }
}

/// Reads a key that must have no value. Returns whether it waits for its source.
fn is_unknown(scene: &mut Scene, client: Host, key: &str) -> bool {
    scene.accept(client, Job::get(key));
    let answer = scene.client(client).jobs.last_answer.as_ref().unwrap();
    assert_eq!(answer.values, []);
    answer.state.unknown == Some(Unknown::Unfilled(key.parse().unwrap()))
}

#[test]
fn the_key_is_unknown_after_the_whole_mesh_has_restarted_until_it_is_written() {
    let mut scene = Scene::mesh_with(3, values());
    let [source, watcher] = scene.watchers("conf/*", [0, 1]);
    let sidecar = scene.add_sidecar(CONFIG_KEY, At::Only(2));
    assert!(is_unknown(&mut scene, source, CONFIG_KEY));
    scene.write(source, draft(CONFIG_KEY, "1"));
    scene.pass(PAST_PROMISE_MS);
    assert!(scene.client(watcher).is_synced() && scene.client(sidecar).is_synced());

    scene.restart_all();
    scene.pass(30_000);
    for client in [watcher, sidecar] {
        assert!(is_unknown(&mut scene, client, CONFIG_KEY));
        assert!(!is_unknown(&mut scene, client, "conf/apple"));
        assert!(scene.client(client).has_unknown_keys());
        assert_eq!(scene.client(client).values(), [(CONFIG_KEY, "1")].into());
    }
    scene.write(source, draft(CONFIG_KEY, "2"));
    scene.pass(PAST_PROMISE_MS);
    assert!(scene.client(watcher).is_synced() && scene.client(sidecar).is_synced());

    scene.write(source, deletion(CONFIG_KEY));
    scene.pass(PAST_PROMISE_MS);
    assert!(!is_unknown(&mut scene, sidecar, CONFIG_KEY));
}

#[test]
fn a_replace_or_fill_makes_no_mark_of_the_key() {
    let mut scene = Scene::mesh_with(3, values());
    let client = scene.writer(0);
    scene.accept(client, Job::replace(vec![draft("conf/other", "1")], "conf/*"));
    scene.queue(client, Job::fill(Vec::new(), CONFIG_KEY));
    scene.outcome(client);
    assert!(is_unknown(&mut scene, client, CONFIG_KEY));
}

#[test]
fn whatever_fails_no_reader_is_synced_without_the_last_write_of_the_key() {
    let mut checked = Vec::new();
    for_each_seed(0..6, |seed| checked.push(with_any_faults(seed)));
    assert!(checked.iter().sum::<usize>() >= 5 * checked.len(), "too few comparisons: {checked:?}");
}

/// Returns how many pairs of a reader and a write were compared.
fn with_any_faults(seed: u64) -> usize {
    let mut random = Random::new(!seed);
    let daemons = 2 + random.index(4);
    let mut scene = Scene::new(seed, Shape { daemons, fanout: random.pick(&[2, 6]) }, values());
    let source = scene.add(CONFIG_KEY, At::First(0));
    let readers = [
        scene.add("conf/*", At::First(1)),
        scene.add("none/*", At::Only(random.index(daemons))),
        scene.add_sidecar("none/*", At::First(random.index(daemons))),
    ];
    for step in 0..100 {
        // The source is slow to repair its key, so that readers see the time in between.
        if random.one_in(8) && scene.client(source).is_idle() {
            scene.send(source, vec![draft(CONFIG_KEY, &step.to_string())]);
        }
        for reader in readers {
            if scene.client(reader).is_idle() {
                scene.queue(reader, Job::get(CONFIG_KEY));
            }
        }
        scene.pass(random.within(1..3_000));
        match step % 25 {
            5 | 8 | 11 => cause_fault(&mut scene),
            15 if random.one_in(3) => scene.restart_all(),
            15 => scene.mend(),
            _ => {}
        }
    }
    scene.mend();
    scene.pass(45_000);
    scene.write(source, draft(CONFIG_KEY, "last"));
    scene.pass(PAST_PROMISE_MS);
    assert_eq!(scene.assert_converged()[CONFIG_KEY], "last");
    assert!(scene.client(readers[0]).is_synced());
    scene.checked()
}
