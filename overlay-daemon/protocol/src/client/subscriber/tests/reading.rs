//! Where readers join a buffer, and what they get there.

use super::*;

const PARTITION: Doubt = Doubt { cause: Cause::Partition, since_unix_ms: EPOCH };

/// A feed that has begun at these counts, and is current.
fn feed(pairs: &[(u64, u64)]) -> Buffer<()> {
    let mut buffer = Buffer::new(Position::uncounted(EPOCH, None), PARTITION, 1 << 20);
    buffer.advance(None, exact_position(pairs), None, EPOCH);
    buffer
}

/// An exact position with these counts, right after the message of the publisher `name`.
fn exact_after(name: u8, pairs: &[(u64, u64)]) -> Position {
    Position { last: last_message(name), ..exact_position(pairs) }
}

/// Like [`exact_after`], but more may have been delivered than the counts cover.
fn inexact_after(name: u8, pairs: &[(u64, u64)]) -> Position {
    Position { is_exact: false, ..exact_after(name, pairs) }
}

/// Adds the first message of the publisher `name`.
fn push(buffer: &mut Buffer<()>, name: u8, serial: Option<Serial>, position: Position) {
    let item = Item::Message {
        publisher: PublisherId([name; 16]),
        topic: news(),
        number: 1,
        serial,
        skips: 0,
        is_repeat: false,
        body: (),
    };
    buffer.advance(Some((item, 0)), position, None, EPOCH + u64::from(name));
}

/// Adds the first message of the publisher `name` again, under another number of the first origin.
fn push_repeat(buffer: &mut Buffer<()>, name: u8, count: u64) {
    let publisher = PublisherId([name; 16]);
    let serial = Some(serial(1, count));
    let item = Item::Message { publisher, topic: news(), number: 1, serial, skips: 0, is_repeat: true, body: () };
    buffer.advance(Some((item, 0)), exact_after(name, &[(1, count)]), None, EPOCH);
}

fn push_gap(buffer: &mut Buffer<()>, position: Position) {
    buffer.advance(Some((Item::Gap { missed: 0, topic: None }, 0)), position, None, EPOCH);
}

/// Three numbered messages of two origins.
fn busy_feed() -> Buffer<()> {
    let mut buffer = feed(&[(1, 0), (2, 0)]);
    push(&mut buffer, 1, Some(serial(1, 1)), exact_after(1, &[(1, 1), (2, 0)]));
    push(&mut buffer, 2, Some(serial(2, 1)), exact_after(2, &[(1, 1), (2, 1)]));
    push(&mut buffer, 3, Some(serial(1, 2)), exact_after(3, &[(1, 2), (2, 1)]));
    buffer
}

/// Reads all that a reader gets, and returns a word for each thing: the publisher's name for a message, `gap` for a
/// gap, and `current` or the label of the cause for a change of its doubt.
fn read_all(reader: &mut Reader, buffer: &Buffer<()>) -> String {
    let mut words = Vec::new();
    loop {
        let word = match reader.read(buffer, |_| true, EPOCH) {
            Read::Item(Item::Message { publisher, .. }) => publisher.0[0].to_string(),
            Read::Item(Item::Gap { .. }) => "gap".to_owned(),
            Read::Doubt => reader.doubt().map_or("current", |doubt| doubt.cause.label()).to_owned(),
            Read::CaughtUp | Read::Evicted | Read::MayRepeat => return words.join(" "),
        };
        words.push(word);
    }
}

/// What a reader gets that resumes at `position`. None if it can't join the buffer.
fn resumed(buffer: &Buffer<()>, position: &Position) -> Option<String> {
    let mut reader = Reader::new(buffer.seek(position, |_| true)?, MAX_FLOWS, EPOCH);
    Some(read_all(&mut reader, buffer))
}

#[test]
fn a_reader_joins_where_its_counts_cover_everything_and_skips_what_they_cover() {
    let buffer = busy_feed();
    for (pairs, expected) in [
        (&[(1, 0), (2, 0)][..], Some("1 2 3 current")),
        (&[(1, 0), (2, 1)], Some("1 3 current")),
        (&[(1, 2)], Some("2 current")),
        (&[(1, 9), (2, 1)], Some("")),
        (&[(1, 2), (2, 1), (3, 0)], None),
    ] {
        assert_eq!(resumed(&buffer, &exact_position(pairs)).as_deref(), expected, "{pairs:?}");
    }
    assert_eq!(resumed(&feed(&[(1, 5)]), &exact_position(&[(1, 4)])), None);
    assert!(buffer.seek_by_time(&exact_position(&[(1, 0)])).is_none());
}

#[test]
fn the_position_of_a_reader_is_raised_only_for_origins_that_the_feed_lists() {
    let mut buffer = feed(&[(1, 0), (2, 0)]);
    push(&mut buffer, 1, Some(serial(1, 1)), exact_after(1, &[(1, 1), (2, 0), (3, 0)]));
    let mut reader = Reader::new(buffer.seek(&exact_position(&[(2, 7), (3, 4)]), |_| true).unwrap(), MAX_FLOWS, EPOCH);
    assert_eq!(reader.position().counts, Some(counts(&[(1, 0), (2, 7)])));
    read_all(&mut reader, &buffer);
    assert_eq!(reader.position().counts, Some(counts(&[(1, 1), (2, 7), (3, 4)])));
}

#[test]
fn an_inexact_place_is_joined_only_with_the_same_message_and_counts() {
    let mut buffer = feed(&[(1, 0)]);
    push(&mut buffer, 1, None, inexact_after(1, &[(1, 0)]));
    push(&mut buffer, 2, None, inexact_after(2, &[(1, 0)]));
    assert_eq!(resumed(&buffer, &inexact_after(1, &[(1, 0)])).unwrap(), "2 current");
    assert_eq!(resumed(&buffer, &exact_position(&[(1, 0)])).unwrap(), "1 2 current");
    // At the exact place before them, this reader would get the first message again.
    assert_eq!(resumed(&buffer, &inexact_after(1, &[(1, 1)])), None);
}

#[test]
fn a_gap_is_never_skipped_even_if_it_was_evicted() {
    for position in [inexact_after(1, &[(1, 1)]), Position::uncounted(EPOCH, last_message(1))] {
        let mut buffer = feed(&[(1, 0)]);
        push(&mut buffer, 1, None, position.clone());
        push_gap(&mut buffer, position.clone());
        buffer.advance(None, position.clone(), Some(PARTITION), EPOCH);
        assert_eq!(resumed(&buffer, &position).unwrap(), "gap partition");
        let mut reader = Reader::new(buffer.seek(&position, |_| true).unwrap(), MAX_FLOWS, EPOCH);
        buffer.advance(None, position.clone(), Some(PARTITION), EPOCH + 30_002);
        assert!(buffer.seek(&position, |_| true).is_none() && buffer.seek_by_time(&position).is_none());
        assert_eq!(reader.read(&buffer, |_| true, EPOCH), Read::Evicted);
    }
}

#[test]
fn a_reader_has_the_doubt_of_its_feed_but_none_from_before_it_joined() {
    let mut buffer = feed(&[(1, 0)]);
    let mut reader = Reader::new(buffer.seek_head(), MAX_FLOWS, EPOCH);
    buffer.advance(None, Position { is_exact: false, ..exact_position(&[(1, 0)]) }, Some(PARTITION), EPOCH);
    push(&mut buffer, 1, Some(serial(1, 1)), exact_after(1, &[(1, 1)]));
    assert_eq!(read_all(&mut reader, &buffer), "partition 1 current");
    assert_eq!(resumed(&buffer, &exact_position(&[(1, 0)])).unwrap(), "1 current");
}

#[test]
fn a_new_reader_settles_at_the_first_answer_of_its_feed() {
    let mut buffer = Buffer::<()>::new(Position::uncounted(EPOCH, None), PARTITION, 1 << 20);
    let mut reader = Reader::new(buffer.seek_head().since(EPOCH + 5), MAX_FLOWS, EPOCH);
    buffer.advance(None, exact_position(&[(1, 0)]), None, EPOCH);
    push(&mut buffer, 1, Some(serial(1, 1)), exact_after(1, &[(1, 1)]));
    reader.settle(&buffer, |_| true);
    assert_eq!(reader.position(), Position { unix_ms: EPOCH + 5, ..exact_position(&[(1, 0)]) });
    assert_eq!(reader.doubt(), None);
}

#[test]
fn a_reader_reports_a_publishers_gap_before_it_passes_the_message() {
    let mut buffer = feed(&[(1, 0)]);
    let mut reader = Reader::new(buffer.seek_head(), MAX_FLOWS, EPOCH);
    for (number, count) in [(1, 1), (1, 2), (4, 3)] {
        let item = Item::Message {
            publisher: PublisherId([1; 16]),
            topic: news(),
            number,
            serial: None,
            skips: 0,
            is_repeat: false,
            body: (),
        };
        buffer.advance(Some((item, 0)), exact_position(&[(1, count)]), None, EPOCH);
    }
    reader.read(&buffer, |_| true, EPOCH);
    assert_eq!(reader.read(&buffer, |_| true, EPOCH), Read::Item(Item::Gap { missed: 2, topic: Some(news()) }));
    assert_eq!(reader.position(), exact_position(&[(1, 2)]));
    assert_eq!(read_all(&mut reader, &buffer), "1".to_owned());
}

#[test]
fn a_reader_moves_where_it_would_resume_unless_that_makes_it_stale() {
    let uncounted = Position::uncounted(EPOCH, last_message(9));
    for (own, own_doubt, live_doubt, expected) in [
        (exact_position(&[(1, 1), (2, 0)]), None, None, Some("2 3")),
        (exact_position(&[(1, 1), (2, 0), (3, 8)]), None, None, None),
        (exact_position(&[(1, 1), (2, 0), (3, 0)]), None, None, None),
        // The same last message doesn't make up for counts that lack the first.
        (inexact_after(2, &[(1, 0)]), None, None, Some("1 2 3")),
        (exact_position(&[(1, 1), (2, 0)]), Some(PARTITION), None, Some("2 3 current")),
        (exact_position(&[(1, 1), (2, 0)]), Some(PARTITION), Some(PARTITION), Some("2 3")),
        (exact_position(&[(1, 1), (2, 0)]), None, Some(PARTITION), None),
        (uncounted, None, None, None),
    ] {
        let mut replay = feed(&[(1, 0)]);
        let mut live = busy_feed();
        replay.advance(None, own, own_doubt, EPOCH);
        live.advance(None, exact_after(3, &[(1, 2), (2, 1)]), live_doubt, EPOCH);
        let mut reader = Reader::new(replay.seek_head(), MAX_FLOWS, EPOCH);
        let has_moved = reader.move_to(&live, |_| true);
        let read = if has_moved { Some(read_all(&mut reader, &live)) } else { None };
        assert_eq!(read.as_deref(), expected);
    }
}

#[test]
fn a_position_without_counts_is_found_only_if_nothing_after_it_is_missing() {
    let after = |number| Position::uncounted(EPOCH, last_message(number));
    let mut buffer = Buffer::new(Position::uncounted(EPOCH, None), PARTITION, 1_024);
    for name in 1..=4 {
        push(&mut buffer, name, None, after(name));
    }
    let by_time = |ms| buffer.seek_by_time(&Position::uncounted(EPOCH + ms, None));
    for (point, expected) in [
        (buffer.seek(&after(1), |_| true), None),
        (buffer.seek(&after(2), |_| true), Some("3 4 current")),
        (buffer.seek(&Position::uncounted(EPOCH - 1, last_message(3)), |_| true), None),
        (by_time(2), None),
        (by_time(4), Some("4 current")),
    ] {
        assert_eq!(
            point.map(|point| read_all(&mut Reader::new(point, MAX_FLOWS, EPOCH), &buffer)).as_deref(),
            expected
        );
    }
    let own = Buffer::<()>::new(Position::uncounted(EPOCH + 4, last_message(4)), PARTITION, 1_024);
    let mut reader = Reader::new(own.seek_head(), MAX_FLOWS, EPOCH);
    assert!(!reader.move_to(&buffer, |_| true), "its time is from a wall clock");
    buffer.handle_resumption(EPOCH + 200);
    assert!(buffer.seek(&after(3), |_| true).is_none());
}

#[test]
fn a_reader_whose_next_message_has_waited_too_long_is_behind_until_it_has_read_everything() {
    let mut buffer = feed(&[(1, 0)]);
    let mut reader = Reader::new(buffer.seek_head(), MAX_FLOWS, EPOCH);
    for name in 1..=3 {
        let count = u64::from(name);
        push(&mut buffer, name, Some(serial(1, count)), exact_after(name, &[(1, count)]));
    }
    assert!(matches!(reader.read(&buffer, |_| true, EPOCH + 5001), Read::Item(_)));
    assert_eq!(reader.read(&buffer, |_| true, EPOCH + 5003), Read::Doubt);
    assert_eq!(reader.doubt(), Some(Doubt { cause: Cause::Behind, since_unix_ms: EPOCH + 2 }));
    assert_eq!(read_all(&mut reader, &buffer), "2 3 current");
}

#[test]
fn a_buffer_is_charged_for_its_entries_and_can_be_cleared() {
    let mut buffer = feed(&[(1, 0)]);
    let gap = Item::Gap { missed: 0, topic: Some(news()) };
    assert!(gap.is_for(|_| true) && !gap.is_for(|_| false));
    assert_eq!(buffer.advance(None, exact_position(&[(1, 0)]), None, EPOCH), 0);
    assert_eq!(buffer.advance(None, exact_position(&[(1, 1)]), None, EPOCH), 544);
    assert_eq!(buffer.advance(Some((gap, 100)), exact_position(&[(1, 2)]), Some(PARTITION), EPOCH), 644);
    buffer.clear();
    assert!(
        buffer.seek(&exact_position(&[(1, 1)]), |_| true).is_none()
            && buffer.seek(&exact_position(&[(1, 2)]), |_| true).is_some()
    );
    assert_eq!(buffer.doubt(), Some(PARTITION));
}

#[test]
fn a_feed_has_nothing_from_before_its_start() {
    let mut buffer = feed(&[(1, 0)]);
    buffer.handle_start(EPOCH + 10);
    assert!(buffer.seek_by_time(&Position::uncounted(EPOCH + 9, None)).is_none());
    assert!(buffer.seek_by_time(&Position::uncounted(EPOCH + 10, None)).is_some());
}

#[test]
fn a_reader_that_owes_a_gap_is_behind_and_keeps_its_position_until_it_has_handed_that_out() {
    let buffer = busy_feed();
    let by_time = Position::uncounted(EPOCH + 3, None);
    let by_message = Position::uncounted(EPOCH + 3, last_message(2));
    for (point, saved) in [(buffer.seek_by_time(&by_time), &by_time), (buffer.seek(&by_message, |_| true), &by_message)]
    {
        let mut reader = Reader::new(point.unwrap(), MAX_FLOWS, EPOCH);
        reader.begin_with_gap(EPOCH);
        reader.settle(&buffer, |_| true);
        assert_eq!(reader.position(), *saved);
        assert!(reader.doubt().is_some());
        assert_eq!(read_all(&mut reader, &buffer), "gap 3 current");
    }
}

#[test]
fn a_reader_without_counts_reports_an_earlier_message_that_its_feed_has_taken_for_new() {
    let uncounted = Position::uncounted(EPOCH, None);
    let mut buffer = Buffer::new(uncounted.clone(), PARTITION, 1 << 20);
    buffer.advance(None, uncounted.clone(), None, EPOCH);
    let mut reader = Reader::new(buffer.seek_head(), MAX_FLOWS, EPOCH);
    for number in [24, 22] {
        let publisher = PublisherId([1; 16]);
        let item =
            Item::Message { publisher, topic: news(), number, serial: None, skips: 0, is_repeat: false, body: () };
        buffer.advance(Some((item, 0)), uncounted.clone(), None, EPOCH);
    }
    assert_eq!(read_all(&mut reader, &buffer), "1 gap");
}

#[test]
fn only_a_reader_that_is_not_ahead_of_its_feed_gets_a_gap_there() {
    let gap = Item::Gap { missed: 3, topic: None };
    for (reader_count, feed_count, is_ahead) in [(0, 0, false), (5, 1, true), (5, 5, false)] {
        let mut buffer = feed(&[(1, 0)]);
        let mut reader =
            Reader::new(buffer.seek(&exact_position(&[(1, reader_count)]), |_| true).unwrap(), MAX_FLOWS, EPOCH);
        buffer.advance(None, exact_position(&[(1, feed_count)]), None, EPOCH);
        read_all(&mut reader, &buffer);
        buffer.advance(Some((gap.clone(), 0)), exact_position(&[(1, 9)]), None, EPOCH);
        assert_eq!(buffer.seek(&reader.position(), |_| true).is_none(), is_ahead);
        let expected = if is_ahead { Read::MayRepeat } else { Read::Item(gap.clone()) };
        assert_eq!(reader.read(&buffer, |_| true, EPOCH), expected);
    }
}

#[test]
fn a_reader_stays_out_of_a_feed_in_which_it_could_not_skip_what_it_has_had() {
    // The first message has overtaken another, or its publisher has repeated it at a second origin.
    for first_serial in [None, Some(serial(2, 1))] {
        let mut live = feed(&[(1, 0), (2, 0)]);
        push(&mut live, 1, first_serial, inexact_after(1, &[(1, 0), (2, 1)]));
        let publisher = PublisherId([1; 16]);
        let second = Item::Message {
            publisher,
            topic: news(),
            number: 2,
            serial: Some(serial(1, 3)),
            skips: 0,
            is_repeat: false,
            body: (),
        };
        live.advance(Some((second, 0)), inexact_after(2, &[(1, 3), (2, 1)]), None, EPOCH);

        let after_both = exact_position(&[(1, 3)]);
        assert_eq!(resumed(&live, &after_both), None);
        assert!(live.seek(&after_both, |_| false).is_some(), "other topics don't matter");
        assert_eq!(resumed(&live, &exact_position(&[(1, 0)])).as_deref(), Some("1 1 current"));

        let mut own = feed(&[(1, 3)]);
        let mut reader = Reader::new(own.seek_head(), MAX_FLOWS, EPOCH);
        assert!(!reader.move_to(&live, |_| true));
        push(&mut own, 1, None, after_both);
        assert_eq!(read_all(&mut reader, &own), "1");
        assert!(reader.move_to(&live, |_| true), "it recognises what it has read itself");
        assert_eq!(read_all(&mut reader, &live), "");
    }
}

/// A feed in which the second and the third message have overtaken one of their origin.
fn feed_with_overtakers() -> Buffer<()> {
    let mut buffer = feed(&[(1, 0)]);
    push(&mut buffer, 1, Some(serial(1, 1)), exact_after(1, &[(1, 1)]));
    push(&mut buffer, 2, None, inexact_after(2, &[(1, 1)]));
    push(&mut buffer, 3, None, inexact_after(3, &[(1, 1)]));
    buffer
}

/// What a new subscription gets at once.
fn started(buffer: &Buffer<()>, wants: bool, now: u64) -> String {
    read_all(&mut Reader::new(buffer.seek_start(|_| wants, now), MAX_FLOWS, now), buffer)
}

#[test]
fn a_new_subscription_gets_the_recent_messages_that_its_first_position_does_not_cover() {
    let mut live = feed_with_overtakers();
    let first_position = Reader::new(live.seek_start(|_| true, EPOCH + 10), MAX_FLOWS, EPOCH).position();
    assert_eq!((first_position.counts, first_position.is_exact), (Some(counts(&[(1, 1)])), true));
    push(&mut live, 4, Some(serial(1, 2)), inexact_after(4, &[(1, 2)]));
    assert_eq!(started(&live, true, EPOCH + 10), "2 3 4");
    assert_eq!(started(&live, false, EPOCH + 10), "", "they are on other topics");
    assert_eq!(started(&live, true, EPOCH + 1_003), "", "the first of them is old");
}

#[test]
fn a_new_subscription_begins_after_exact_counts_a_gap_and_a_change_of_doubt() {
    let inexact = inexact_after(3, &[(1, 1)]);
    let gap = (Item::Gap { missed: 0, topic: None }, 0);
    for (item, position, doubt, case) in [
        (None, exact_after(3, &[(1, 4)]), None, "exact counts"),
        (None, Position::uncounted(EPOCH, None), None, "no counts"),
        (Some(gap), inexact.clone(), None, "a gap"),
        (None, inexact, Some(PARTITION), "a doubt"),
    ] {
        let mut live = feed_with_overtakers();
        live.advance(item, position, doubt, EPOCH + 5);
        assert_eq!(started(&live, true, EPOCH + 10), "", "{case}");
    }
}

#[test]
fn a_reader_that_is_ahead_of_its_feed_leaves_at_a_message_that_it_may_have_had() {
    let mut live = feed(&[(1, 0)]);
    let join = |position: &Position| Reader::new(live.seek(position, |_| true).unwrap(), MAX_FLOWS, EPOCH);
    let mut ahead = join(&exact_position(&[(1, 3)]));
    let mut ahead_on_other_topics = join(&exact_position(&[(1, 3)]));
    let mut level = join(&exact_position(&[(1, 0)]));
    push(&mut live, 1, None, inexact_after(1, &[(1, 0)]));

    assert_eq!(ahead.read(&live, |_| true, EPOCH), Read::MayRepeat);
    assert_eq!(ahead.position().counts, Some(counts(&[(1, 3)])));
    assert_eq!(resumed(&live, &ahead.position()), None, "it must not come back to this feed");
    assert_eq!(ahead_on_other_topics.read(&live, |_| false, EPOCH), Read::CaughtUp);
    assert_eq!(read_all(&mut level, &live), "1");
}

#[test]
fn a_reader_is_no_longer_ahead_in_an_origin_that_its_feed_has_dropped() {
    let mut live = feed(&[(1, 0), (2, 3)]);
    let mut reader = Reader::new(live.seek(&exact_position(&[(1, 0), (2, 5)]), |_| true).unwrap(), MAX_FLOWS, EPOCH);
    live.advance(None, exact_position(&[(1, 1)]), None, EPOCH);
    push(&mut live, 1, None, inexact_after(1, &[(1, 1)]));
    assert_eq!(read_all(&mut reader, &live), "1");
}

#[test]
fn the_live_feed_need_not_know_a_daemon_that_serves_the_reader_and_has_accepted_nothing() {
    for (pairs, daemon, moves, case) in [
        (&[(1, 2), (2, 1), (7, 0)][..], Some(7), true, "both feeds know two origins"),
        (&[(1, 2), (2, 1), (7, 0)], Some(1), false, "another daemon has yet to judge it"),
        (&[(1, 2), (2, 1), (7, 0)], None, false, "it has no session"),
        (&[(1, 2), (2, 1), (7, 1)], Some(7), false, "it has accepted a message"),
        (&[(7, 0)], Some(7), false, "the live feed may be at a new mesh"),
    ] {
        let mut own = feed(&[]);
        own.set_daemon(daemon.map(Incarnation));
        own.advance(None, exact_position(pairs), None, EPOCH);
        let mut reader = Reader::new(own.seek_head(), MAX_FLOWS, EPOCH);
        assert_eq!(reader.move_to(&busy_feed(), |_| true), moves, "{case}");
    }
}

#[test]
fn a_repeat_of_the_feed_is_left_out_only_for_readers_that_have_had_it() {
    let mut live = feed(&[(1, 0)]);
    let join = |live: &Buffer<()>, count| live.seek(&exact_position(&[(1, count)]), |_| true).unwrap();
    // These two forget a flow after four others.
    let mut joined_before = Reader::new(join(&live, 0), 0, EPOCH);
    let mut began_before = Reader::new(live.seek_head(), 0, EPOCH);
    // The first message came from a daemon that has crashed before anybody else had it.
    push(&mut live, 1, None, inexact_after(1, &[(1, 0)]));
    for name in 2..=6 {
        let count = u64::from(name);
        push(&mut live, name, Some(serial(1, count)), exact_after(name, &[(1, count)]));
    }
    let mut joined_after = Reader::new(join(&live, 6), MAX_FLOWS, EPOCH);
    let mut began_after = Reader::new(live.seek_head(), MAX_FLOWS, EPOCH);
    push_repeat(&mut live, 1, 7);

    assert_eq!(read_all(&mut joined_before, &live), "1 2 3 4 5 6");
    assert_eq!(read_all(&mut began_before, &live), "1 2 3 4 5 6");
    assert_eq!(read_all(&mut joined_after, &live), "1");
    assert_eq!(read_all(&mut began_after, &live), "");
}

#[test]
fn a_repeat_is_a_gap_if_neither_the_reader_nor_the_buffer_remembers_the_first_copy() {
    let mut live = feed(&[(1, 0)]);
    let mut reader = Reader::new(live.seek(&exact_position(&[(1, 0)]), |_| true).unwrap(), 0, EPOCH);
    for name in 1..=6 {
        let count = u64::from(name);
        push(&mut live, name, Some(serial(1, count)), exact_after(name, &[(1, count)]));
    }
    assert_eq!(read_all(&mut reader, &live), "1 2 3 4 5 6");
    live.clear();
    push_repeat(&mut live, 1, 7);
    assert_eq!(read_all(&mut reader, &live), "gap");
}

#[test]
fn a_gap_at_the_start_of_a_session_is_not_skipped_with_the_messages_that_follow_it() {
    let mut replay = Buffer::new(inexact_after(1, &[(1, 1)]), PARTITION, 1 << 20);
    push_gap(&mut replay, inexact_after(1, &[(1, 1)]));
    push(&mut replay, 2, Some(serial(1, 2)), inexact_after(2, &[(1, 2)]));
    // In the daemon's log, the loss comes after the second message.
    assert_eq!(resumed(&replay, &exact_after(2, &[(1, 2)])), None);

    replay.set_daemon(Some(Incarnation(1)));
    push(&mut replay, 3, None, inexact_after(3, &[(1, 3)]));
    assert_eq!(resumed(&replay, &inexact_after(3, &[(1, 3)])).as_deref(), Some(""));
}
