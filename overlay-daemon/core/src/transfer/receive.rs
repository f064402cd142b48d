//! Fetches an object from its first piece to its last. Each piece is verified before it is stored.

use std::ops::Range;

use super::copies::LocalCopy;
use super::events::{StreamId, Warning};
use super::search::MAX_HOPS;
use super::swarm::Fetch;
use super::{Engine, Key, Refusal, STOPPING};
use crate::object::{Description, MAX_RANGES, ObjectRecord, Tree};
use crate::status::{Rejection, Status};

/// Objects that are fetched at the same time, at most. Further ones are refused.
const MAX_FETCHES: usize = 32;
/// After so long without a new piece, the object is searched for again, and another neighbour asked to relay it.
const STALLED_MS: u64 = 1_000;
/// After so long without a new piece, it is given up.
const ABANDONED_MS: u64 = 20_000;
/// The same if a daemon on its way has no room.
const REFUSED_MS: u64 = 3_000;

const NO_ROOM_ON_THE_WAY: Rejection = Rejection::retry_after(
    Status::QuotaExhausted,
    "the daemons between this one and the object have no room for it. Remove others, wait until they expire, or add room",
    5_000,
);

impl Engine {
    /// Whether there is a copy, or one more object may be fetched.
    pub(super) fn has_fetch_for(&self, key: Key) -> bool {
        self.fetches.len() < MAX_FETCHES || self.copies.contains_key(&key)
    }

    /// Begins to fetch an object, unless there is a copy.
    pub(super) fn start_fetch(&mut self, key: Key, description: &Description) -> Result<(), Refusal> {
        if self.copies.contains_key(&key) {
            return Ok(());
        }
        if self.is_draining {
            return Err(STOPPING.into());
        }
        if !self.has_fetch_for(key) {
            return Err(Rejection::retry_after(Status::Unavailable, "the daemon fetches too many objects", 500).into());
        }
        let (layout, now) = (description.layout, self.time.now);
        let body = self.allocate(layout.size)?;
        self.copies.insert(key, LocalCopy::new(description.clone(), Tree::new(layout), body, now));
        self.fetches.insert(key, Fetch::new(layout.pieces(), now));
        self.links.broadcast(key.0, None, &ObjectRecord::Have(key.1, Vec::new()));
        self.ask_for_relay(key);
        Ok(())
    }

    /// Asks the nearest neighbour that hasn't been asked yet to fetch an object too.
    fn ask_for_relay(&mut self, key: Key) {
        let (Some(fetch), Some(question)) = (self.fetches.get_mut(&key), self.questions.get(&key)) else { return };
        let now = self.time.now;
        if fetch.relays.values().any(|at| now.since(*at) < STALLED_MS) {
            return;
        }
        match question.nearest(|link| !fetch.relays.contains_key(&link)) {
            Some((link, _)) => {
                fetch.relays.insert(link, now);
                self.links.send(link, &ObjectRecord::Relay(key.1));
            }
            None => fetch.relays.retain(|_, at| now.since(*at) < 2 * STALLED_MS),
        }
    }

    pub(super) fn handle_relay(&mut self, link: StreamId, key: Key) {
        // The way to the object doesn't lead back through whoever asks.
        self.questions.entry(key).and_modify(|question| question.forget_answer(link));
        let refusal = self.offer(key).and_then(|offer| self.start_fetch(key, &offer.description).err());
        // After any other failure, the neighbour stalls and turns to another.
        if refusal.is_some_and(|Refusal(rejection, _)| rejection.status != Status::Unavailable) {
            self.links.send(link, &ObjectRecord::NoRoom(key.1));
        }
    }

    pub(super) fn handle_no_room(&mut self, link: StreamId, key: Key) {
        let Some(fetch) = self.fetches.get_mut(&key) else { return };
        fetch.is_refused = true;
        if let Some(asked_at) = fetch.relays.get_mut(&link) {
            *asked_at = asked_at.before(STALLED_MS);
            self.ask_for_relay(key);
        }
    }

    pub(super) fn handle_have(&mut self, link: StreamId, key: Key, ranges: Vec<Range<u32>>) {
        match self.fetches.get_mut(&key).map(|fetch| fetch.handle_have(link, ranges)) {
            Some(true) => self.tell_pieces(link, key),
            Some(false) => {}
            None => self.set_reader(link, key, true),
        }
    }

    /// Tells a neighbour that this daemon fetches an object, and what it has of it.
    pub(super) fn tell_pieces(&mut self, link: StreamId, key: Key) {
        let Some(mut ranges) = self.fetches.get(&key).map(Fetch::ranges) else { return };
        ranges.truncate(MAX_RANGES);
        self.links.send(link, &ObjectRecord::Have(key.1, ranges));
    }

    pub(super) fn handle_piece(&mut self, link: StreamId, key: Key, index: u32, (proof, bytes): (&[u8], &[u8])) {
        let (Some(fetch), Some(copy)) = (self.fetches.get_mut(&key), self.copies.get_mut(&key)) else { return };
        if !fetch.handle_answer(link, index) {
            return;
        }
        let Some(piece) = copy.tree.insert(index, proof, bytes) else { return self.distrust(link) };
        self.totals.received_bytes += piece.len() as u64;
        copy.used_at = self.time.now;
        match self.store.write(&mut copy.body, index, piece) {
            Ok(()) => fetch.insert(index, self.time.now),
            Err(error) => self.handle_disk_error(key, &error),
        }
    }

    /// A neighbour sent a false piece. Until it restarts, it is no part of any transfer.
    fn distrust(&mut self, link: StreamId) {
        let Some(daemon) = self.links.get(link).map(|link| link.daemon) else { return };
        self.totals.false_pieces += 1;
        self.warnings.push(Warning::FalsePiece(daemon));
        self.links.distrust(daemon);
        self.links.matching(|link| link.daemon == daemon).into_iter().for_each(|link| {
            self.links.send(link, &ObjectRecord::Leaving); // or it would go on counting on this daemon
            self.handle_closed(link);
        });
    }

    /// Announces what has arrived, and asks for more.
    pub(super) fn advance_fetches(&mut self) {
        let (keys, now): (Vec<Key>, _) = (self.fetches.keys().copied().collect(), self.time.now);
        for &key in &keys {
            let Some(fetch) = self.fetches.get_mut(&key) else { continue };
            if fetch.is_complete() {
                self.finish_copy(key);
                continue;
            }
            for (link, ranges) in fetch.poll_news() {
                self.links.send(link, &ObjectRecord::Have(key.1, ranges));
            }
            for (link, ranges) in fetch.poll_reads(keys.len(), now) {
                self.links.send(link, &ObjectRecord::Read(key.1, ranges));
            }
            match fetch.stalled_ms(now) {
                REFUSED_MS.. if fetch.is_refused => {
                    self.links.broadcast(key.0, None, &ObjectRecord::NoRoom(key.1));
                    self.reject_readers(key, &NO_ROOM_ON_THE_WAY);
                    self.drop_copy(key);
                }
                ABANDONED_MS.. => self.drop_copy(key),
                STALLED_MS.. => {
                    self.ask(key, MAX_HOPS);
                    self.ask_for_relay(key);
                }
                _ => {}
            }
        }
    }

    /// A copy has become whole.
    pub(super) fn finish_copy(&mut self, key: Key) {
        self.fetches.remove(&key);
        self.save(key);
        self.links.broadcast(key.0, None, &ObjectRecord::Done(key.1));
        self.confirm_keeping(key);
    }
}
