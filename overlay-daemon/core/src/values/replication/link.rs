//! The exchange of values with one peer for one tenant: the greeting, what the peer has said about itself, and which
//! record goes into which *lane*, one of the queues of the session's outbox.
//!
//! Each daemon sends on a stream of its own. When that opens, it greets with a `Hello`, and after both Hellos it sends
//! its comparison.
//!
//! `Peers::flush` calls the `send_*` functions, and decides when a link may send its first comparison.

use bytes::Bytes;
use overlay_protocol::identity::TenantId;
use overlay_protocol::time::Millis;

use super::change_stream::Outgoing;
use super::inbound::Inbound;
use super::outbound::Outbound;
use crate::gossip::{LinkId, LinkOutboxes};
use crate::outbox::{Source, TrafficClass};
use crate::values::freshness::clock::PeerClock;
use crate::values::records::hop_countdown::HopCountdown;
use crate::values::records::peer_record::{Availability, Comparison, Hello, encode_ack, encode_want};
use crate::values::storage::accounting::{BUCKETS, fine_buckets};
use crate::values::storage::purge::PurgeAgreement;
use crate::values::storage::table::ValueTable;

/// Entries all take one lane, so that they stay in order.
const ENTRIES_LANE: TrafficClass = TrafficClass::Values;

/// The outbox of one link, during one flush.
pub(crate) struct Lanes<'a, O> {
    out: &'a mut O,
    link: LinkId,
    tenant: TenantId,
    /// A lane was too full for a record, so the flush has to be repeated.
    pub(crate) is_blocked: bool,
}

impl<'a, O: LinkOutboxes> Lanes<'a, O> {
    pub(crate) fn new(out: &'a mut O, link: LinkId, tenant: TenantId) -> Self {
        Self { out, link, tenant, is_blocked: false }
    }

    /// Returns whether the lane has taken the record.
    fn send_control(&mut self, record: Bytes) -> bool {
        let is_sent = self.out.send(self.link, self.tenant, TrafficClass::Control, Source::Local, record);
        if !is_sent {
            self.is_blocked = true;
        }
        is_sent
    }

    /// Sends the records of `next_record` until it has none, or the lane is full.
    fn send_entries(&mut self, mut next_record: impl FnMut() -> Option<Bytes>) {
        while self.out.capacity(self.link, self.tenant, ENTRIES_LANE, Source::Local) > 0 {
            let Some(record) = next_record() else { return };
            // `next_record` counts its record as sent. That is why the capacity is checked first.
            self.out.send(self.link, self.tenant, ENTRIES_LANE, Source::Local, record);
        }
        self.is_blocked = true;
    }
}

/// The state of this daemon's stream to the peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum OwnStream {
    #[default]
    Closed,
    /// The peer has accepted the stream, and this daemon's Hello is not sent yet.
    OwesHello,
    /// This daemon's Hello is sent.
    Greeted,
}

#[derive(Debug, Default)]
pub(crate) struct PeerLink {
    stream: OwnStream,
    hello: Option<Hello>,
    /// What the peer has said about a purge with its last progress.
    pub(crate) purge: Option<PurgeAgreement>,
    /// Whether the peer is full or draining, from its last progress or acknowledgement.
    pub(crate) availability: Availability,
    /// What the timestamps in the peer's records show about its clock.
    pub(crate) clock: PeerClock,
    pub(crate) inbound: Inbound,
    pub(crate) outbound: Outbound,
}

impl PeerLink {
    pub(crate) fn is_open(&self) -> bool {
        self.stream != OwnStream::Closed
    }

    pub(crate) fn has_peer_greeted(&self) -> bool {
        self.hello.is_some()
    }

    pub(crate) fn have_both_greeted(&self) -> bool {
        self.stream == OwnStream::Greeted && self.has_peer_greeted()
    }

    /// Whether the peer is still answering this daemon's first comparison: both sides have sent a comparison, and no
    /// progress has come yet. The peer's own comparison is required because the peer sends no entries before it.
    pub(crate) fn is_loading(&self) -> bool {
        self.inbound.has_compared() && self.outbound.has_comparison() && self.inbound.progress().is_none()
    }

    /// The countdown that is on while the peer's entries are queued on their way here, or while the peer reports such a
    /// queue elsewhere in the mesh.
    pub(crate) fn backlog(&self, now: Millis) -> HopCountdown {
        if self.inbound.has_backlog(now) {
            return HopCountdown::HERE;
        }
        self.inbound.progress().map_or(HopCountdown::OFF, |progress| progress.backlog.after_hop())
    }

    /// Handles the opening of this daemon's stream. If it had one before, records on that one may be lost.
    pub(crate) fn handle_stream_up(&mut self) {
        // This daemon's comparison or acknowledgements may be lost, so it compares again. Its entries may be lost too,
        // so it stops sending until the peer answers the new Hello with a new comparison.
        if self.is_open() {
            self.inbound.compare_again();
            self.outbound.stop();
        }
        self.stream = OwnStream::OwesHello;
    }

    /// Handles the opening of the peer's stream. The peer's earlier records may be lost, so a comparison is due.
    pub(crate) fn handle_hello(&mut self, hello: Hello) {
        self.hello = Some(hello);
        self.inbound.compare_again();
    }

    pub(crate) fn send_hello(&mut self, outgoing: Outgoing<'_>, lanes: &mut Lanes<'_, impl LinkOutboxes>) {
        if self.stream != OwnStream::OwesHello {
            return;
        }
        let hello = Hello { unix_ms: outgoing.unix_ms, is_empty: outgoing.table.is_empty() };
        let is_sent = lanes.send_control(hello.encode());
        if is_sent {
            self.stream = OwnStream::Greeted;
        }
    }

    /// Whether this daemon may send its first comparison to the peer.
    ///
    /// An empty daemon loads from one peer at a time, so it should choose a peer that will answer. A peer sends entries
    /// only after it has sent its own comparison, so an empty daemon waits for that comparison. It does not wait for an
    /// empty peer, since two empty daemons would wait for each other.
    pub(crate) fn is_ready_for_first_comparison(&self, own_table: &ValueTable) -> bool {
        let is_peer_empty = self.hello.is_some_and(|hello| hello.is_empty);
        !own_table.is_empty() || is_peer_empty || self.outbound.has_comparison()
    }

    /// Asks the peer for the entries that differ. Returns whether the comparison was sent.
    pub(crate) fn send_comparison(
        &mut self,
        outgoing: Outgoing<'_>,
        lanes: &mut Lanes<'_, impl LinkOutboxes>,
        now: Millis,
    ) -> bool {
        let is_first = !self.inbound.has_compared();
        // A load can delay the pings of its own link, which then stops counting as working. It still keeps its turn.
        if is_first && outgoing.is_load_arriving {
            return false;
        }
        let buckets = if is_first { fine_buckets(outgoing.table.store()) } else { BUCKETS };
        let comparison = Comparison {
            unix_ms: outgoing.unix_ms,
            first_number: self.inbound.next_first_number(),
            digests: outgoing.table.digests(buckets),
        };
        let is_sent = lanes.send_control(comparison.encode());
        if is_sent {
            self.inbound.handle_comparison_sent(now);
        }
        is_sent
    }

    /// Acknowledges the peer's entries and answers its offer, if that is due. `availability` is this daemon's own: the
    /// acknowledgement of a full or draining daemon confirms no write.
    pub(crate) fn send_ack(&mut self, availability: Availability, lanes: &mut Lanes<'_, impl LinkOutboxes>) {
        if let Some(want) = self.inbound.wants.due_answer() {
            let is_sent = lanes.send_control(encode_want(want));
            if is_sent {
                self.inbound.wants.handle_answer_sent();
            }
        }
        let Some(number) = self.inbound.due_ack() else { return };
        let is_sent = lanes.send_control(encode_ack(number, availability));
        if is_sent {
            self.inbound.handle_ack_sent();
        }
    }

    /// Continues the answer to the peer's comparison, but only after this daemon has sent a comparison of its own.
    pub(crate) fn send_entries(&mut self, mut outgoing: Outgoing<'_>, lanes: &mut Lanes<'_, impl LinkOutboxes>) {
        if !self.inbound.has_compared() {
            return;
        }
        // The echo proves to the peer that this progress was sent after its round of catching up began.
        outgoing.status.progress.echo = self.inbound.progress().map_or(0, |progress| progress.round);
        // If the session outlasts a cut, all peers of the other daemon have the same entries waiting for it.
        if !outgoing.working.contains(lanes.link) {
            self.outbound.offer_until(outgoing.table.store().head());
        }
        lanes.send_entries(|| self.outbound.poll(outgoing));
    }
}
