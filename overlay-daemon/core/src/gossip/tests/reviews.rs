//! How soon one engine draws conclusions, and what it says until then.

use overlay_protocol::counts::Cause;
use overlay_protocol::record::{Contact, Count, Item, Row};

use super::scripted::*;
use super::subscriber::Subscriber;
use super::*;

const DAEMONS: usize = 300;

/// The rows of a line of daemons that begins at the engine. The one with the index `cut_at` has lost the next one.
fn line(version: u64, cut_at: Option<usize>) -> Vec<Item> {
    let mut items = Vec::new();
    let mut previous = (Name(1), Contact::Live(Incarnation(1)));
    for index in 0..DAEMONS {
        let Peer { origin, name } = peer(index);
        let next = peer(index + 1);
        let mut peers = vec![previous];
        if cut_at == Some(index) {
            peers.push((next.name, Contact::None));
        } else if index + 1 < DAEMONS {
            peers.push((next.name, Contact::Live(next.origin)));
        }
        items.push(Item::Count(Count { origin, ..Count::default() }));
        items.push(Item::Row(Row { version, peers, ..Row::new(origin, name) }));
        previous = (name, Contact::Live(origin));
    }
    items
}

#[test]
fn a_partition_is_noticed_at_once_and_its_end_a_little_later() {
    let mut test = Scripted::new(1);
    for (version, cut_at, ms, cause) in [
        (10, None, 1_000, None),
        (11, Some(100), 100, Some(Cause::Partition)),
        (12, None, 500, Some(Cause::Partition)),
        (12, None, 200, None),
    ] {
        test.tell(LINK_A, line(version, cut_at));
        test.run(ms);
        let doubt = test.engine.cx().ledger(TENANT).unwrap().doubt();
        assert_eq!(doubt.map(|doubt| doubt.cause), cause, "{ms} ms after version {version}");
    }
}

#[test]
fn a_daemon_that_thaws_tells_no_subscriber_that_it_is_current_before_its_timers_have_run() {
    let mut test = Scripted::new(1);
    test.tell(LINK_A, line(10, None));
    test.run(1_000);
    let mut earlier = Subscriber::from_now(&mut test, "news");
    assert_eq!(earlier.cause, None);

    test.now = test.now.after(3_000);
    earlier.read(&mut test);
    let later = Subscriber::from_now(&mut test, "news");
    assert_eq!([earlier.cause, later.cause], [Some(Cause::Behind); 2]);

    test.run(100);
    earlier.read(&mut test);
    assert_eq!(earlier.cause, None);
}
