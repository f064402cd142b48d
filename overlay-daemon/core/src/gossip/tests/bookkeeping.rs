//! One ledger, and what it concludes from rows and counts.

use super::*;
use crate::counts::Cause;
use crate::record::{Contact, Count, Item, Retirement, Row, Stage, Trace};

const OWN: u64 = 50;
/// An origin without a row, which has therefore ended.
const ENDED: Incarnation = Incarnation(99);

struct Books {
    ledger: Ledger,
    snapshot: PeerSnapshot,
    now: Millis,
}

fn live(peers: &[u64]) -> Vec<(Name, Contact)> {
    peers.iter().map(|peer| (Name(*peer), Contact::Live(Incarnation(*peer)))).collect()
}

fn ended(number: u64) -> Serial {
    Serial { origin: ENDED, number }
}

impl Books {
    /// A ledger whose peers have it as their only peer. Origins and names have the same numbers.
    fn starting(peers: &[u64]) -> Self {
        let snapshot = PeerSnapshot { peers: live(peers), is_connected: true, ..PeerSnapshot::default() };
        let now = Millis(1_000_000);
        let mut books = Self { ledger: Ledger::new(Incarnation(OWN), Name(OWN), now), snapshot, now };
        for peer in peers.iter() {
            books.row(*peer, Stage::Running, &[OWN]);
        }
        books
    }

    fn new(peers: &[u64]) -> Self {
        let mut books = Self::starting(peers);
        books.run(1);
        assert_eq!(books.cause(), None);
        books
    }

    fn row(&mut self, id: u64, stage: Stage, peers: &[u64]) {
        self.hear(Incarnation(id), 0);
        self.now = self.now.after(1);
        let row = Row { version: self.now.0, stage, peers: live(peers), ..Row::new(Incarnation(id), Name(id)) };
        self.ledger.merge_row(row);
    }

    fn hear(&mut self, origin: Incarnation, heard: u64) {
        self.ledger.merge_count(&Count { origin, have: heard, heard, ..Count::default() });
    }

    /// Reviews now, and after each of so many seconds.
    fn run(&mut self, seconds: u64) {
        self.ledger.review(&self.snapshot, self.now);
        for _ in 0..seconds {
            self.now = self.now.after(1_000);
            self.ledger.review(&self.snapshot, self.now);
        }
    }

    fn cause(&self) -> Option<Cause> {
        self.ledger.doubt().map(|doubt| doubt.cause)
    }

    fn retirements(&self) -> Vec<Retirement> {
        let everything = self.ledger.everything();
        let items = self.ledger.items(&everything);
        items.filter_map(|item| if let Item::Retirement(it) = item { Some(it) } else { None }).collect()
    }

    fn lost(&mut self) -> Vec<u64> {
        self.ledger.take_losses().iter().map(|loss| loss.serial.unwrap().number).collect()
    }
}

#[test]
fn an_origin_is_retired_five_seconds_later_for_each_lower_daemon() {
    for (peers, seconds) in [([60, 70], 5), ([10, 70], 10), ([10, 20], 15)] {
        let mut books = Books::new(&peers);
        books.hear(ENDED, 0);
        books.run(seconds - 1);
        assert_eq!(books.retirements(), [], "{peers:?}");
        books.run(1);
        assert_eq!(books.retirements().len(), 1, "{peers:?}");
    }
}

#[test]
fn a_daemon_that_stops_retires_nobody() {
    let mut books = Books::new(&[60]);
    books.ledger.set_stage(Stage::Leaving);
    books.hear(ENDED, 0);
    books.run(60);
    assert_eq!(books.retirements(), []);
}

#[test]
fn a_position_passes_an_own_retirement_only_once_a_peer_has_it() {
    let mut books = Books::new(&[60]);
    let own = Incarnation(OWN);
    books.hear(ENDED, 0);
    books.run(6);
    assert_eq!((books.ledger.have(own), books.ledger.positions().logged_counts().get(own)), (1, 0));
    books.hear(own, 1);
    assert_eq!(books.ledger.positions().logged_counts().get(own), 1);
}

#[test]
fn an_origin_of_which_more_turns_up_is_retired_again() {
    let mut books = Books::new(&[60]);
    books.hear(ENDED, 0);
    books.run(30);
    books.ledger.handle_lost(ENDED, Trace { topic: None, number: 1, age_ms: 0 }, books.now);
    books.run(30);
    let all: Vec<_> = books.retirements().iter().map(|it| (it.last.number, it.generation)).collect();
    assert_eq!((all, books.lost()), (vec![(0, 1), (1, 2)], vec![1]));
}

fn retirement(number: u64, last: Serial) -> Retirement {
    let entry = Serial { origin: Incarnation(60), number };
    Retirement { entry, last, version: 0, generation: number, is_settled: false }
}

#[test]
fn what_a_retired_origin_had_and_nobody_offers_is_lost() {
    let mut books = Books::new(&[60]);
    books.ledger.merge_retirement(retirement(1, ended(2)), books.now);
    books.run(30);
    assert_eq!((books.lost(), books.cause()), (vec![1, 2], None));
}

#[test]
fn many_lost_numbers_are_reported_together() {
    for (heard, losses) in [(1_100, 100), (5_000, 1)] {
        let mut books = Books::new(&[60]);
        books.hear(ENDED, heard);
        books.ledger.skip(ended(1_000), &[], books.now);
        books.run(5);
        assert_eq!((books.lost().len(), books.ledger.have(ENDED)), (losses, heard));
    }
}

#[test]
fn nothing_is_written_off_or_settled_in_a_partition() {
    let mut books = Books::new(&[60, 70]);
    books.ledger.merge_retirement(retirement(1, Serial { origin: Incarnation(98), number: 0 }), books.now);
    // A missing daemon has a peer that nobody has heard from.
    books.row(70, Stage::Running, &[OWN, 80]);
    books.snapshot.peers[1].1 = Contact::None;
    books.hear(ENDED, 1);
    books.run(60);
    assert_eq!((books.cause(), books.lost()), (Some(Cause::Partition), vec![]));
    books.snapshot.peers = live(&[60, 70]);
    books.run(9);
    assert_eq!((books.lost(), books.retirements()[0].is_settled), (vec![1], false));
}

#[test]
fn a_retirement_is_settled_ten_seconds_after_it_came() {
    let mut books = Books::new(&[60]);
    for number in 1..=2 {
        let last = Serial { origin: Incarnation(100 + number), number: 0 };
        books.ledger.merge_retirement(retirement(number, last), books.now);
        books.run(6);
    }
    assert_eq!(books.retirements().iter().map(|it| it.is_settled).collect::<Vec<_>>(), [true, false]);
}

#[test]
fn a_doubt_keeps_its_beginning_unless_it_was_only_an_older_peer() {
    let mut books = Books::new(&[60, 70]);
    books.row(60, Stage::Running, &[OWN, 70]);
    books.row(70, Stage::Running, &[OWN, 60]);
    let steps = [
        ([Contact::Older, Contact::None], true, Cause::OlderPeer, true),
        ([Contact::Older, Contact::None], true, Cause::OlderPeer, false),
        ([Contact::None; 2], false, Cause::Isolated, true),
        ([Contact::Older, Contact::None], true, Cause::OlderPeer, true),
    ];
    let mut beginnings = Vec::new();
    for (contacts, is_connected, cause, has_news) in steps {
        books.ledger.take_news();
        books.snapshot.peers = [Name(60), Name(70)].into_iter().zip(contacts).collect();
        books.snapshot.is_connected = is_connected;
        books.run(1);
        assert_eq!((books.cause(), books.ledger.take_news()), (Some(cause), has_news));
        beginnings.push(books.now.since(books.ledger.doubt().unwrap().since));
    }
    assert_eq!(beginnings, [1_000, 2_000, 1_000, 2_000]);
    assert_eq!(books.ledger.cut_at(), Some(books.now.before(1_000)));
}

#[test]
fn a_daemon_that_starts_waits_five_seconds_for_one_that_nobody_has_heard_from() {
    let mut books = Books::starting(&[60]);
    books.row(60, Stage::Running, &[OWN, 80]);
    books.run(4);
    assert!(books.ledger.is_starting());
    books.run(1);
    assert!(!books.ledger.is_starting());
    assert_eq!(books.ledger.mesh_age_ms(books.now), 5_002);
}

#[test]
fn of_daemons_that_stop_together_the_farthest_from_a_running_one_goes_first() {
    for (stage, peers, waits) in
        [(Stage::Leaving, &[OWN][..], true), (Stage::Leaving, &[OWN, 60], false), (Stage::Running, &[OWN], false)]
    {
        let mut books = Books::new(&[60, 70]);
        books.row(60, Stage::Running, &[OWN, 70]);
        books.row(70, stage, peers);
        books.run(0);
        assert!(!books.ledger.membership().has_dependant());
        books.ledger.set_stage(Stage::Leaving);
        assert!(books.ledger.needs_review());
        books.run(0);
        assert_eq!(books.ledger.membership().has_dependant(), waits, "{stage:?} {peers:?}");
    }
}

#[test]
fn a_peers_count_of_a_retired_origin_matters_only_if_it_has_more() {
    let mut books = Books::new(&[60]);
    books.ledger.merge_retirement(retirement(1, ended(0)), books.now);
    books.run(12);
    assert_eq!([0, 1].map(|have| books.ledger.is_of_interest(ENDED, have)), [false, true]);
}

#[test]
fn a_skipped_range_leaves_its_topics_and_they_count_as_memory() {
    let mut books = Books::new(&[60]);
    assert_eq!(books.ledger.memory(), 2 * (320 + 96 + 24));
    books.row(60, Stage::Running, &[OWN, 70, 80]);
    books.ledger.merge_retirement(retirement(1, ended(0)), books.now);
    let before = books.ledger.memory();
    assert_eq!(before, 4 * 320 + 2 * 96 + 4 * 24);
    let topics = ["a", "b"].map(|topic| topic.parse().ok());
    let traces = topics.clone().map(|topic| Trace { topic, number: 2, age_ms: 0 });
    books.ledger.skip(ended(3), &traces, books.now);
    assert_eq!(books.ledger.memory() - before, 2 * (64 + Trace::bytes(topics[0].as_ref()) as u64));
    let gaps = books.ledger.positions().resume(&mut Default::default(), &["*".parse().unwrap()]).gaps;
    assert_eq!(gaps, BTreeSet::from(topics));
}

#[test]
fn a_forgotten_retirement_takes_its_origin_along_unless_that_has_spoken_since() {
    let mut books = Books::new(&[60]);
    let gone = Serial { origin: Incarnation(98), number: 1 };
    let mut retire = |number, last| books.ledger.merge_retirement(retirement(number, last), books.now);
    for (number, last) in [(1, ended(0)), (2, gone)] {
        retire(number, last);
    }
    for number in 3..=4_096 {
        retire(number, Serial { origin: Incarnation(97), number: 0 });
    }
    books.row(ENDED.0, Stage::Running, &[]);
    let before = books.ledger.memory();
    books.ledger.skip(gone, &[Trace { topic: "news".parse().ok(), number: 1, age_ms: 0 }], books.now);
    for number in 4_097..=4_098 {
        books.ledger.merge_retirement(retirement(number, Serial { origin: Incarnation(97), number: 0 }), books.now);
    }
    books.ledger.merge_retirement(retirement(2, gone), books.now);
    assert_eq!([ENDED, gone.origin].map(|origin| books.ledger.sequence(origin).is_some()), [true, false]);
    assert_eq!(books.ledger.memory(), before - 320);
}

#[test]
fn after_a_doubt_a_daemon_is_current_only_with_what_it_has_heard_of_since() {
    let mut books = Books::new(&[60, 70]);
    books.row(70, Stage::Running, &[OWN, 80]);
    books.snapshot.peers[1].1 = Contact::None;
    books.run(0);
    assert_eq!(books.cause(), Some(Cause::Partition));
    books.hear(Incarnation(70), 1);
    books.snapshot.peers = live(&[60, 70]);
    books.run(0);
    assert_eq!(books.cause(), Some(Cause::Behind));
}

#[test]
fn counting_begins_only_when_every_session_after_the_last_older_peer_is_live() {
    let mut books = Books::new(&[60, 70]);
    let origin = Incarnation(70);
    for (contact, counts) in [(Contact::Older, false), (Contact::Open(origin), false), (Contact::Live(origin), true)] {
        books.snapshot.peers[1].1 = contact;
        books.run(6);
        assert_eq!(books.ledger.is_counting(), counts, "{contact:?}");
    }
}

#[test]
fn a_change_that_was_told_is_not_told_again() {
    let books = Books::new(&[60]);
    let mut changes = books.ledger.everything();
    let items: Vec<Item> = books.ledger.items(&changes).collect();
    for item in items.iter() {
        changes.remove(item);
    }
    assert!(!items.is_empty() && changes.is_empty());
}

#[test]
fn two_peers_that_end_together_are_a_gap_but_one_is_not() {
    // Each origin that has ended, with its peer. In the last case, that peer's row has never come.
    for (ended, losses) in [(&[(70, 80), (80, 70)][..], 1), (&[(70, 60)], 0), (&[(70, 80)], 1)] {
        let mut books = Books::new(&[60]);
        for (id, peer) in ended.iter() {
            books.row(*id, Stage::Running, &[*peer]);
        }
        books.run(6);
        assert_eq!((books.lost().len(), books.retirements().len()), (losses, ended.len()));
    }
}

#[test]
fn a_daemon_that_cannot_fetch_the_log_starts_after_thirty_seconds_and_retires_nobody_until_then() {
    let mut books = Books::starting(&[60]);
    books.hear(ENDED, 0);
    books.hear(Incarnation(60), 1);
    books.run(29);
    assert!(books.ledger.is_starting() && books.retirements().is_empty());
    books.run(1);
    assert!(!books.ledger.is_starting());
    books.run(1);
    assert_eq!(books.retirements().len(), 1);
}

#[test]
fn a_start_needs_the_table_of_a_peer_and_the_log_of_an_older_one() {
    let open = Contact::Open(Incarnation(60));
    let live = Contact::Live(Incarnation(60));
    for (contact, needs_older_history, is_starting) in [(open, false, true), (live, true, true), (live, false, false)] {
        let mut books = Books::starting(&[60]);
        books.snapshot.peers[0].1 = contact;
        books.snapshot.needs_older_history = needs_older_history;
        books.run(10);
        assert_eq!(books.ledger.is_starting(), is_starting, "{contact:?} {needs_older_history}");
    }
}

#[test]
fn a_forgotten_retirement_that_is_told_again_changes_nothing() {
    let mut books = Books::new(&[60]);
    let mut retire = |number, last| books.ledger.merge_retirement(retirement(number, last), books.now);
    for number in 1..=2 {
        retire(number, ended(0));
    }
    for number in 3..=4_097 {
        retire(number, Serial { origin: Incarnation(97), number: 0 });
    }
    books.run(12);
    assert!(!books.ledger.positions().logged_counts().lists(ENDED), "its second retirement still stands for it");
    books.ledger.merge_retirement(retirement(1, ended(5)), books.now);
    assert_eq!(books.ledger.sequence(ENDED).map(|sequence| sequence.heard()), Some(0));
}

#[test]
fn each_change_of_the_own_row_has_a_higher_version() {
    let mut books = Books::new(&[60]);
    let version = |books: &Books| {
        let everything = books.ledger.everything();
        let mut items = books.ledger.items(&everything);
        items.find_map(|it| if let Item::Row(row) = it { (row.name == Name(OWN)).then_some(row.version) } else { None })
    };
    let before = version(&books);
    books.snapshot.peers = live(&[60, 70]);
    books.run(1);
    assert!(version(&books) > before);
}

#[test]
fn resuming_drops_the_counts_that_no_message_needs() {
    let mut books = Books::new(&[60]);
    books.ledger.merge_retirement(retirement(1, ended(0)), books.now);
    books.run(12);
    let mut counts = [ended(0), Serial { origin: Incarnation(60), number: 1 }].into_iter().collect();
    assert_eq!(books.ledger.positions().resume(&mut counts, &[]).position, None);
    assert_eq!([ENDED, Incarnation(60)].map(|origin| counts.lists(origin)), [false, true]);
}
