//! Tests the limits. Only live values, and tombstones that some daemon may still need, may cause a refusal. A write
//! that does not fit changes nothing.

use overlay_protocol::config::Values;
use overlay_protocol::grant::REPORT_PREFIX;
use overlay_protocol::values::{Entry, Kind};

use super::scene::{PAST_PROMISE_MS, Scene, Shape, deletion, draft, drafts};
use crate::seeds::for_each_seed;
use crate::simulator::network::{Crash, Host, MAX_HOSTS};
use crate::simulator::random::Random;
use crate::simulator::value_client::job::{Job, Outcome, REVOKED};
use crate::simulator::world::At;

const MAX_KEYS: usize = 40;

fn limits() -> Values {
    Values { max_keys: Some(MAX_KEYS as u64), ..Values::default() }
}

/// Keys that last for two seconds.
fn brief(prefix: &str, numbers: std::ops::Range<usize>) -> Job {
    let entry = |number| Entry::new(Kind::Bytes, &format!("{prefix}{number}"), "", b"1", Some(2_000)).unwrap();
    Job::write(numbers.map(entry).collect())
}

/// Lets more short-lived keys pass through than fit at a time.
fn churn(scene: &mut Scene, client: Host, prefix: &str) {
    for round in 0..8 {
        scene.accept(client, brief(prefix, 20 * round..20 * round + 20));
        scene.pass(4_000);
    }
}

#[test]
fn expired_keys_make_way_in_meshes_of_any_shape() {
    for (daemons, fanout) in [(1, 6), (3, 6), (8, 2)] {
        let mut scene = Scene::new(1, Shape { daemons, fanout }, limits());
        let [writer, watcher] = scene.watchers("sessions/*", [0, daemons - 1]);
        scene.write(writer, draft("sessions/stays", "1"));
        churn(&mut scene, writer, "sessions/");
        assert_eq!(scene.client(watcher).values().len(), 1);
        assert_eq!(scene.assert_converged().len(), 1);
        assert!(scene.all_stats().all(|stats| stats.returned == 0));
    }
}

#[test]
fn a_tombstone_stays_while_a_daemon_that_lacks_it_is_away() {
    let mut scene = Scene::mesh_with(4, limits());
    let writer = scene.watcher("flags/*", 0);
    scene.accept(writer, Job::write(drafts("flags/", 0..MAX_KEYS)));
    scene.pass(1_000);
    scene.cut(&[0, 1, 2], &[3]);
    scene.write(writer, deletion("flags/0"));
    scene.pass(20_000);
    assert!(scene.refusal(writer, draft("flags/new", "1")).contains("while every daemon is connected"));
    scene.heal();
    scene.write(writer, draft("flags/new", "1"));
    scene.pass(PAST_PROMISE_MS);
    assert!(!scene.assert_converged().contains_key("flags/0"));
}

#[test]
fn short_lived_keys_leave_room_for_the_absence_of_a_daemon() {
    for_each_seed(0..6, with_short_lived_keys_and_an_absence);
}

fn with_short_lived_keys_and_an_absence(seed: u64) {
    let mut random = Random::new(!seed);
    let daemons = 3 + random.index(3);
    let mut scene = Scene::new(seed, Shape { daemons, fanout: random.pick(&[2, 6]) }, limits());
    let writer = scene.watcher("sessions/*", 0);
    let lasting = 1 + random.index(MAX_KEYS / 2);
    scene.accept(writer, Job::write(drafts("flags/", 0..lasting)));
    let mut sessions = 0;
    let all_sessions = MAX_KEYS + random.index(MAX_KEYS);
    while sessions < all_sessions {
        let count = 1 + random.index(4);
        scene.accept(writer, brief("sessions/", sessions..sessions + count));
        sessions += count;
        scene.pass(random.within(700..1_200));
    }
    // The last ones expire, and the daemons agree on a purge.
    scene.pass(5_000);

    let absent = 1 + random.index(daemons - 1);
    let everybody_else: Vec<Host> = (0..MAX_HOSTS).filter(|host| *host != absent).collect();
    match random.index(3) {
        0 => scene.cut(&[absent], &everybody_else),
        1 => scene.crash(absent, Crash::Process),
        _ => scene.pause(absent),
    }
    scene.pass(random.pick(&[0, PAST_PROMISE_MS]));
    let revocations = (MAX_KEYS - lasting).div_ceil(3);
    for revocation in drafts("revoked/", 0..revocations) {
        scene.write(writer, revocation);
    }
    scene.mend();
    scene.pass(30_000);
    assert_eq!(scene.assert_converged().len(), lasting + revocations);
    assert!(scene.all_stats().all(|stats| stats.returned == 0));
}

#[test]
fn a_late_write_does_not_bring_back_a_key_whose_tombstone_has_made_way() {
    for_each_seed(0..6, |seed| {
        let mut scene = Scene::new(seed, Shape { daemons: 3, fanout: 6 }, limits());
        let writer = scene.add("flags/*", At::First(0));
        scene.accept(writer, Job::write(drafts("flags/", 0..MAX_KEYS)));
        let daemon = scene.client(writer).writing_daemon().unwrap();
        scene.cut(&[writer], &[daemon]);
        scene.write(writer, draft("flags/0", "abandoned once"));
        scene.write(writer, deletion("flags/0"));
        scene.write(writer, draft("flags/new", "1"));
        // This makes room, so the abandoned write of `flags/0` would fit when it arrives.
        scene.write(writer, deletion("flags/1"));
        scene.heal();
        scene.pass(15_000);
        assert!(!scene.assert_converged().contains_key("flags/0"));
    });
}

#[test]
fn a_fill_or_replace_that_does_not_fit_changes_nothing() {
    let mut scene = Scene::mesh_with(3, Values { memory_bytes: Some(1 << 20), ..limits() });
    let client = scene.watcher("*", 0);
    scene.accept(client, Job::replace(drafts("revoked/", 100..110), REVOKED));
    let large = "x".repeat(60_000);
    let too_large: Vec<Entry> = (0..20).map(|number| draft(&format!("revoked/{number}"), &large)).collect();
    for (entries, field) in [(drafts("revoked/", 0..MAX_KEYS), "values.maxKeys"), (too_large, "values.memory")] {
        for job in [Job::write(entries.clone()), Job::fill(entries.clone(), REVOKED), Job::replace(entries, REVOKED)] {
            scene.queue(client, job);
            assert!(matches!(scene.outcome(client), Outcome::Refused(why) if why.contains(field)));
        }
    }
    assert_eq!(scene.assert_converged().len(), 10);
    assert_eq!(scene.stats(0).capacity_refusals, 6);
}

#[test]
fn a_replace_whose_result_fits_is_accepted_however_much_it_removes() {
    let mut scene = Scene::mesh_with(3, limits());
    let [source, watcher] = scene.watchers(REVOKED, [0, 2]);
    for round in 0..5 {
        // The replace has one key less than the limit, because the prefix's mark counts as a key too.
        let first = 100 * round;
        scene.accept(source, Job::replace(drafts("revoked/", first..first + MAX_KEYS - 1), REVOKED));
        scene.pass(200);
        assert!(scene.all_stats().all(|stats| !stats.is_full));
    }
    scene.accept(source, Job::delete_prefix(REVOKED));
    scene.accept(source, Job::write(drafts("flags/", 0..MAX_KEYS - 1)));
    scene.pass(PAST_PROMISE_MS);
    assert!(scene.client(watcher).is_synced() && scene.client(watcher).values().is_empty());
}

#[test]
fn purges_neither_starve_a_slow_replace_nor_wait_for_it() {
    let mut scene = Scene::mesh_with(3, limits());
    let [source, service] = scene.watchers(REVOKED, [0, 2]);
    scene.accept(source, Job::replace(drafts("revoked/", 0..4), REVOKED));
    scene.queue(source, Job::slow_replace(drafts("revoked/", 1..6), REVOKED, 60_000));
    scene.pass(1_000);
    scene.write(service, deletion("revoked/1"));
    scene.write(service, draft("revoked/2", "changed"));
    churn(&mut scene, service, "sessions/");
    scene.await_accepted(source);
    scene.pass(PAST_PROMISE_MS);
    let expected = [("revoked/2", "changed"), ("revoked/3", "yes"), ("revoked/4", "yes"), ("revoked/5", "yes")];
    assert_eq!(scene.client(service).values(), expected.into());
    assert!(scene.client(service).is_synced() && scene.stats(1).returned == 0);
}

#[test]
fn of_two_overlapping_replaces_that_a_purge_has_passed_only_one_succeeds() {
    for (first_prefix, delay_ms) in [(REVOKED, 0), ("revoked/1*", 0), ("revoked/1*", 3_000)] {
        let mut scene = Scene::mesh_with(4, limits());
        let [first, second, churner] = scene.watchers(REVOKED, [0, 2, 3]);
        scene.queue(first, Job::slow_replace(drafts("revoked/", 10..12), first_prefix, 41_000));
        scene.pass(1_000);
        scene.queue(second, Job::slow_replace(drafts("revoked/", 11..13), REVOKED, 40_000 + delay_ms));
        churn(&mut scene, churner, "sessions/");
        let outcomes = [first, second].map(|source| scene.outcome(source));
        assert_eq!(outcomes.iter().filter(|outcome| **outcome == Outcome::Accepted).count(), 1, "{outcomes:?}");
        scene.pass(PAST_PROMISE_MS);
        assert_eq!(scene.assert_converged().len(), 2);
    }
}

#[test]
fn replaces_at_two_daemons_stay_below_the_hard_cap() {
    let mut scene = Scene::mesh_with(3, limits());
    let source_of_a = scene.watcher("a/*", 0);
    let source_of_b = scene.watcher("b/*", 2);
    let sources = [("a/*", source_of_a), ("b/*", source_of_b)];
    let replace = |prefix: &'static str, first| Job::replace(drafts(&prefix[..2], first..first + 20), prefix);
    for (round, count) in [2, 1, 2, 2].into_iter().enumerate() {
        for (prefix, source) in &sources[..count] {
            scene.queue(*source, replace(prefix, 100 * round));
        }
        scene.pass(3_000);
        assert!(scene.all_stats().all(|stats| !stats.is_full));
    }
    assert_eq!(scene.assert_converged().len(), MAX_KEYS);
}

/// A source replaces its prefix, a service changes the input and then single keys, and short-lived keys keep the
/// mesh full.
struct Run {
    scene: Scene,
    source: Host,
    service: Host,
    churner: Host,
    input: Vec<Entry>,
    sessions: usize,
}

impl Run {
    fn act(&mut self) {
        let scene = &mut self.scene;
        if scene.client(self.service).is_idle() && scene.random().one_in(2) {
            let key = format!("revoked/{}", scene.random().index(8));
            self.input.retain(|entry| entry.key() != key);
            let write = if scene.random().one_in(3) { deletion(&key) } else { draft(&key, &scene.now().to_string()) };
            if !write.is_tombstone() {
                self.input.push(write.clone());
            }
            scene.client_mut(self.source).jobs.input = Some(self.input.clone());
            scene.queue(self.service, Job::write(vec![write]).until_accepted());
        }
        if scene.client(self.source).is_idle() && scene.random().one_in(4) {
            let read_ms = scene.random().pick(&[0, 2_000, 15_000]);
            scene.queue(self.source, Job::slow_replace(Vec::new(), REVOKED, read_ms));
        }
        if scene.client(self.churner).is_idle() {
            let key = format!("revoked/{}", scene.random().index(8));
            scene.queue(self.churner, Job::get(&key));
            self.sessions += 5;
            scene.queue(self.churner, brief("sessions/", self.sessions - 5..self.sessions));
        }
        let pause_ms = scene.random().within(600..1_500);
        scene.pass(pause_ms);
    }

    fn cause_fault(&mut self) {
        let scene = &mut self.scene;
        let mut members = scene.members();
        scene.random().shuffle(&mut members);
        let everybody_else: Vec<Host> = (0..MAX_HOSTS).filter(|host| *host != members[0]).collect();
        let client = scene.random().pick(&[self.source, self.service, self.churner]);
        match scene.random().index(7) {
            0 => scene.cut(&members[..1], &everybody_else),
            1 => scene.cut(&members[..2], &members[2..]),
            2 => scene.cut(&[client], &members[..1]),
            3 => scene.crash(members[0], Crash::Process),
            4 => scene.terminate(members[0]),
            5 => scene.pause(members[0]),
            _ => scene.crash_together(&members[..2], Crash::Process),
        }
    }
}

#[test]
#[ignore = "takes long: tests/run cores"]
fn replaces_and_purges_keep_every_answered_write_whatever_fails() {
    for_each_seed(0..6, with_replaces_and_faults);
}

fn with_replaces_and_faults(seed: u64) {
    let mut random = Random::new(!seed);
    let shape = Shape { daemons: 3 + random.index(3), fanout: random.pick(&[2, 6]) };
    let mut scene = Scene::new(seed, shape, limits());
    let [source, service] = [0, 1].map(|daemon| scene.add(REVOKED, At::First(daemon)));
    let churner = scene.add("sessions/*", At::First(2));
    let watcher = scene.add("*", At::First(random.index(3)));
    let mut run = Run { scene, source, service, churner, input: Vec::new(), sessions: 0 };
    for _ in 0..4 {
        for _ in 0..random.pick(&[3, 15]) {
            run.act();
        }
        run.cause_fault();
        for _ in 0..random.pick(&[2, 6, 15]) {
            run.act();
        }
        run.scene.mend();
    }
    for _ in 0..2 {
        run.scene.mend();
        run.scene.pass(30_000);
    }
    run.scene.accept(source, Job::replace(Vec::new(), REVOKED));
    run.scene.pass(PAST_PROMISE_MS);
    let content = |entry: &Entry| (entry.key().to_owned(), String::from_utf8_lossy(entry.content()).into_owned());
    assert_eq!(run.scene.assert_converged(), run.input.iter().map(content).collect());
    assert!(run.scene.client(watcher).is_synced());
    assert!(run.scene.checked() > 10, "only {} comparisons", run.scene.checked());
}

fn report(application: &str, number: usize, bytes: usize) -> Entry {
    draft(&format!("{REPORT_PREFIX}{application}/{number:04}/0"), &"x".repeat(bytes))
}

/// Writes reports until one is refused, and returns how many were accepted.
fn flood_reports(scene: &mut Scene, client: Host, application: &str, bytes: usize) -> usize {
    for number in 0..1_000 {
        scene.queue(client, Job::write(vec![report(application, number, bytes)]));
        if let Outcome::Refused(why) = scene.outcome(client) {
            assert!(why.contains("for the reports"), "{why}");
            return number;
        }
    }
    panic!("no report was refused");
}

#[test]
fn two_applications_that_flood_reports_end_with_equal_shares() {
    for daemons in [1, 3] {
        let mut scene = Scene::mesh_with(daemons, Values { memory_bytes: Some(1 << 20), ..limits() });
        let [blog, shop] = scene.watchers("flags/*", [0, daemons - 1]);
        let capacity = flood_reports(&mut scene, blog, "blog", 2_000);
        scene.pass(1_000);
        let share = flood_reports(&mut scene, shop, "shop", 2_000);
        assert!(capacity > 100 && share.abs_diff(capacity / 2) <= 1, "{share} of {capacity}");
        assert_eq!(scene.stats(daemons - 1).report_evictions, share as u64);
        scene.pass(PAST_PROMISE_MS);
        let bytes = scene.stats(0).report_bytes;
        assert!(bytes <= 256 << 10 && scene.all_stats().all(|stats| stats.report_bytes == bytes));
    }
}

#[test]
fn tiny_reports_give_way_while_a_daemon_is_cut_off() {
    let mut scene = Scene::mesh_with(3, Values { memory_bytes: Some(1 << 20), ..limits() });
    let client = scene.watcher("flags/*", 0);
    scene.write(client, report("blog", 0, 1));
    let count = (256 << 10) / scene.stats(0).report_bytes;
    let flood = (0..usize::try_from(count).unwrap()).map(|number| report("blog", number, 1));
    scene.accept(client, Job::write(flood.collect()));
    scene.pass(1_000);
    scene.cut(&[0, 1], &[2]);
    scene.pass(PAST_PROMISE_MS);
    for number in 0..10 {
        scene.write(client, report("shop", number, 400));
    }
    assert!(scene.stats(0).report_bytes > 256 << 10);
    assert!(scene.refusal(client, report("blog", 9_999, 1)).contains("for the reports"));

    scene.mend();
    scene.pass(30_000);
    scene.write(client, report("shop", 10, 400));
    scene.pass(PAST_PROMISE_MS);
    assert!(scene.all_stats().all(|stats| stats.report_bytes <= 256 << 10));
}
