//! An object arrives intact although members send false or endless data, and pieces are lost, reordered or repeated
//! (G-1).

use overlay_protocol::backoff::Jitter;
use overlay_protocol::object::{ObjectRecord, Offer};
use proptest::prelude::*;

use super::mesh::{Delayed, LIMITS, Mesh, Shape, at_once};
use crate::seeds::for_each_seed;

const SIZE: usize = 3_000_000;
/// The member that misbehaves. The object is put there, so it is a keeper.
const HOSTILE: usize = 0;

/// Asserts that every member gets an object, although the keeper [`HOSTILE`] sends what `change` makes of each piece.
fn spread_despite(seed: u64, change: fn(ObjectRecord) -> Vec<ObjectRecord>) -> Mesh {
    let mut mesh = Mesh::new(Shape { members: 12, fanout: 4 }, seed, LIMITS);
    let name = mesh.put(HOSTILE, SIZE);
    mesh.tamper = Some(Box::new(move |from, record| match record {
        ObjectRecord::Piece { .. } if from == HOSTILE => change(record).into_iter().flat_map(at_once).collect(),
        record => at_once(record),
    }));
    let first_peer = *mesh.peers[HOSTILE].first().unwrap() as usize;
    mesh.get([first_peer], name);
    mesh.get(0..12, name);
    assert_eq!(mesh.sum(|stats| stats.received_bytes), 11 * SIZE as u64);
    mesh
}

#[test]
fn a_false_piece_stops_at_the_first_hop_and_its_sender_is_not_asked_again() {
    for_each_seed(0..4, |seed| {
        let mesh = spread_despite(seed, |mut record| {
            if let ObjectRecord::Piece { bytes, .. } = &mut record {
                *bytes = vec![7; bytes.len()].into();
            }
            vec![record]
        });
        assert!(mesh.sum(|stats| stats.false_pieces) > 0);
        for member in 0..12 {
            let max_false_pieces = if mesh.peers[HOSTILE].contains(&member) { 1 } else { 0 };
            assert!(mesh.stats(member as usize).false_pieces <= max_false_pieces);
        }
    });
}

#[test]
fn a_member_that_withholds_pieces_or_sends_endless_others_stops_nobody() {
    for_each_seed(0..3, |seed| {
        spread_despite(seed, |_| Vec::new());
        spread_despite(seed, |record| {
            let ObjectRecord::Piece { name, proof, bytes, .. } = record else { return Vec::new() };
            (1_000..1_020)
                .map(|index| ObjectRecord::Piece { name, index, proof: proof.clone(), bytes: bytes.clone() })
                .collect()
        });
    });
}

#[test]
fn a_false_size_takes_no_room() {
    let mut mesh = Mesh::new(Shape::mesh(5), 1, LIMITS);
    let name = mesh.put(HOSTILE, SIZE);
    mesh.tamper = Some(Box::new(|from, mut record| {
        if from == HOSTILE
            && let ObjectRecord::Offer(Offer { description, .. }) = &mut record
        {
            description.layout.size = 200 << 20;
        }
        // The false offer arrives first.
        let delay_ms = if from == HOSTILE { 0 } else { 5 };
        vec![Delayed { delay_ms, record }]
    }));
    mesh.get(0..5, name);
    assert_eq!(mesh.sum(|stats| stats.memory_bytes), 5 * mesh.stats(0).memory_bytes);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn pieces_that_are_lost_reordered_or_repeated_make_the_same_object(seed: u64, size in 0..SIZE, mut losses in 0..3) {
        let mut mesh = Mesh::new(Shape { members: 6, fanout: 4 }, seed, LIMITS);
        let mut random = Jitter::new(seed);
        mesh.tamper = Some(Box::new(move |_, record| match record {
            ObjectRecord::Piece { .. } if losses > 0 && random.below(30) == 0 => {
                losses -= 1;
                Vec::new()
            }
            ObjectRecord::Piece { .. } => {
                let mut copies = Vec::new();
                for _ in 0..=random.below(3) {
                    copies.push(Delayed { delay_ms: random.below(50), record: record.clone() });
                }
                copies
            }
            record => at_once(record),
        }));
        let name = mesh.put(0, size);
        mesh.get(0..6, name);
        prop_assert_eq!(mesh.sum(|stats| stats.received_bytes), 5 * size as u64);
        prop_assert_eq!(mesh.sum(|stats| stats.false_pieces), 0);
    }
}
