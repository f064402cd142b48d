//! What waits in the outbox of a link. On a full link, pushes would wait there for many seconds, while other peers could
//! supply the same messages. So a push is *withdrawn* once it is old, and the peer fetches it from whom it likes.

use std::collections::BTreeSet;

use bytes::Bytes;
use overlay_protocol::config::Gossip;
use overlay_protocol::counts::Serial;
use overlay_protocol::identity::TenantId;
use overlay_protocol::limits::CONFIRM_MS;
use overlay_protocol::message::Digest;
use overlay_protocol::record::{PageEntry, Range, Record};
use overlay_protocol::time::Millis;

use super::quiet;
use crate::admission::usage::Usage;
use crate::failure_domain::Proximity;
use crate::gossip::ledger::{Ledger, Slot};
use crate::gossip::links::{Exchange, LinkId};
use crate::gossip::message::Message;
use crate::gossip::state::context::Context;
use crate::gossip::state::log::Log;
use crate::gossip::state::outboxes::LinkOutboxes;
use crate::outbox::{Source, TrafficClass};

/// Withdraws the old pushes of all links.
pub(in crate::gossip) fn withdraw_all_old(cx: &mut Context, now: Millis, out: &mut impl LinkOutboxes) {
    for tenant in cx.tenants() {
        for link in cx.links.ids().iter() {
            withdraw_old(cx, link, tenant, now, out);
        }
    }
}

/// Withdraws the old pushes of one link, of which no frame has left yet. Returns the numbers of the pushes that stay.
pub(in crate::gossip) fn withdraw_old(
    cx: &mut Context,
    link: LinkId,
    tenant: TenantId,
    now: Millis,
    out: &mut impl LinkOutboxes,
) -> BTreeSet<Serial> {
    let mut kept = BTreeSet::new();
    let Some(ledger) = cx.ledgers.get(&tenant) else { return kept };
    let has_peer_on_node = cx.links.values().any(|link| link.remote.proximity == Proximity::SameNode);
    let Some(exchange) = cx.links.exchange_mut(link, tenant) else { return kept };
    let mut review =
        Review { ledger, log: &cx.log, config: &cx.config, has_peer_on_node, now, quiet_usage: Usage::default() };

    for class in [TrafficClass::Interactive, TrafficClass::Bulk] {
        // The chunks of a push follow its first frame, and share its fate. Chunks at the head of the lane belong to a
        // push that has begun to leave.
        let mut fate = Fate::Stays;
        out.retain(link, tenant, class, |payload| {
            if let Some(serial) = begun_push(payload) {
                fate = review.decide(serial, exchange);
                match fate {
                    Fate::Stays => {
                        kept.insert(serial);
                    }
                    Fate::Withdrawn => exchange.handle_withdrawn(serial),
                }
            }
            fate == Fate::Stays
        });
    }
    kept
}

/// The number of the push whose first frame this is.
fn begun_push(payload: &Bytes) -> Option<Serial> {
    match Record::decode(payload.clone())? {
        Record::Numbered(label, _) => Some(label.serial),
        _ => None,
    }
}

/// What becomes of a queued push.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Stays,
    Withdrawn,
}

/// One pass over the queued pushes of a link.
struct Review<'a> {
    ledger: &'a Ledger,
    log: &'a Log,
    config: &'a Gossip,
    /// Whether this daemon has any peer on its own node.
    has_peer_on_node: bool,
    now: Millis,
    /// The quiet pushes that this pass has kept. Each pass meets them again, so none charges the link's own allowance.
    quiet_usage: Usage,
}

impl Review<'_> {
    /// Decides about one push. The first rule that applies wins.
    fn decide(&mut self, serial: Serial, exchange: &Exchange) -> Fate {
        // The peer could not fetch a message that is evicted, or ahead of a hole.
        let Some(message) = counted_message(self.ledger, serial) else { return Fate::Stays };
        if self.needs_ack(message) {
            return Fate::Stays;
        }
        // A recent push stays, unless the peer has yet to fetch an earlier message of its origin that was withdrawn.
        if !message.is_old(self.now) && !exchange.lacks_withdrawn(serial) {
            return Fate::Stays;
        }
        // At the peer, this message would only wait for its publisher's previous one.
        if self.lacks_previous(message, exchange) {
            return Fate::Withdrawn;
        }
        // A quiet flow must not wait until the peer has fetched a flood.
        let is_quiet = quiet::admit(&mut self.quiet_usage, message, self.config, self.now);
        if is_quiet { Fate::Stays } else { Fate::Withdrawn }
    }

    /// Whether a publisher at this daemon may be waiting for the peer's Ack.
    fn needs_ack(&self, message: &Message) -> bool {
        let is_unconfirmed = self.log.get(&message.id).is_some_and(|entry| !entry.is_confirmed);
        // After the Ack of a peer on this node, the publisher still waits for another node.
        let may_await_other_node = self.has_peer_on_node && self.now.since(message.published_at) < CONFIRM_MS;
        message.source == Source::Local && (is_unconfirmed || may_await_other_node)
    }

    /// Whether the log has the publisher's previous message, and the peer neither has it nor was sent it.
    fn lacks_previous(&self, message: &Message, exchange: &Exchange) -> bool {
        let previous = self.log.message(&message.envelope.previous);
        previous.is_some_and(|previous| !exchange.has_or_was_sent(previous.label.serial))
    }
}

/// The peer of a link has answered a ping, which ends the flight of the messages that had left before it.
pub(in crate::gossip) fn handle_pong(cx: &mut Context, link: LinkId, out: &impl LinkOutboxes) {
    for (&tenant, ledger) in &cx.ledgers {
        let Some(exchange) = cx.links.exchange_mut(link, tenant) else { continue };
        let Contents { mut serials, chunk_hashes } = contents(link, tenant, out);
        // A message whose first frame has left is known only by the hash in its chunks.
        if !chunk_hashes.is_empty() {
            for Range { origin, after, last } in exchange.in_flight.recent() {
                let sent = (after + 1..=last).map(|number| Serial { origin, number });
                let has_chunks = |message: &Message| chunk_hashes.contains(&message.envelope.hash);
                serials.extend(sent.filter(|serial| counted_message(ledger, *serial).is_some_and(has_chunks)));
            }
        }
        exchange.handle_pong(serials);
    }
}

/// The peer of a link has dropped a message. It must be able to fetch it before it is evicted, which can be sooner than
/// the pings would end its flight.
pub(in crate::gossip) fn handle_dropped(cx: &mut Context, link: LinkId, tenant: TenantId, serial: Serial) {
    if let Some(exchange) = cx.links.exchange_mut(link, tenant)
        && exchange.in_flight_up_to(serial).is_some()
    {
        exchange.handle_withdrawn(serial);
    }
}

/// The messages in an outbox, whether they are pushed or are part of an answer.
#[derive(Default)]
struct Contents {
    serials: Vec<Serial>,
    chunk_hashes: BTreeSet<Digest>,
}

impl Contents {
    fn add(&mut self, record: Record) {
        match record {
            Record::Numbered(label, _) => self.serials.push(label.serial),
            Record::Chunk(chunk) => {
                self.chunk_hashes.insert(chunk.hash);
            }
            Record::Page(page) => {
                for entry in page.entries {
                    if let PageEntry::Message { label, .. } = entry {
                        self.serials.push(label.serial);
                    }
                }
            }
            _ => {}
        }
    }
}

fn contents(link: LinkId, tenant: TenantId, out: &impl LinkOutboxes) -> Contents {
    let mut contents = Contents::default();
    for class in [TrafficClass::Interactive, TrafficClass::Bulk, TrafficClass::Repair] {
        for record in out.payloads(link, tenant, class).cloned().filter_map(Record::decode) {
            contents.add(record);
        }
    }
    contents
}

/// The message with this number, if this daemon can answer a Want for it.
fn counted_message(ledger: &Ledger, serial: Serial) -> Option<&Message> {
    match ledger.sequence(serial.origin)?.slot(serial.number)? {
        Slot::Message(stored) => Some(&stored.message),
        Slot::Gone { .. } | Slot::Retirement => None,
    }
}
