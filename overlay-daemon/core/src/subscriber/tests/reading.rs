//! Where readers join a buffer, and what they get there.

use super::*;

const PARTITION: Doubt = Doubt { cause: Cause::Partition, since_unix_ms: EPOCH };

/// A feed that has begun at these counts, and is current.
fn feed(pairs: &[(u64, u64)]) -> Buffer<()> {
    let mut buffer = Buffer::new(Position::uncounted(EPOCH, None), PARTITION, 1 << 20);
    buffer.advance(None, exact_position(pairs), None, EPOCH);
    buffer
}

fn after(number: u8, pairs: &[(u64, u64)], is_exact: bool) -> Position {
    Position { last: last_message(number), is_exact, ..exact_position(pairs) }
}

/// Adds the first message of the publisher `name`.
fn push(buffer: &mut Buffer<()>, name: u8, serial: Option<Serial>, position: Position) {
    let item = Item::Message { publisher: PublisherId([name; 16]), topic: news(), number: 1, serial, body: () };
    buffer.advance(Some((item, 0)), position, None, EPOCH + u64::from(name));
}

fn push_gap(buffer: &mut Buffer<()>, position: Position) {
    buffer.advance(Some((Item::Gap { missed: 0, topic: None }, 0)), position, None, EPOCH);
}

/// Three numbered messages of two origins.
fn busy_feed() -> Buffer<()> {
    let mut buffer = feed(&[(1, 0), (2, 0)]);
    push(&mut buffer, 1, Some(serial(1, 1)), after(1, &[(1, 1), (2, 0)], true));
    push(&mut buffer, 2, Some(serial(2, 1)), after(2, &[(1, 1), (2, 1)], true));
    push(&mut buffer, 3, Some(serial(1, 2)), after(3, &[(1, 2), (2, 1)], true));
    buffer
}

fn read_all(reader: &mut Reader, buffer: &Buffer<()>) -> String {
    let next = || match reader.read(buffer, |_| true, EPOCH) {
        Read::Item(Item::Message { publisher, .. }) => Some(publisher.0[0].to_string()),
        Read::Item(Item::Gap { .. }) => Some("gap".to_owned()),
        Read::Doubt => Some(reader.doubt().map_or("current", |doubt| doubt.cause.label()).to_owned()),
        Read::CaughtUp | Read::Evicted => None,
    };
    std::iter::from_fn(next).collect::<Vec<_>>().join(" ")
}

fn resumed(buffer: &Buffer<()>, position: &Position) -> Option<String> {
    Some(read_all(&mut Reader::new(buffer.seek(position)?, 1, EPOCH), buffer))
}

#[test]
fn a_reader_joins_where_its_counts_cover_everything_and_skips_what_they_cover() {
    let buffer = busy_feed();
    for (pairs, want) in [
        (&[(1, 0), (2, 0)][..], Some("1 2 3 current")),
        (&[(1, 0), (2, 1)], Some("1 3 current")),
        (&[(1, 2)], Some("2 current")),
        (&[(1, 9), (2, 1)], Some("")),
        (&[(1, 2), (2, 1), (3, 0)], None),
    ] {
        assert_eq!(resumed(&buffer, &exact_position(pairs)).as_deref(), want, "{pairs:?}");
    }
    assert_eq!(resumed(&feed(&[(1, 5)]), &exact_position(&[(1, 4)])), None);
    assert!(buffer.seek_by_time(&exact_position(&[(1, 0)])).is_none());
}

#[test]
fn the_position_of_a_reader_is_raised_only_for_origins_that_the_feed_lists() {
    let mut buffer = feed(&[(1, 0), (2, 0)]);
    push(&mut buffer, 1, Some(serial(1, 1)), after(1, &[(1, 1), (2, 0), (3, 0)], true));
    let mut reader = Reader::new(buffer.seek(&exact_position(&[(2, 7), (3, 4)])).unwrap(), 1, EPOCH);
    assert_eq!(reader.position().counts, Some(counts(&[(1, 0), (2, 7)])));
    read_all(&mut reader, &buffer);
    assert_eq!(reader.position().counts, Some(counts(&[(1, 1), (2, 7), (3, 4)])));
}

#[test]
fn an_inexact_place_is_joined_only_with_the_same_message_and_counts() {
    let mut buffer = feed(&[(1, 0)]);
    push(&mut buffer, 1, None, after(1, &[(1, 0)], false));
    push(&mut buffer, 2, None, after(2, &[(1, 0)], false));
    assert_eq!(resumed(&buffer, &after(1, &[(1, 0)], false)).unwrap(), "2 current");
    for other in [after(1, &[(1, 1)], false), exact_position(&[(1, 0)])] {
        assert_eq!(resumed(&buffer, &other).unwrap(), "1 2 current");
    }
}

#[test]
fn a_gap_is_never_skipped_even_if_it_was_evicted() {
    for position in [after(1, &[(1, 1)], false), Position::uncounted(EPOCH, last_message(1))] {
        let mut buffer = feed(&[(1, 0)]);
        push(&mut buffer, 1, None, position.clone());
        push_gap(&mut buffer, position.clone());
        buffer.advance(None, position.clone(), Some(PARTITION), EPOCH);
        assert_eq!(resumed(&buffer, &position).unwrap(), "gap partition");
        let mut reader = Reader::new(buffer.seek(&position).unwrap(), 1, EPOCH);
        buffer.advance(None, position.clone(), Some(PARTITION), EPOCH + 30_002);
        assert!(buffer.seek(&position).is_none() && buffer.seek_by_time(&position).is_none());
        assert_eq!(reader.read(&buffer, |_| true, EPOCH), Read::Evicted);
    }
}

#[test]
fn a_reader_has_the_doubt_of_its_feed_but_none_from_before_it_joined() {
    let mut buffer = feed(&[(1, 0)]);
    let mut reader = Reader::new(buffer.seek_head(), 1, EPOCH);
    buffer.advance(None, Position { is_exact: false, ..exact_position(&[(1, 0)]) }, Some(PARTITION), EPOCH);
    push(&mut buffer, 1, Some(serial(1, 1)), after(1, &[(1, 1)], true));
    assert_eq!(read_all(&mut reader, &buffer), "partition 1 current");
    assert_eq!(resumed(&buffer, &exact_position(&[(1, 0)])).unwrap(), "1 current");
}

#[test]
fn a_new_reader_settles_at_the_first_answer_of_its_feed() {
    let mut buffer = Buffer::<()>::new(Position::uncounted(EPOCH, None), PARTITION, 1 << 20);
    let mut reader = Reader::new(buffer.seek_head().since(EPOCH + 5), 1, EPOCH);
    buffer.advance(None, exact_position(&[(1, 0)]), None, EPOCH);
    push(&mut buffer, 1, Some(serial(1, 1)), after(1, &[(1, 1)], true));
    reader.settle(&buffer, |_| true);
    assert_eq!(reader.position(), Position { unix_ms: EPOCH + 5, ..exact_position(&[(1, 0)]) });
    assert_eq!(reader.doubt(), None);
}

#[test]
fn a_reader_reports_a_publishers_gap_before_it_passes_the_message() {
    let mut buffer = feed(&[(1, 0)]);
    let mut reader = Reader::new(buffer.seek_head(), 1, EPOCH);
    for (number, count) in [(1, 1), (1, 2), (4, 3)] {
        let item = Item::Message { publisher: PublisherId([1; 16]), topic: news(), number, serial: None, body: () };
        buffer.advance(Some((item, 0)), exact_position(&[(1, count)]), None, EPOCH);
    }
    reader.read(&buffer, |_| true, EPOCH);
    assert_eq!(reader.read(&buffer, |_| true, EPOCH), Read::Item(Item::Gap { missed: 2, topic: Some(news()) }));
    assert_eq!(reader.position(), exact_position(&[(1, 2)]));
    assert_eq!(read_all(&mut reader, &buffer), "1".to_owned());
}

#[test]
fn a_reader_moves_only_while_it_and_the_live_feed_are_current() {
    let uncounted = Position::uncounted(EPOCH, last_message(1));
    for (own, own_doubt, live_doubt, want) in [
        (exact_position(&[(1, 1), (2, 0), (3, 8)]), None, None, Some("2 3")),
        (after(2, &[(1, 0)], false), None, None, Some("3")),
        (exact_position(&[(1, 1), (2, 0)]), Some(PARTITION), None, None),
        (exact_position(&[(1, 1), (2, 0)]), None, Some(PARTITION), None),
        (uncounted, None, None, None),
    ] {
        let mut replay = feed(&[(1, 0)]);
        let mut live = busy_feed();
        replay.advance(None, own, own_doubt, EPOCH);
        live.advance(None, after(3, &[(1, 2), (2, 1)], true), live_doubt, EPOCH);
        let mut reader = Reader::new(replay.seek_head(), 1, EPOCH);
        assert_eq!(reader.move_to(&live, true).then(|| read_all(&mut reader, &live)).as_deref(), want);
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
    for (point, want) in [
        (buffer.seek(&after(1)), None),
        (buffer.seek(&after(2)), Some("3 4 current")),
        (buffer.seek(&Position::uncounted(EPOCH - 1, last_message(3))), None),
        (by_time(2), None),
        (by_time(4), Some("4 current")),
    ] {
        assert_eq!(point.map(|point| read_all(&mut Reader::new(point, 1, EPOCH), &buffer)).as_deref(), want);
    }
    let own = Buffer::<()>::new(Position::uncounted(EPOCH + 4, None), PARTITION, 1_024);
    let mut reader = Reader::new(own.seek_head(), 1, EPOCH);
    assert!(!reader.move_to(&buffer, false) && reader.move_to(&buffer, true));
    buffer.handle_resumption(EPOCH + 200);
    assert!(buffer.seek(&after(3)).is_none());
}

#[test]
fn a_reader_whose_next_message_has_waited_too_long_is_behind_until_it_has_read_everything() {
    let mut buffer = feed(&[(1, 0)]);
    let mut reader = Reader::new(buffer.seek_head(), 1, EPOCH);
    for name in 1..=3 {
        let count = u64::from(name);
        push(&mut buffer, name, Some(serial(1, count)), after(name, &[(1, count)], true));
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
    assert!(buffer.seek(&exact_position(&[(1, 1)])).is_none() && buffer.seek(&exact_position(&[(1, 2)])).is_some());
    assert_eq!(buffer.doubt(), Some(PARTITION));
}

#[test]
fn a_feed_has_nothing_from_before_its_start() {
    let mut buffer = feed(&[(1, 0)]);
    buffer.handle_start(EPOCH + 10);
    assert_eq!([9, 10].map(|ms| buffer.seek_by_time(&Position::uncounted(EPOCH + ms, None)).is_some()), [false, true]);
}

#[test]
fn a_reader_without_counts_moves_by_time_only_if_another_daemon_has_delivered_its_message() {
    let at = |ms, daemon, name| Position::uncounted(EPOCH + ms, Some((Incarnation(daemon), MessageId([name; 32]))));
    for (daemon, name, moves) in [(2, 1, true), (2, 7, false), (1, 1, false)] {
        let mut live = Buffer::new(Position::uncounted(EPOCH, None), PARTITION, 1 << 20);
        push(&mut live, 1, None, at(0, daemon, name));
        live.handle_resumption(EPOCH + 100);
        let own: Buffer<()> = Buffer::new(at(50, 1, 1), PARTITION, 1 << 20);
        assert_eq!(Reader::new(own.seek_head(), 1, EPOCH).move_to(&live, false), moves, "{daemon} {name}");
    }
}

#[test]
fn a_gap_keeps_its_count_only_for_a_reader_that_is_not_ahead_of_its_feed() {
    for (count, passed, want) in [(0, 0, 3), (5, 1, 0), (5, 5, 3)] {
        let mut buffer = feed(&[(1, 0)]);
        let mut reader = Reader::new(buffer.seek(&exact_position(&[(1, count)])).unwrap(), 1, EPOCH);
        buffer.advance(None, exact_position(&[(1, passed)]), None, EPOCH);
        read_all(&mut reader, &buffer);
        buffer.advance(Some((Item::Gap { missed: 3, topic: None }, 0)), exact_position(&[(1, 9)]), None, EPOCH);
        assert!(
            matches!(reader.read(&buffer, |_| true, EPOCH), Read::Item(Item::Gap { missed, .. }) if missed == want)
        );
    }
}
