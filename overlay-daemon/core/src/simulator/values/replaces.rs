//! Tests replaces. After one, a prefix has exactly the keys that its source read, and what others have written since.

use overlay_protocol::config::Values;
use overlay_protocol::values::{Entry, Kind, Unfilled, Unknown};

use super::scene::{PAST_PROMISE_MS, Scene, deletion, draft, drafts};
use crate::simulator::network::Host;
use crate::simulator::value_client::job::{Job, Outcome, REVOKED};
use crate::simulator::world::At;

fn keys(scene: &Scene, watcher: Host) -> Vec<&str> {
    scene.client(watcher).values().into_keys().collect()
}

fn unfilled(scene: &Scene, watcher: Host) -> Option<Unfilled> {
    scene.client(watcher).state()?.unfilled
}

#[test]
fn what_others_write_while_the_source_reads_stays() {
    for prefix in [REVOKED, "flags/*"] {
        let mut scene = Scene::mesh(3);
        let [source, service] = scene.watchers(prefix, [0, 2]);
        let key = |name: &str| prefix.replace('*', name);
        let old = |names: &[&str]| names.iter().map(|name| draft(&key(name), "old")).collect();
        scene.accept(source, Job::replace(old(&["changed", "deleted", "dropped", "same"]), prefix));
        scene.queue(source, Job::slow_replace(old(&["changed", "deleted", "same"]), prefix, 5_000));
        scene.pass(1_000);
        scene.write(service, deletion(&key("deleted")));
        scene.write(service, draft(&key("changed"), "new"));
        scene.write(service, draft(&key("added"), "new"));
        scene.await_accepted(source);
        scene.pass(PAST_PROMISE_MS);
        let expected = [("added", "new"), ("changed", "new"), ("same", "old")];
        assert_eq!(scene.assert_converged(), expected.map(|(name, content)| (key(name), content.to_owned())).into());
        assert!(scene.client(service).is_synced());
    }
}

#[test]
fn a_key_that_the_replacing_daemon_has_never_seen_is_deleted_when_it_arrives() {
    let mut scene = Scene::mesh(4);
    let [near, far] = scene.watchers("flags/*", [0, 3]);
    scene.cut(&[0, 1], &[2, 3]);
    scene.write(far, draft("flags/earlier", "1"));
    scene.pass(1_000);
    scene.accept(near, Job::replace(vec![draft("flags/listed", "1")], "flags/*"));
    scene.pass(1_000);
    scene.write(far, draft("flags/later", "1"));
    scene.heal();
    scene.pass(20_000);
    assert_eq!(keys(&scene, far), ["flags/later", "flags/listed"]);
    assert_eq!(scene.assert_converged().len(), 2);
}

#[test]
fn of_two_sources_the_one_that_began_to_read_later_wins() {
    let mut scene = Scene::mesh(3);
    let [slow, quick] = scene.watchers(REVOKED, [0, 2]);
    scene.queue(slow, Job::slow_replace(drafts("revoked/", 0..3), REVOKED, 5_000));
    scene.pass(1_000);
    scene.accept(quick, Job::replace(drafts("revoked/", 2..4), REVOKED));
    scene.await_accepted(slow);
    scene.pass(PAST_PROMISE_MS);
    assert_eq!(keys(&scene, slow), ["revoked/2", "revoked/3"]);
}

#[test]
fn a_replace_fails_if_the_mesh_has_forgotten_since_its_source_began_to_read() {
    let mut scene = Scene::mesh(3);
    let source = scene.watcher(REVOKED, 0);
    scene.queue(source, Job::slow_replace(drafts("revoked/", 0..3), REVOKED, 20_000));
    scene.pass(2_000);
    scene.restart_all();
    assert!(matches!(scene.outcome(source), Outcome::Refused(why) if why.contains("take a new version")));
    assert_eq!(scene.stats(0).values, 0);
    assert_eq!(unfilled(&scene, source), Some(Unfilled::NeverFilled));
}

#[test]
fn an_open_watcher_gets_back_only_those_lost_keys_that_a_replace_has() {
    let mut scene = Scene::mesh(3);
    let [source, watcher] = scene.watchers("flags/*", [0, 1]);
    scene.accept(source, Job::write(drafts("flags/", 0..3)));
    scene.pass(1_000);
    scene.restart_all();
    scene.pass(20_000);
    assert!(keys(&scene, watcher).is_empty());
    scene.accept(source, Job::replace(drafts("flags/", 0..2), "flags/*"));
    assert_eq!(keys(&scene, source), ["flags/0", "flags/1"]);
    scene.pass(PAST_PROMISE_MS);
    assert_eq!(keys(&scene, watcher), ["flags/0", "flags/1"]);
}

#[test]
fn a_client_sees_its_own_replace_at_a_daemon_that_lacks_it() {
    let mut scene = Scene::mesh(4);
    let client = scene.watcher("flags/*", 0);
    let other = scene.writer(3);
    scene.cut(&[0, 1], &[2, 3]);
    scene.write(other, draft("flags/unseen", "1"));
    scene.pass(1_000);
    scene.accept(client, Job::replace(drafts("flags/", 0..1), "flags/*"));
    scene.move_watch(client, 3);
    scene.pass(3_000);
    assert_eq!(keys(&scene, client), ["flags/0"]);
}

#[test]
fn a_client_sees_what_has_beaten_its_write_at_a_daemon_that_lacks_both() {
    let mut scene = Scene::mesh(4);
    let client = scene.add("flags/*", At::First(0));
    let source = scene.writer(1);
    scene.write(client, draft("flags/a", "first"));
    scene.write(client, draft("flags/a", "second"));
    // Its watch stays at a daemon that hears nothing more, and its write is repeated at another one.
    scene.cut(&[0], &[1, 2, 3, client]);
    scene.queue(client, Job::write(vec![draft("flags/a", "third")]));
    scene.pass(1_000);
    scene.accept(source, Job::replace(vec![draft("flags/a", "replaced")], "flags/*"));
    scene.await_accepted(client);
    assert_ne!(scene.client(client).values()["flags/a"], "second");
}

#[test]
fn regular_replaces_keep_a_prefix_complete_beyond_the_longest_lifetime() {
    let mut scene = Scene::mesh_with(3, Values { max_lifetime_ms: Some(40_000), ..Values::default() });
    let source = scene.watcher(REVOKED, 0);
    scene.accept(source, Job::replace(drafts("revoked/", 0..2), REVOKED));
    for _ in 0..5 {
        scene.pass(15_000);
        assert!(scene.client(source).is_synced());
        scene.accept(source, Job::replace(drafts("revoked/", 0..1), REVOKED));
    }
    assert_eq!(keys(&scene, source), ["revoked/0"]);
    scene.pass(45_000);
    assert_eq!(unfilled(&scene, source), Some(Unfilled::Lifetime));
}

#[test]
fn to_delete_a_prefix_makes_no_source_complete() {
    let mut scene = Scene::mesh(3);
    let client = scene.watcher("*", 0);
    scene.accept(client, Job::write([drafts("revoked/", 0..3), drafts("flags/", 0..1)].concat()));
    scene.accept(client, Job::delete_prefix(REVOKED));
    assert_eq!(scene.assert_converged().len(), 1);
    assert_eq!(unfilled(&scene, client), Some(Unfilled::NeverFilled));
}

#[test]
fn more_prefixes_can_be_deleted_than_daemons_remember() {
    let mut scene = Scene::mesh(2);
    let client = scene.writer(0);
    for user in 0..1_100 {
        scene.queue(client, Job::delete_prefix(format!("users/{user}/*").leak()));
    }
    while !scene.client(client).is_idle() {
        scene.pass(100);
        assert!(!matches!(scene.client(client).jobs.last_outcome, Some(Outcome::Refused(_) | Outcome::Unconfirmed)));
    }
}

#[test]
fn a_key_whose_content_is_lost_is_unknown_everywhere_until_it_is_set_again() {
    let mut scene = Scene::mesh_with(3, Values { tombstone_lifetime_ms: Some(10_000), ..Values::default() });
    let [writer, near] = scene.watchers("models/*", [2, 2]);
    let unconcerned = scene.watcher("flags/*", 2);
    // The simulated application reads each content as text, so the object's name and size consist of digits.
    let large = Entry::new(Kind::Object, "models/a", "", &[b'7'; 40], None).unwrap();
    scene.write(writer, large);
    scene.pass(1_000);
    let time = scene.daemons[&1].clock.at(scene.now());
    scene.daemons.get_mut(&1).unwrap().core.lose_all_contents(time);
    let lost = Some(Unknown::LostContent("models/a".parse().unwrap()));
    scene.until("the watcher is told", |scene| scene.client(near).state().unwrap().unknown == lost);
    scene.pass(30_000);
    let late = scene.watcher("models/*", 0);
    assert_eq!(scene.client(late).state().unwrap().unknown, lost);
    assert_eq!(keys(&scene, near), ["models/a"]);
    assert!(scene.client(unconcerned).is_synced());
    scene.write(writer, draft("models/a", "small"));
    scene.until("both are synced", |scene| scene.client(near).is_synced() && scene.client(late).is_synced());
}
