use super::*;
use crate::client::values::mirroring::interests::IDLE_MS;
use crate::client::values::{Change, Mode, ReadError, Step};
use crate::counts::Cause;
use crate::doubt::{Doubt, SILENCE_MS};
use crate::identity::Incarnation;
use crate::values::model::entry::{Kind, NEVER, Stamp, Version};
use crate::values::model::horizon::Horizon;
use crate::values::model::marks::{FillState, Unfilled};
use crate::values::records::client_record::{CopyProgress, KeyChange, Request};
use crate::values::records::standing::SourceState;

const TIME: Time = Time { now: Millis(0), unix_ms: 9_000 };
const DAEMON: Option<Incarnation> = Some(Incarnation(1));
/// The position of every update.
const POSITION: u64 = 7;

fn filters(texts: &[&str]) -> Vec<TopicFilter> {
    texts.iter().map(|text| text.parse().unwrap()).collect()
}

/// A value that was written at `unix_ms`, and never expires.
fn value(key: &str, unix_ms: u64) -> Entry {
    let stamp = Stamp { version: Version { clock: Version::clock_at(unix_ms), tag: 0 }, at_ms: NEVER };
    Entry::new(Kind::Bytes, key, "", b"1", None).unwrap().stamped(stamp)
}

/// An update with these entries, from a daemon that is current and whose mesh began at 1 s.
fn update(entries: &[Entry]) -> Update {
    let horizon = Horizon { began_ms: 1_000, lost_ms: 0, purged_ms: 0 };
    let standing = Standing { doubt: None, is_full: false, horizon, sources: Vec::new() };
    let progress = CopyProgress { follows_change: true, position: Some(POSITION) };
    Update { is_drained: true, standing: Some(standing), progress, entries: entries.to_vec() }
}

fn with_standing(mut update: Update, change: impl FnOnce(&mut Standing)) -> Update {
    change(update.standing.as_mut().unwrap());
    update
}

/// Reads the key `a` from a daemon that gives this answer. Returns the values that the application gets.
fn read_a(view: &mut View, answer: &Update) -> Vec<Entry> {
    view.handle_read(&"a".parse().unwrap(), answer, TIME).unwrap().values
}

/// Adds a mirror whose daemon has accepted a token that may read these keys.
fn add_accepted_mirror(view: &mut View, readable: &[&str], daemon: Option<Incarnation>) -> MirrorId {
    let id = view.add_mirror(TIME.now);
    view.mirror(id).unwrap().handle_rights(&filters(readable));
    view.mirror(id).unwrap().handle_start(daemon, Mode::Changing, TIME.now);
    view.handle_update(id, update(&[]), TIME).unwrap();
    id
}

/// Takes the change of keys that a mirror sends to its daemon next.
fn next_change(view: &mut View, id: MirrorId) -> KeyChange {
    let Some(Step::Send(change)) = view.mirror(id).unwrap().poll_step() else { panic!("there is no change") };
    change
}

/// Watches keys, for which the daemon sends these entries.
fn watch(view: &mut View, id: MirrorId, keys: &[&str], entries: &[Entry]) -> Reader {
    let reader = view.open(id, filters(keys), TIME.now).unwrap();
    next_change(view, id);
    view.handle_update(id, update(entries), TIME).unwrap();
    reader
}

/// Brings keys into a mirror with a watch, and closes that watch.
fn load(view: &mut View, id: MirrorId, keys: &[&str], entries: &[Entry]) {
    let reader = watch(view, id, keys, entries);
    view.mirror(id).unwrap().close(&reader, TIME.now);
}

/// Reads a key from a mirror alone. Returns None if the mirror has no answer.
fn get(view: &mut View, id: MirrorId, key: &str) -> Option<Vec<Entry>> {
    view.get(id, &key.parse().unwrap(), TIME).map(|answer| answer.values)
}

/// Takes the entries that a watch has not read yet.
fn take_entries(view: &mut View, id: MirrorId, reader: &mut Reader) -> Vec<Change> {
    let mut changes = view.mirror(id).unwrap().read(reader, usize::MAX).unwrap();
    changes.retain(|change| matches!(change, Change::Entry(_)));
    changes
}

#[test]
fn a_value_whose_tombstone_is_purged_does_not_return_with_a_doubt() {
    let mut view = View::default();
    let behind = |purged_ms| {
        with_standing(update(&[]), |standing| {
            standing.doubt = Some(Doubt { cause: Cause::Behind, since_unix_ms: 0 });
            standing.horizon.purged_ms = purged_ms;
        })
    };
    view.learn(&value("a", 2_000));
    assert_eq!(read_a(&mut view, &behind(0)), [value("a", 2_000)], "it may be on its way");
    assert_eq!(read_a(&mut view, &behind(3_000)), []);
}

#[test]
fn a_read_is_not_older_than_an_earlier_list() {
    let mut view = View::default();
    let id = add_accepted_mirror(&mut view, &["*"], DAEMON);
    load(&mut view, id, &["*"], &[value("a", 3_000)]);
    view.remove_mirror(id);
    assert_eq!(read_a(&mut view, &update(&[value("a", 2_000)])), [value("a", 3_000)]);
}

#[test]
fn a_lost_value_without_a_source_is_absent_for_all_until_a_daemon_has_it_again() {
    let mut view = View::default();
    let id = add_accepted_mirror(&mut view, &["*"], DAEMON);
    let mut early_watch = watch(&mut view, id, &["*"], &[value("a", 2_000)]);
    assert_eq!(take_entries(&mut view, id, &mut early_watch).len(), 1);

    // This daemon belongs to a mesh that began after the value was written, and so has lost it.
    let forgetful = |entries| with_standing(update(entries), |standing| standing.horizon.began_ms = 5_000);
    view.mirror(id).unwrap().handle_start(Some(Incarnation(2)), Mode::Fixed, TIME.now);
    view.handle_update(id, forgetful(&[]), TIME).unwrap();
    view.mirror(id).unwrap().handle_start(Some(Incarnation(3)), Mode::Fixed, TIME.now);
    let mut late_watch = view.open(id, filters(&["a"]), TIME.now).unwrap();
    let removal = [Change::Entry(value("a", 2_000).ended(Kind::Forgotten, NEVER))];
    for watch in [&mut early_watch, &mut late_watch] {
        assert_eq!(take_entries(&mut view, id, watch), removal);
    }
    assert_eq!(view.mirror(id).unwrap().list(&filters(&["*"]), TIME).unwrap().values, []);
    assert_eq!(get(&mut view, id, "a"), Some(vec![]));
    assert_eq!(read_a(&mut view, &forgetful(&[])), []);

    // A daemon returns that has only an older version.
    view.handle_update(id, update(&[value("a", 1_500)]), TIME).unwrap();
    for watch in [&mut early_watch, &mut late_watch] {
        assert_eq!(take_entries(&mut view, id, watch), [Change::Entry(value("a", 2_000))]);
    }
}

#[test]
fn a_value_whose_content_is_lost_leaves_open_watches_when_its_lifetime_ends() {
    let mut view = View::default();
    let id = add_accepted_mirror(&mut view, &["*"], DAEMON);
    let large = value("a", 2_000);
    let large = large.stamped(Stamp { at_ms: TIME.unix_ms + 1_000, ..large.stamp() });
    let mut watch = watch(&mut view, id, &["*"], std::slice::from_ref(&large));
    assert_eq!(take_entries(&mut view, id, &mut watch).len(), 1);
    view.handle_update(id, update(&[large.lost(TIME.unix_ms, large.stamp().at_ms)]), TIME).unwrap();
    assert_eq!(take_entries(&mut view, id, &mut watch), []);

    let later = Time { now: TIME.now.after(1_000), unix_ms: TIME.unix_ms + 1_000 };
    view.handle_update(id, update(&[]), later).unwrap();
    assert_eq!(take_entries(&mut view, id, &mut watch), [Change::Entry(large.ended(Kind::Expired, later.unix_ms))]);
}

#[test]
fn a_lost_key_stays_unknown_at_daemons_that_have_not_heard_of_the_loss() {
    let key: Topic = "a".parse().unwrap();
    let unknown = Some(Unknown::LostContent(key.clone()));
    let old = value("a", 2_000);
    let mut view = View::default();
    let id = add_accepted_mirror(&mut view, &["*"], DAEMON);
    load(&mut view, id, &["a"], std::slice::from_ref(&old));
    read_a(&mut view, &update(&[old.lost(TIME.unix_ms, NEVER)]));

    for behind in [update(&[old]), update(&[])] {
        assert_eq!(view.handle_read(&key, &behind, TIME).unwrap().state.unknown, unknown);
    }
    view.handle_update(id, update(&[]), TIME).unwrap();
    assert_eq!(view.get(id, &key, TIME).unwrap().state.unknown, unknown);
}

#[test]
fn a_value_that_amnesia_ends_during_an_outage_is_unknown() {
    let key: Topic = "a".parse().unwrap();
    let amnesia_ms = crate::config::Values::AMNESIA_MS;
    for (ttl_ms, max_ttl_ms, is_unknown) in
        [(None, amnesia_ms, true), (Some(amnesia_ms), amnesia_ms, false), (None, 60_000, false)]
    {
        let draft = Entry::new(Kind::Bytes, "a", "", b"1", ttl_ms).unwrap();
        let mut view = View::default();
        let id = add_accepted_mirror(&mut view, &["*"], DAEMON);
        load(&mut view, id, &["a"], &[draft.written(value("a", 2_000).version(), 2_000, max_ttl_ms)]);
        view.mirror(id).unwrap().handle_disconnected(TIME);

        let later = Time { now: TIME.now.after(SILENCE_MS), unix_ms: TIME.unix_ms + amnesia_ms };
        let listed = view.mirror(id).unwrap().list(&filters(&["a"]), later);
        for answer in [view.get(id, &key, later).unwrap(), listed.unwrap()] {
            assert_eq!(answer.values, []);
            assert_eq!(answer.state.unknown.is_some(), is_unknown, "{ttl_ms:?} {max_ttl_ms}");
        }
    }
}

#[test]
fn a_frame_after_a_long_silence_does_not_end_the_doubt() {
    let mut view = View::default();
    let id = add_accepted_mirror(&mut view, &["*"], DAEMON);
    load(&mut view, id, &["a"], &[]);
    let late = Time { now: TIME.now.after(SILENCE_MS), ..TIME };
    assert_eq!(view.mirror(id).unwrap().handle_pong(late.now, late), Err(StaleSession));
    assert_eq!(view.handle_update(id, update(&[]), late), Err(StaleSession));
    assert!(view.get(id, &"a".parse().unwrap(), late).unwrap().state.doubt.is_some());
}

#[test]
fn only_a_timely_answer_keeps_a_mirror_current() {
    let at = |ms| Time { now: TIME.now.after(ms), ..TIME };
    let cause_at = |view: &mut View, id, ms| {
        view.get(id, &"a".parse().unwrap(), at(ms)).unwrap().state.doubt.map(|doubt| doubt.cause)
    };
    let mut view = View::default();
    let id = add_accepted_mirror(&mut view, &["*"], DAEMON);
    load(&mut view, id, &["a"], &[]);
    for ms in (1_000..12_000).step_by(1_000) {
        view.handle_update(id, update(&[value("a", ms)]), at(ms)).unwrap();
        assert_eq!(cause_at(&mut view, id, ms), (ms > 7_500).then_some(Cause::Behind), "at {ms}");
    }
    view.mirror(id).unwrap().handle_pong(at(7_000).now, at(12_000)).unwrap();
    assert_eq!(cause_at(&mut view, id, 12_000), Some(Cause::Behind));
    view.mirror(id).unwrap().handle_pong(at(12_000).now, at(13_000)).unwrap();
    assert_eq!(cause_at(&mut view, id, 19_499), None);
    assert_eq!(cause_at(&mut view, id, 19_500), Some(Cause::Disconnected));
}

#[test]
fn a_new_token_inherits_what_it_may_read_and_resumes_that_only_at_the_same_daemon() {
    let other_daemon = Some(Incarnation(2));
    for (daemon, after) in [(DAEMON, Some(POSITION)), (other_daemon, None)] {
        let mut view = View::default();
        let old = add_accepted_mirror(&mut view, &["*"], DAEMON);
        load(&mut view, old, &["a*", "secret"], &[value("a", 2_000), value("secret", 2_000)]);
        let new = add_accepted_mirror(&mut view, &["a*"], daemon);
        view.inherit(new, old, TIME.now);
        assert_eq!(get(&mut view, new, "a"), None, "no daemon has said yet whether that is current");
        assert_eq!(next_change(&mut view, new), KeyChange { after, added: filters(&["a*"]), removed: Vec::new() });
        view.handle_update(new, update(&[]), TIME).unwrap();
        assert_eq!(get(&mut view, new, "a"), Some(vec![value("a", 2_000)]));
        assert_eq!(get(&mut view, new, "secret"), None);
    }
}

#[test]
fn a_new_token_keeps_what_the_earlier_one_watches_for_as_long_as_that_lasts() {
    let mut view = View::default();
    let old = add_accepted_mirror(&mut view, &["*"], DAEMON);
    let reader = watch(&mut view, old, &["a*"], &[value("a", 2_000)]);
    load(&mut view, old, &["read"], &[value("read", 2_000)]);
    let new = add_accepted_mirror(&mut view, &["*"], DAEMON);
    view.inherit(new, old, TIME.now);
    let entries_after = |view: &mut View, ms| {
        view.keep_watched(new, old, TIME.now.after(ms));
        view.mirror(new).unwrap().evict_idle(TIME.now.after(ms));
        view.mirror(new).unwrap().store().len()
    };
    assert_eq!(entries_after(&mut view, 1), 2);
    assert_eq!(entries_after(&mut view, 2 * IDLE_MS), 1);
    view.mirror(old).unwrap().close(&reader, TIME.now.after(2 * IDLE_MS));
    assert_eq!(entries_after(&mut view, 3 * IDLE_MS), 0);
}

#[test]
fn a_mirror_learns_nothing_until_a_daemon_has_accepted_its_token() {
    let mut view = View::default();
    let id = view.add_mirror(TIME.now);
    let _reader = view.open(id, filters(&["a"]), TIME.now);
    view.learn(&value("a", 2_000));
    assert_eq!(view.mirrored_entries(), 0);
}

#[test]
fn reads_make_way_before_any_watch_ends_and_then_only_the_largest_does() {
    let mut view = View::default();
    let id = add_accepted_mirror(&mut view, &["*"], DAEMON);
    load(&mut view, id, &["r"], &[value("r", 2_000)]);
    let small = watch(&mut view, id, &["s"], &[value("s", 2_000)]);
    let large = watch(&mut view, id, &["l*"], &[value("l", 2_000), value("l2", 2_000)]);
    let watched_bytes = view.mirrored_bytes() - value("r", 2_000).memory();
    for (max_bytes, error) in [(watched_bytes, None), (watched_bytes - 1, Some(ReadError::TooLarge))] {
        view.make_room(id, max_bytes, TIME.now);
        assert_eq!(get(&mut view, id, "r"), None);
        assert_eq!(view.mirror(id).unwrap().error(&small), None);
        assert_eq!(view.mirror(id).unwrap().error(&large), error);
    }
    assert_eq!(next_change(&mut view, id).removed, filters(&["l*", "r"]));
}

#[test]
fn a_narrower_token_ends_a_watch_with_the_keys_that_it_forbids() {
    let mut view = View::default();
    let id = add_accepted_mirror(&mut view, &["*"], DAEMON);
    let allowed = watch(&mut view, id, &["a"], &[]);
    let partly_allowed = watch(&mut view, id, &["b", "c*"], &[]);
    let mirror = view.mirror(id).unwrap();
    mirror.handle_rights(&filters(&["a", "b"]));
    assert_eq!(mirror.error(&allowed), None);
    assert_eq!(mirror.error(&partly_allowed), Some(ReadError::Forbidden("c*".parse().unwrap())));
}

#[test]
fn a_change_wakes_only_the_readers_of_its_key() {
    let mut view = View::default();
    let id = add_accepted_mirror(&mut view, &["*"], DAEMON);
    let reader_of_a = watch(&mut view, id, &["a"], &[]);
    let _reader_of_b = watch(&mut view, id, &["b"], &[]);
    // The readers were woken when they began, which does not count.
    view.take_woken().for_each(drop);
    view.handle_update(id, update(&[value("a", 2_000)]), TIME).unwrap();
    assert_eq!(Vec::from_iter(view.take_woken()), [reader_of_a.id()]);
}

#[test]
fn a_fixed_session_asks_for_the_prefixes_of_the_token_if_the_keys_are_too_many() {
    let mut view = View::default();
    let id = add_accepted_mirror(&mut view, &["a/*", "b/*"], DAEMON);
    for number in 0..65 {
        view.open(id, filters(&[&format!("a/{number}")]), TIME.now);
    }
    let request = view.mirror(id).unwrap().handle_start(DAEMON, Mode::Fixed, TIME.now);
    assert_eq!(request, Request::Watch { keys: filters(&["a/*"]) });
    view.handle_update(id, update(&[value("a/1", 2_000), value("a/unwanted", 2_000)]), TIME).unwrap();
    assert_eq!(view.mirrored_entries(), 1);
    view.open(id, filters(&["b/1"]), TIME.now);
    assert_eq!(view.mirror(id).unwrap().poll_step(), Some(Step::Restart));
}

#[test]
fn what_is_unused_leaves_unless_the_mesh_is_away() {
    for is_away in [false, true] {
        let mut view = View::default();
        let id = add_accepted_mirror(&mut view, &["*"], DAEMON);
        load(&mut view, id, &["a"], &[value("a", 2_000)]);
        let later = Time { now: TIME.now.after(IDLE_MS), ..TIME };
        if is_away {
            view.mirror(id).unwrap().handle_timeout(later);
        }
        view.mirror(id).unwrap().evict_idle(later.now);
        let expected_entries = if is_away { 1 } else { 0 };
        assert_eq!(view.mirrored_entries(), expected_entries);
    }
}

#[test]
fn a_key_that_the_daemon_was_not_asked_for_yet_is_not_taken_for_deleted() {
    let mut view = View::default();
    let id = add_accepted_mirror(&mut view, &["*"], DAEMON);
    let _first = view.open(id, filters(&["b"]), TIME.now);
    next_change(&mut view, id);
    let _second = view.open(id, filters(&["a"]), TIME.now);
    let purged = |entries| with_standing(update(entries), |standing| standing.horizon.purged_ms = 3_000);
    let old = [value("a", 2_000)];
    assert_eq!(read_a(&mut view, &purged(&old)), old);
    view.handle_update(id, purged(&[]), TIME).unwrap();
    next_change(&mut view, id);
    view.handle_update(id, purged(&old), TIME).unwrap();
    assert_eq!(get(&mut view, id, "a").unwrap(), old);
}

#[test]
fn a_list_that_does_not_fit_ends_no_watch() {
    let mut view = View::default();
    let id = add_accepted_mirror(&mut view, &["*"], DAEMON);
    let watch = watch(&mut view, id, &["w*"], &[value("w", 2_000), value("w2", 2_000)]);
    let list = view.open(id, filters(&["l*"]), TIME.now).unwrap();
    next_change(&mut view, id);
    view.handle_update(id, Update { is_drained: false, ..update(&[value("l", 2_000)]) }, TIME).unwrap();
    view.make_room(id, view.mirrored_bytes() - 1, TIME.now);
    let mirror = view.mirror(id).unwrap();
    assert_eq!(mirror.error(&watch), None);
    assert_eq!(mirror.error(&list), Some(ReadError::TooLarge));
}

#[test]
fn reads_of_a_few_keys_do_not_keep_a_prefix_that_was_listed_once() {
    let mut view = View::default();
    let id = add_accepted_mirror(&mut view, &["*"], DAEMON);
    load(&mut view, id, &["*"], &[value("a", 2_000), value("b", 2_000)]);
    let soon = Time { now: TIME.now.after(1), ..TIME };
    view.get(id, &"a".parse().unwrap(), soon).unwrap();
    view.mirror(id).unwrap().evict_idle(TIME.now.after(IDLE_MS));
    assert_eq!(view.mirrored_entries(), 1);
    assert_eq!(next_change(&mut view, id), KeyChange { after: None, added: filters(&["a"]), removed: filters(&["*"]) });
}

#[test]
fn a_first_read_waits_only_while_single_keys_arrive() {
    for (other, is_drained, silent_ms, waits) in
        [("b", false, 499, true), ("b", false, 500, false), ("b", true, 0, false), ("b/*", false, 0, false)]
    {
        let mut view = View::default();
        let id = add_accepted_mirror(&mut view, &["*"], DAEMON);
        let _reader = view.open(id, filters(&["a", other]), TIME.now).unwrap();
        next_change(&mut view, id);
        view.handle_update(id, Update { is_drained, ..update(&[value("a", 2_000)]) }, TIME).unwrap();
        assert_eq!(view.mirror(id).unwrap().is_receiving_keys(500, Millis(silent_ms)), waits);
    }
}

#[test]
fn a_watch_takes_its_changes_in_batches_of_bounded_bytes() {
    let mut view = View::default();
    let id = add_accepted_mirror(&mut view, &["*"], DAEMON);
    let entries = ["k/a", "k/b", "k/c"].map(|key| value(key, 2_000));
    let mut reader = watch(&mut view, id, &["k/*"], &entries);
    let more_than_one = usize::try_from(entries[0].memory()).unwrap() + 1;
    let mut read = || view.mirror(id).unwrap().read(&mut reader, more_than_one).unwrap();
    assert!(matches!(read()[..], [Change::Entry(_), Change::Entry(_)]));
    assert!(matches!(read()[..], [Change::Entry(_), Change::State(_)]));
}

#[test]
fn only_unwatched_values_are_evictable_and_only_an_answering_daemon_reloads_them() {
    let mut view = View::default();
    let id = add_accepted_mirror(&mut view, &["*"], DAEMON);
    let read = value("k/read", 2_000);
    load(&mut view, id, &["k/*"], &[read.clone(), value("k/watched", 2_000)]);
    let _reader = view.open(id, filters(&["k/watched"]), TIME.now).unwrap();
    assert_eq!(view.evictable_bytes(u64::MAX), read.memory());

    assert!(view.can_reload(TIME.now) && !view.can_reload(TIME.now.after(SILENCE_MS)));
    view.mirror(id).unwrap().handle_disconnected(TIME);
    assert!(!view.can_reload(TIME.now));
}

const REPORT_KEY: &str = ".overlay/reports/vault/pod/0";
const REPORTS: &str = ".overlay/reports/*";

/// A report about the key `secret`.
fn report() -> Entry {
    let draft = Entry::new(Kind::Bytes, REPORT_KEY, "", br#"{"format": 1, "key": "secret"}"#, None).unwrap();
    draft.stamped(value(REPORT_KEY, 2_000).stamp())
}

#[test]
fn no_token_gets_the_reports_that_a_daemon_has_sent_for_another() {
    let mut view = View::default();
    let early = add_accepted_mirror(&mut view, &[REPORTS], DAEMON);
    load(&mut view, early, &[REPORTS], &[]);
    let allowed = add_accepted_mirror(&mut view, &["*"], DAEMON);
    load(&mut view, allowed, &[REPORTS], &[report()]);
    let late = add_accepted_mirror(&mut view, &[REPORTS], DAEMON);
    view.inherit(late, allowed, TIME.now);
    load(&mut view, late, &[REPORTS], &[]);

    assert_eq!(get(&mut view, allowed, REPORT_KEY), Some(vec![report()]));
    assert_eq!(get(&mut view, early, REPORT_KEY), Some(Vec::new()));
    assert_eq!(get(&mut view, late, REPORT_KEY), Some(Vec::new()));
    assert_eq!(view.handle_read(&REPORT_KEY.parse().unwrap(), &update(&[]), TIME).unwrap().values, []);
}

#[test]
fn reports_are_listed_again_only_if_the_permissions_have_changed() {
    for (readable, after) in [(&[REPORTS][..], Some(POSITION)), (&[REPORTS, "secret"], None)] {
        let mut view = View::default();
        let id = add_accepted_mirror(&mut view, &[REPORTS], DAEMON);
        load(&mut view, id, &[REPORTS], &[]);
        view.mirror(id).unwrap().handle_rights(&filters(readable));
        view.mirror(id).unwrap().handle_start(DAEMON, Mode::Changing, TIME.now);
        view.handle_update(id, update(&[]), TIME).unwrap();
        assert_eq!(next_change(&mut view, id).after, after, "{readable:?}");
    }
}

/// A mirror of all keys, of which only `conf` has a source.
fn with_source_key(view: &mut View, fill: FillState, entries: &[Entry]) -> MirrorId {
    let id = add_accepted_mirror(view, &["*"], DAEMON);
    load(view, id, &["*"], entries);
    let source = SourceState::new(&"conf".parse().unwrap(), fill);
    view.handle_update(id, with_standing(update(&[]), |standing| standing.sources.push(source)), TIME).unwrap();
    id
}

/// Otherwise one ConfigMap would fail every list that includes it, in each outage.
#[test]
fn a_list_that_has_the_single_key_of_a_source_misses_none() {
    for (key, may_miss_one) in [("conf", false), ("other", true)] {
        let mut view = View::default();
        let id = with_source_key(&mut view, FillState::Complete { since_ms: 2_000 }, &[value(key, 2_000)]);
        assert_eq!(view.mirror(id).unwrap().list(&filters(&["*"]), TIME).unwrap().has_source, may_miss_one);
    }
}

#[test]
fn a_single_key_that_awaits_its_source_fails_a_list_but_no_backup() {
    let mut view = View::default();
    let fill = FillState::Unknown { since_ms: 0, cause: Unfilled::NeverFilled };
    let id = with_source_key(&mut view, fill, &[value("other", 2_000)]);
    let mirror = view.mirror(id).unwrap();
    assert!(mirror.list(&filters(&["*"]), TIME).unwrap().state.unknown.is_some());
    let (answer, lost) = mirror.list_with_unknown(&filters(&["*"]), TIME).unwrap();
    assert_eq!((answer.state.unknown, answer.values.len(), lost.len()), (None, 1, 0));
}

/// The mesh has lost the later write, so no daemon will ever send its tombstone.
#[test]
fn a_value_ends_on_time_if_its_daemon_has_only_an_earlier_version() {
    let earlier = value("a", 2_000);
    let later = earlier.stamped(Stamp { at_ms: TIME.unix_ms + 1_000, ..value("a", 3_000).stamp() });
    for (sent, is_ended_by_mirror) in [(&earlier, true), (&later, false)] {
        let mut view = View::default();
        let id = add_accepted_mirror(&mut view, &["*"], DAEMON);
        view.learn(&later);
        let mut reader = watch(&mut view, id, &["a"], std::slice::from_ref(sent));
        assert_eq!(take_entries(&mut view, id, &mut reader), [Change::Entry(later.clone())]);

        view.handle_update(id, update(&[]), Time { unix_ms: TIME.unix_ms + 2_000, ..TIME }).unwrap();
        let changes = take_entries(&mut view, id, &mut reader);
        assert_eq!(matches!(&changes[..], [Change::Entry(entry)] if entry.is_tombstone()), is_ended_by_mirror);
    }
}
