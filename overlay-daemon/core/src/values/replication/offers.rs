//! The sender's side of offers: a change stream lists the entries that its peer may well have, and sends only the
//! wanted ones.
//!
//! An offer costs a round trip, so new writes are sent without one. A change stream sends nothing while it awaits the
//! answer, and then the wanted entries first. Whatever follows them is therefore still behind all earlier entries.

use std::collections::VecDeque;

use overlay_protocol::values::model::entry::{Entry, MAX_CONTENT_BYTES};
use overlay_protocol::values::model::store::Store;
use overlay_protocol::values::model::wire::Batch;

use super::inbound::WINDOW;
use crate::values::records::offer::{MAX_OFFER_BYTES, Offer, Summary, Want};

/// Fewer bytes of entries are not worth a round trip.
const MIN_OFFERED_BYTES: u64 = 4_096;
/// From so many bytes of entries on, an offer is large. A daemon that only forwards what trickles in stays below that.
const LARGE_BYTES: u64 = 4 * MAX_CONTENT_BYTES as u64;
/// An offer ends at so many bytes of entries, so that a round trip moves as much as without offers.
const MAX_OFFERED_BYTES: u64 = WINDOW * MAX_CONTENT_BYTES as u64;

/// The one offer that a change stream may have open.
#[derive(Debug, Default)]
pub(crate) struct OpenOffer {
    /// The number of the offer's record, until the peer has answered.
    unanswered: Option<u64>,
    /// The positions of the offered entries. After the answer, those of the wanted ones that are not sent yet.
    positions: VecDeque<u64>,
}

impl OpenOffer {
    pub(crate) fn awaits_answer(&self) -> bool {
        self.unanswered.is_some()
    }

    /// Whether the peer has, or has been sent, every offered entry.
    pub(crate) fn is_settled(&self) -> bool {
        self.positions.is_empty()
    }

    pub(crate) fn last_position(&self) -> Option<u64> {
        self.positions.back().copied()
    }

    /// Offers as many of `entries` as fit, in the record `number`. None if they are too small for an offer.
    pub(crate) fn begin<'a>(&mut self, number: u64, entries: impl Iterator<Item = (u64, &'a Entry)>) -> Option<Offer> {
        let mut positions = VecDeque::new();
        let mut summaries = Vec::new();
        let mut summary_bytes = 0;
        let mut entry_bytes = 0;
        let mut is_full = false;
        for (position, entry) in entries {
            let summary = Summary::of(entry);
            summary_bytes += summary.encoded_bytes();
            is_full = summary_bytes > MAX_OFFER_BYTES || entry_bytes >= MAX_OFFERED_BYTES;
            if is_full {
                break;
            }
            entry_bytes += entry.encoded().len() as u64;
            positions.push_back(position);
            summaries.push(summary);
        }
        if entry_bytes < MIN_OFFERED_BYTES {
            return None;
        }
        *self = Self { unanswered: Some(number), positions };
        Some(Offer { is_large: is_full || entry_bytes >= LARGE_BYTES, summaries })
    }

    /// Takes the peer's answer. One for an earlier change stream is ignored.
    pub(crate) fn handle_want(&mut self, want: &Want) {
        if self.unanswered != Some(want.number) {
            return;
        }
        self.unanswered = None;
        let wanted = self.positions.iter().enumerate().filter(|(index, _)| want.contains(*index));
        self.positions = wanted.map(|(_, position)| *position).collect();
    }

    /// The next wanted entries, as many as fit into a batch. Call it only after the answer.
    pub(crate) fn take_wanted(&mut self, store: &Store) -> Batch {
        let mut batch = Batch::default();
        while let Some(&position) = self.positions.front() {
            // If the entry was replaced meanwhile, its successor has a position that the change stream has yet to reach.
            if let Some(entry) = store.at(position) {
                let fits = batch.push(entry);
                if !fits {
                    break;
                }
            }
            self.positions.pop_front();
        }
        batch
    }
}
