//! What a daemon concludes from an Ack.

use overlay_protocol::record::Name;

use super::scripted::*;
use super::*;
use crate::failure_domain::Proximity;

/// A message from a peer on the same node still needs a second holder. If the daemon took the peer's number for its own
/// when that holder answers, the whole mesh would wait for messages that don't exist.
#[test]
fn the_ack_for_a_message_of_another_origin_says_nothing_about_the_own_numbers() {
    let mut test = Scripted::new(1);
    let neighbour = test.connect_at(peer(LINK_B), Proximity::SameNode);
    test.links.push(neighbour);
    test.sync(LINK_B, peer(LINK_B));
    let rules = PlacementRules { excludes_own_node: true, ..PlacementRules::default() };
    test.engine.handle_placement(rules, test.now);

    let repeated = message(1);
    test.push_numbered(LINK_B, 1, &repeated);
    let is_confirmed = |test: &Scripted| test.engine.cx().log.get(&id_of(&repeated)).unwrap().is_confirmed;
    assert!(!is_confirmed(&test));
    test.receive(LINK_A, Record::Ack(vec![id_of(&repeated)])).unwrap();
    assert!(is_confirmed(&test));

    // With a change of its row, a daemon announces which of its own messages were confirmed.
    test.engine.handle_placement(PlacementRules { announced_node: Some(Name(7)), ..rules }, test.now);
    test.run(10_000);
    assert_eq!(test.engine.doubt(), None);
}
