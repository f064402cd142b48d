//! One ledger, and what it concludes from rows and counts.

use overlay_protocol::counts::Cause;
use overlay_protocol::record::{Contact, Count, Item, Retirement, Row, Stage, Trace};

use super::*;

/// The origin and name of the ledger's own daemon. It is in the middle, so that peers can be lower or higher.
const OWN: u64 = 50;
/// An origin without a row, which has therefore ended.
const ENDED: Incarnation = Incarnation(99);

/// The memory that a ledger counts for an origin or a retirement.
const ORIGIN_BYTES: u64 = 320;
/// The memory that it counts for a row without its peers.
const ROW_BYTES: u64 = 96;
/// The memory that it counts for each peer in a row.
const PEER_BYTES: u64 = 24;

/// A ledger, with the snapshot and the time that its reviews get.
struct LedgerTest {
    ledger: Ledger,
    snapshot: PeerSnapshot,
    now: Millis,
}

/// Live sessions with these peers.
fn live(peers: &[u64]) -> Vec<(Name, Contact)> {
    peers.iter().map(|peer| (Name(*peer), Contact::Live(Incarnation(*peer)))).collect()
}

/// A number of the origin [`ENDED`].
fn ended(number: u64) -> Serial {
    Serial { origin: ENDED, number }
}

impl LedgerTest {
    /// A ledger whose peers have it as their only peer. Origins and names have the same numbers.
    fn starting(peers: &[u64]) -> Self {
        let snapshot = PeerSnapshot { peers: live(peers), is_connected: true, ..PeerSnapshot::default() };
        let now = Millis(1_000_000);
        let mut test = Self { ledger: Ledger::new(Incarnation(OWN), Name(OWN), now), snapshot, now };
        for peer in peers.iter() {
            test.merge_row(*peer, Stage::Running, &[OWN]);
        }
        test
    }

    /// A ledger that has finished starting, and has no doubt.
    fn new(peers: &[u64]) -> Self {
        let mut test = Self::starting(peers);
        test.run_seconds(1);
        assert_eq!(test.cause(), None);
        test
    }

    /// Gives the ledger a new row of the origin `id`, which has live sessions with `peers`.
    fn merge_row(&mut self, id: u64, stage: Stage, peers: &[u64]) {
        self.hear(Incarnation(id), 0);
        self.now = self.now.after(1);
        let row = Row { version: self.now.0, stage, peers: live(peers), ..Row::new(Incarnation(id), Name(id)) };
        self.ledger.merge_row(row);
    }

    /// Tells the ledger that a peer has an origin's messages up to the number `heard`.
    fn hear(&mut self, origin: Incarnation, heard: u64) {
        self.ledger.merge_count(&Count { origin, have: heard, heard, ..Count::default() });
    }

    fn review(&mut self) {
        self.ledger.review(&self.snapshot, self.now);
    }

    /// Changes the contact with one of the peers in the snapshot.
    fn set_contact(&mut self, peer: u64, contact: Contact) {
        let (_, known) = self.snapshot.peers.iter_mut().find(|(name, _)| *name == Name(peer)).unwrap();
        *known = contact;
    }

    /// Reviews now, and then once a second.
    fn run_seconds(&mut self, seconds: u64) {
        self.review();
        for _ in 0..seconds {
            self.now = self.now.after(1_000);
            self.review();
        }
    }

    fn cause(&self) -> Option<Cause> {
        self.ledger.doubt().map(|doubt| doubt.cause)
    }

    fn retirements(&self) -> Vec<Retirement> {
        let everything = self.ledger.everything();
        let items = self.ledger.items(&everything);
        items.filter_map(|item| if let Item::Retirement(retirement) = item { Some(retirement) } else { None }).collect()
    }

    fn take_lost_numbers(&mut self) -> Vec<u64> {
        self.ledger.take_losses().iter().map(|loss| loss.serial.unwrap().number).collect()
    }
}

#[test]
fn an_origin_is_retired_five_seconds_later_for_each_lower_daemon() {
    for (peers, seconds) in [([60, 70], 5), ([10, 70], 10), ([10, 20], 15)] {
        let mut test = LedgerTest::new(&peers);
        test.hear(ENDED, 0);
        test.run_seconds(seconds - 1);
        assert_eq!(test.retirements(), [], "{peers:?}");
        test.run_seconds(1);
        assert_eq!(test.retirements().len(), 1, "{peers:?}");
    }
}

#[test]
fn a_daemon_that_stops_retires_nobody() {
    let mut test = LedgerTest::new(&[60]);
    test.ledger.set_stage(Stage::Leaving);
    test.hear(ENDED, 0);
    test.run_seconds(60);
    assert_eq!(test.retirements(), []);
}

#[test]
fn a_position_passes_an_own_retirement_only_once_a_peer_has_it() {
    let mut test = LedgerTest::new(&[60]);
    let own = Incarnation(OWN);
    test.hear(ENDED, 0);
    test.run_seconds(6);
    assert_eq!(test.ledger.have(own), 1);
    assert_eq!(test.ledger.positions().logged_counts().get(own), 0);
    test.hear(own, 1);
    assert_eq!(test.ledger.positions().logged_counts().get(own), 1);
}

#[test]
fn an_origin_of_which_more_turns_up_is_retired_again() {
    let mut test = LedgerTest::new(&[60]);
    test.hear(ENDED, 0);
    test.run_seconds(30);
    test.ledger.handle_lost(ENDED, Trace { topic: None, number: 1, age_ms: 0 }, test.now);
    test.run_seconds(30);
    let numbers_and_generations: Vec<_> =
        test.retirements().iter().map(|retirement| (retirement.last.number, retirement.generation)).collect();
    assert_eq!(numbers_and_generations, [(0, 1), (1, 2)]);
    assert_eq!(test.take_lost_numbers(), [1]);
}

/// The peer 60 retires the origin of `last`. The retirement takes `number` in that peer's own sequence.
fn retirement(number: u64, last: Serial) -> Retirement {
    let entry = Serial { origin: Incarnation(60), number };
    Retirement { entry, last, version: 0, generation: number, is_settled: false }
}

#[test]
fn what_a_retired_origin_had_and_nobody_offers_is_lost() {
    let mut test = LedgerTest::new(&[60]);
    test.ledger.merge_retirement(retirement(1, ended(2)), test.now);
    test.run_seconds(30);
    assert_eq!(test.take_lost_numbers(), [1, 2]);
    assert_eq!(test.cause(), None);
}

/// The number is heard of before a peer offers it, since an announcement travels faster than the message.
#[test]
fn a_number_that_is_heard_of_late_gets_the_whole_wait() {
    // Behind two lower daemons, this one would retire the origin after 15 s.
    let mut test = LedgerTest::new(&[10, 20]);
    test.hear(ENDED, 0);
    test.run_seconds(10);
    test.hear(ENDED, 1);
    test.run_seconds(4);
    assert!(test.take_lost_numbers().is_empty());
    test.run_seconds(1);
    assert_eq!(test.take_lost_numbers(), [1]);
}

/// The peer's session may have dropped only for a moment.
#[test]
fn a_number_that_is_no_longer_offered_gets_the_whole_wait() {
    let mut test = LedgerTest::new(&[60]);
    test.hear(ENDED, 1);
    test.snapshot.offers.insert(ENDED, 1);
    test.run_seconds(10);
    test.snapshot.offers.clear();
    test.run_seconds(4);
    assert!(test.take_lost_numbers().is_empty());
    test.run_seconds(1);
    assert_eq!(test.take_lost_numbers(), [1]);
}

#[test]
fn the_new_rows_of_a_missing_origin_do_not_prolong_the_wait_for_its_numbers() {
    let mut test = LedgerTest::new(&[60, 70]);
    test.set_contact(70, Contact::None);
    test.hear(Incarnation(70), 1);
    for _ in 0..10 {
        test.merge_row(70, Stage::Running, &[OWN]);
        test.run_seconds(1);
    }
    assert_eq!(test.take_lost_numbers(), [1]);
}

#[test]
fn many_lost_numbers_are_reported_together() {
    for (heard, losses) in [(1_100, 100), (5_000, 1)] {
        let mut test = LedgerTest::new(&[60]);
        test.hear(ENDED, heard);
        test.ledger.skip(ended(1_000), &[], test.now);
        test.run_seconds(5);
        assert_eq!(test.take_lost_numbers().len(), losses);
        assert_eq!(test.ledger.have(ENDED), heard);
    }
}

#[test]
fn nothing_is_written_off_or_settled_in_a_partition() {
    let mut test = LedgerTest::new(&[60, 70]);
    test.ledger.merge_retirement(retirement(1, Serial { origin: Incarnation(98), number: 0 }), test.now);
    // A missing daemon has a peer that nobody has heard from.
    test.merge_row(70, Stage::Running, &[OWN, 80]);
    test.set_contact(70, Contact::None);
    test.hear(ENDED, 1);
    test.run_seconds(60);
    assert_eq!(test.cause(), Some(Cause::Partition));
    assert!(test.take_lost_numbers().is_empty());
    test.snapshot.peers = live(&[60, 70]);
    test.run_seconds(9);
    assert_eq!(test.take_lost_numbers(), [1]);
    assert!(!test.retirements()[0].is_settled);
}

#[test]
fn a_retirement_is_settled_ten_seconds_after_it_came() {
    let mut test = LedgerTest::new(&[60]);
    for number in 1..=2 {
        let last = Serial { origin: Incarnation(100 + number), number: 0 };
        test.ledger.merge_retirement(retirement(number, last), test.now);
        test.run_seconds(6);
    }
    let are_settled: Vec<bool> = test.retirements().iter().map(|retirement| retirement.is_settled).collect();
    assert_eq!(are_settled, [true, false]);
}

#[test]
fn a_doubt_keeps_its_beginning_when_its_cause_changes() {
    let mut test = LedgerTest::new(&[60, 70]);
    test.merge_row(60, Stage::Running, &[OWN, 70]);
    test.merge_row(70, Stage::Running, &[OWN, 60]);
    // A peer whose row has not come leads to neither of them.
    let stranger = Contact::Live(Incarnation(80));
    // Each step has the contacts, whether any peer answers, the expected cause, and whether that is news.
    let steps = [
        ([Contact::None; 2], false, Cause::Isolated, true),
        ([Contact::None; 2], false, Cause::Isolated, false),
        ([stranger, Contact::None], true, Cause::Partition, true),
    ];
    let mut doubt_ages_ms = Vec::new();
    for (contacts, is_connected, cause, has_news) in steps {
        test.ledger.take_news();
        test.snapshot.peers = [Name(60), Name(70)].into_iter().zip(contacts).collect();
        test.snapshot.is_connected = is_connected;
        test.run_seconds(1);
        assert_eq!(test.cause(), Some(cause));
        assert_eq!(test.ledger.take_news(), has_news);
        doubt_ages_ms.push(test.now.since(test.ledger.doubt().unwrap().since));
    }
    assert_eq!(doubt_ages_ms, [1_000, 2_000, 3_000]);
    assert_eq!(test.ledger.cut_at(), Some(test.now));
}

/// A subscription that waits for this review would otherwise stay in doubt until the next tick.
#[test]
fn the_review_of_a_new_row_is_news_although_the_daemon_stays_current() {
    let mut test = LedgerTest::new(&[60]);
    test.run_seconds(1);
    assert_eq!(test.cause(), None);
    test.ledger.take_news();
    test.merge_row(60, Stage::Running, &[OWN, 70]);
    test.review();
    assert_eq!(test.cause(), None);
    assert!(test.ledger.take_news());
}

#[test]
fn a_daemon_that_starts_waits_five_seconds_for_one_that_nobody_has_heard_from() {
    let mut test = LedgerTest::starting(&[60]);
    test.merge_row(60, Stage::Running, &[OWN, 80]);
    test.run_seconds(4);
    assert!(test.ledger.is_starting());
    test.run_seconds(1);
    assert!(!test.ledger.is_starting());
    assert_eq!(test.ledger.mesh_age_ms(test.now), 5_002);
}

#[test]
fn of_daemons_that_stop_together_the_farthest_from_a_running_one_goes_first() {
    for (stage, peers, waits) in
        [(Stage::Leaving, &[OWN][..], true), (Stage::Leaving, &[OWN, 60], false), (Stage::Running, &[OWN], false)]
    {
        let mut test = LedgerTest::new(&[60, 70]);
        test.merge_row(60, Stage::Running, &[OWN, 70]);
        test.merge_row(70, stage, peers);
        test.review();
        assert!(!test.ledger.membership().has_dependant());
        test.ledger.set_stage(Stage::Leaving);
        assert!(test.ledger.needs_review());
        test.review();
        assert_eq!(test.ledger.membership().has_dependant(), waits, "{stage:?} {peers:?}");
    }
}

#[test]
fn a_peers_count_of_a_retired_origin_matters_only_if_it_has_more() {
    let mut test = LedgerTest::new(&[60]);
    test.ledger.merge_retirement(retirement(1, ended(0)), test.now);
    test.run_seconds(12);
    assert!(!test.ledger.is_of_interest(ENDED, 0));
    assert!(test.ledger.is_of_interest(ENDED, 1));
}

#[test]
fn a_skipped_range_leaves_its_topics_and_they_count_as_memory() {
    let mut test = LedgerTest::new(&[60]);
    assert_eq!(test.ledger.memory(), 2 * (ORIGIN_BYTES + ROW_BYTES + PEER_BYTES));
    test.merge_row(60, Stage::Running, &[OWN, 70, 80]);
    test.ledger.merge_retirement(retirement(1, ended(0)), test.now);
    let before = test.ledger.memory();
    assert_eq!(before, 4 * ORIGIN_BYTES + 2 * ROW_BYTES + 4 * PEER_BYTES);
    let topics = ["a", "b"].map(|topic| topic.parse().ok());
    let traces = topics.clone().map(|topic| Trace { topic, number: 2, age_ms: 0 });
    test.ledger.skip(ended(3), &traces, test.now);
    assert_eq!(test.ledger.memory() - before, 2 * (64 + Trace::bytes(topics[0].as_ref()) as u64));
    let gaps = test.ledger.positions().resume(&mut Default::default(), &["*".parse().unwrap()]).gaps;
    assert_eq!(gaps, BTreeSet::from(topics));
}

#[test]
fn a_forgotten_retirement_takes_its_origin_along_unless_that_has_spoken_since() {
    let mut test = LedgerTest::new(&[60]);
    let gone = Serial { origin: Incarnation(98), number: 1 };
    let mut retire = |number, last| test.ledger.merge_retirement(retirement(number, last), test.now);
    for (number, last) in [(1, ended(0)), (2, gone)] {
        retire(number, last);
    }
    for number in 3..=4_096 {
        retire(number, Serial { origin: Incarnation(97), number: 0 });
    }
    test.merge_row(ENDED.0, Stage::Running, &[]);
    let before = test.ledger.memory();
    test.ledger.skip(gone, &[Trace { topic: "news".parse().ok(), number: 1, age_ms: 0 }], test.now);
    for number in 4_097..=4_098 {
        test.ledger.merge_retirement(retirement(number, Serial { origin: Incarnation(97), number: 0 }), test.now);
    }
    test.ledger.merge_retirement(retirement(2, gone), test.now);
    assert!(test.ledger.sequence(ENDED).is_some());
    assert!(test.ledger.sequence(gone.origin).is_none());
    assert_eq!(test.ledger.memory(), before - ORIGIN_BYTES);
}

#[test]
fn after_a_doubt_a_daemon_is_current_only_with_what_it_has_heard_of_since() {
    let mut test = LedgerTest::new(&[60, 70]);
    test.merge_row(70, Stage::Running, &[OWN, 80]);
    test.set_contact(70, Contact::None);
    test.review();
    assert_eq!(test.cause(), Some(Cause::Partition));
    test.hear(Incarnation(70), 1);
    test.snapshot.peers = live(&[60, 70]);
    test.review();
    assert_eq!(test.cause(), Some(Cause::Behind));
}

#[test]
fn a_change_that_was_told_is_not_told_again() {
    let test = LedgerTest::new(&[60]);
    let mut changes = test.ledger.everything();
    let items: Vec<Item> = test.ledger.items(&changes).collect();
    for item in items.iter() {
        changes.remove(item);
    }
    assert!(!items.is_empty() && changes.is_empty());
}

#[test]
fn two_peers_that_end_together_are_a_gap_but_one_is_not() {
    // A case lists each origin that has ended, paired with its peer, and then the expected number of losses. In the
    // last case, that peer's row has never come.
    for (ended, losses) in [(&[(70, 80), (80, 70)][..], 1), (&[(70, 60)], 0), (&[(70, 80)], 1)] {
        let mut test = LedgerTest::new(&[60]);
        for (id, peer) in ended.iter() {
            test.merge_row(*id, Stage::Running, &[*peer]);
        }
        test.run_seconds(6);
        assert_eq!(test.take_lost_numbers().len(), losses);
        assert_eq!(test.retirements().len(), ended.len());
    }
}

/// The rows of daemon 70 and of process 61, an earlier process of daemon 60. Each has a session with the other.
fn missing_and_replaced_rows() -> [Row; 2] {
    let session = |name, origin| vec![(Name(name), Contact::Live(Incarnation(origin)))];
    let missing = Row { peers: session(60, 61), ..Row::new(Incarnation(70), Name(70)) };
    let replaced = Row { peers: session(70, 70), ..Row::new(Incarnation(61), Name(60)) };
    [missing, replaced]
}

/// A ledger that has merged `rows`. Its peer 60 is within reach, and its peer 70 is missing.
fn ledger_with_missing_peer(rows: Vec<Row>) -> LedgerTest {
    let mut test = LedgerTest::new(&[60]);
    test.snapshot.peers.push((Name(70), Contact::None));
    for row in rows {
        test.hear(row.origin, 0);
        test.ledger.merge_row(row);
    }
    test
}

#[test]
fn a_missing_daemon_and_its_peer_are_one_gap_once_that_peer_is_replaced() {
    let [missing, replaced] = missing_and_replaced_rows();
    let unnamed = [
        Row { peers: live(&[OWN]), ..missing.clone() },
        Row { peers: replaced.peers.clone(), ..Row::new(Incarnation(80), Name(80)) },
    ];
    for (rows, retired, case) in [
        (vec![missing.clone(), replaced.clone()], vec![61], "both have rows"),
        (vec![missing], vec![61], "the replaced one is only named"),
        (vec![replaced], vec![61], "the missing one is only named"),
        (unnamed.to_vec(), vec![], "the peer is not replaced, and only its own row names the pair"),
    ] {
        let mut test = ledger_with_missing_peer(rows);
        test.run_seconds(4);
        assert_eq!((test.cause(), test.take_lost_numbers()), (Some(Cause::Partition), vec![]), "{case}");
        test.run_seconds(60);
        let origins: Vec<u64> = test.retirements().iter().map(|retirement| retirement.last.origin.0).collect();
        assert_eq!(origins, retired, "{case}");
        assert_eq!(test.take_lost_numbers().len(), retired.len(), "{case}");
        assert_eq!(test.cause(), retired.is_empty().then_some(Cause::Partition), "{case}");
    }
}

/// Messages wait for their predecessors during a cut, and a retirement waits for the messages of its origin. If the gap
/// that is due with it counted as a cut, they would wait for each other.
#[test]
fn a_gap_that_is_due_is_no_cut() {
    let mut test = ledger_with_missing_peer(missing_and_replaced_rows().to_vec());
    test.run_seconds(4);
    assert_eq!(test.cause(), Some(Cause::Partition));
    assert_eq!(test.ledger.cut_at(), None);
}

/// The missing daemon brings a later row of the crashed one, and is within reach only a moment after that.
#[test]
fn a_daemon_that_returns_right_after_the_gap_of_its_pair_causes_no_second_one() {
    let [missing, replaced] = missing_and_replaced_rows();
    let mut test = ledger_with_missing_peer(vec![missing, replaced.clone()]);
    test.run_seconds(5);
    assert_eq!(test.take_lost_numbers().len(), 1);

    test.ledger.merge_row(Row { version: replaced.version + 1, ..replaced });
    test.run_seconds(1);
    assert_eq!(test.cause(), Some(Cause::Partition));
    test.set_contact(70, Contact::Live(Incarnation(70)));
    test.merge_row(70, Stage::Running, &[OWN, 60]);
    test.run_seconds(60);
    assert!(test.take_lost_numbers().is_empty());
    assert_eq!(test.cause(), None);
}

#[test]
fn a_daemon_that_cannot_fetch_the_log_starts_after_thirty_seconds_and_retires_nobody_until_then() {
    let mut test = LedgerTest::starting(&[60]);
    test.hear(ENDED, 0);
    test.hear(Incarnation(60), 1);
    test.run_seconds(29);
    assert!(test.ledger.is_starting() && test.retirements().is_empty());
    test.run_seconds(1);
    assert!(!test.ledger.is_starting());
    test.run_seconds(1);
    assert_eq!(test.retirements().len(), 1);
}

#[test]
fn a_start_needs_the_table_of_a_peer() {
    let open = Contact::Open(Incarnation(60));
    let live = Contact::Live(Incarnation(60));
    for (contact, is_starting) in [(open, true), (live, false)] {
        let mut test = LedgerTest::starting(&[60]);
        test.set_contact(60, contact);
        test.run_seconds(10);
        assert_eq!(test.ledger.is_starting(), is_starting, "{contact:?}");
    }
}

#[test]
fn a_forgotten_retirement_that_is_told_again_changes_nothing() {
    let mut test = LedgerTest::new(&[60]);
    let mut retire = |number, last| test.ledger.merge_retirement(retirement(number, last), test.now);
    for number in 1..=2 {
        retire(number, ended(0));
    }
    for number in 3..=4_097 {
        retire(number, Serial { origin: Incarnation(97), number: 0 });
    }
    test.run_seconds(12);
    assert!(!test.ledger.positions().logged_counts().lists(ENDED), "its second retirement still stands for it");
    test.ledger.merge_retirement(retirement(1, ended(5)), test.now);
    assert_eq!(test.ledger.sequence(ENDED).map(|sequence| sequence.heard()), Some(0));
}

#[test]
fn each_change_of_the_own_row_has_a_higher_version() {
    let mut test = LedgerTest::new(&[60]);
    let version = |test: &LedgerTest| {
        let everything = test.ledger.everything();
        let mut items = test.ledger.items(&everything);
        items.find_map(|item| match item {
            Item::Row(row) if row.name == Name(OWN) => Some(row.version),
            _ => None,
        })
    };
    let before = version(&test);
    test.snapshot.peers = live(&[60, 70]);
    test.run_seconds(1);
    assert!(version(&test) > before);
}

#[test]
fn resuming_drops_the_counts_that_no_message_needs() {
    let mut test = LedgerTest::new(&[60]);
    test.ledger.merge_retirement(retirement(1, ended(0)), test.now);
    test.run_seconds(12);
    let mut counts = [ended(0), Serial { origin: Incarnation(60), number: 1 }].into_iter().collect();
    assert_eq!(test.ledger.positions().resume(&mut counts, &[]).position, None);
    assert!(!counts.lists(ENDED));
    assert!(counts.lists(Incarnation(60)));
}
