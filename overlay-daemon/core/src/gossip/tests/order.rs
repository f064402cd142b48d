//! A message overtakes a long backlog of its publisher.

use super::scripted::*;

/// After a long cut, new messages are pushed while the old ones are fetched. The first of them is so far ahead that it
/// would pass for an invention if nothing came in between.
#[test]
fn a_message_that_is_far_ahead_waits_for_the_backlog() {
    const LAST: u64 = 61_000;
    let mut test = Scripted::new(1);
    let mut chain = Chain::new(1);
    let backlog: Vec<Published> = (1..LAST).map(|_| chain.next("old")).collect();
    test.push_numbered(LINK_A, 1, &backlog[0]);
    test.push_numbered(LINK_A, LAST, &chain.next("new"));
    for (number, message) in (2..).zip(&backlog[1..]) {
        test.push_numbered(LINK_A, number, message);
    }
    let delivered = test.delivered_numbers();
    assert_eq!(delivered.last(), Some(&LAST));
    assert!(delivered.into_iter().eq(1..=LAST));
}

/// A message is refused if it claims a number that does not follow that of its predecessor.
#[test]
fn the_successor_of_a_refused_message_does_not_overtake_the_backlog() {
    let mut test = Scripted::new(1);
    let mut chain = Chain::new(1);
    let first = chain.next("first");
    let refused = chain.invent(3, id_of(&first));
    test.push_numbered(LINK_A, 1, &first);
    test.push_numbered(LINK_A, 3, &refused);
    test.push_numbered(LINK_A, 4, &chain.invent(4, id_of(&refused)));
    test.push_numbered(LINK_A, 2, &chain.next("second"));
    assert_eq!(test.delivered_numbers()[..2], [1, 2]);
}
