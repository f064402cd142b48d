//! A piece crosses a thin link once, and a peer that trickles holds no piece for ever.

use std::cell::Cell;
use std::rc::Rc;

use overlay_protocol::config::ObjectLimits;
use overlay_protocol::frame::CHUNK_BYTES;
use overlay_protocol::object::ObjectRecord;

use super::mesh::{Delayed, LIMITS, Mesh, Shape, ThinLink, at_once};
use crate::objects::{Event, Purpose};

/// A member behind 2 Mbit/s reads objects at the same time. Returns how many pieces too many it was sent.
fn surplus_pieces(objects: usize, pieces: usize, memory_bytes: u64) -> u64 {
    const READER: usize = 2;
    let mut mesh = Mesh::new(Shape::mesh(3), 1, LIMITS);
    mesh.kill(READER);
    let names: Vec<_> = (0..objects).map(|number| mesh.put(0, pieces * CHUNK_BYTES - number)).collect();
    mesh.start(READER);
    mesh.tell(READER, 1, Event::Limits(ObjectLimits { memory_bytes, ..LIMITS }));
    mesh.thin_link = Some(ThinLink::new(READER, 250));
    let sent_before = mesh.sum(|stats| stats.sent_bytes);
    let clients: Vec<_> = names.into_iter().map(|name| mesh.open(READER, Purpose::Get(name))).collect();
    for client in clients {
        mesh.answer(client).unwrap();
    }
    let sent = mesh.sum(|stats| stats.sent_bytes) - sent_before;
    sent.div_ceil(CHUNK_BYTES as u64) - (objects * pieces) as u64
}

#[test]
fn a_fetch_gets_each_piece_once() {
    assert_eq!([surplus_pieces(1, 100, LIMITS.memory_bytes), surplus_pieces(8, 12, LIMITS.memory_bytes)], [0, 0]);
}

#[test]
fn each_piece_passes_through_once() {
    assert_eq!([surplus_pieces(1, 100, 1), surplus_pieces(4, 25, 1)], [0, 0]);
}

#[test]
fn a_peer_that_trickles_other_pieces_is_given_up() {
    for memory_bytes in [LIMITS.memory_bytes, 1] {
        let mut mesh = Mesh::new(Shape::mesh(3), 1, LIMITS);
        let name = mesh.put(0, 40 * CHUNK_BYTES);
        let reader = mesh.non_keeper(name);
        mesh.tell(reader, 1, Event::Limits(ObjectLimits { memory_bytes, ..LIMITS }));
        // The first member to send a piece repeats that one for five minutes, and sends no other.
        let trickler = Rc::new(Cell::new(None));
        let chosen = Rc::clone(&trickler);
        mesh.tamper = Some(Box::new(move |from, record| match record {
            ObjectRecord::Piece { .. } if chosen.get().is_none() => {
                chosen.set(Some(from));
                (0..600).map(|number| Delayed { delay_ms: number * 500, record: record.clone() }).collect()
            }
            ObjectRecord::Piece { .. } if chosen.get() == Some(from) => Vec::new(),
            record => at_once(record),
        }));
        let elapsed_ms = mesh.get([reader], name);
        assert!(trickler.get().is_some() && elapsed_ms < 20_000, "{elapsed_ms} ms");
    }
}
