//! A message can come from a local publisher, by a push, or in an answer, and it can come many times. However it comes,
//! it takes the same steps through the [`Pipeline`]:
//!
//! 1. If it is a duplicate, it ends here, and its link may be pruned.
//! 2. It is assembled from its chunks, and verified against its hash.
//! 3. It is counted: under the number with which it came, or else under this daemon's next one.
//! 4. If it is new, it is pushed on. If it came straight from its origin, it is acknowledged.
//! 5. It is delivered, or held back until its turn.

use std::sync::Arc;

use bytes::Bytes;
use overlay_protocol::identity::TenantId;
use overlay_protocol::message::Envelope;
use overlay_protocol::message::digest;
use overlay_protocol::record::{Chunk, Label, Record};
use overlay_protocol::status::Reason;
use overlay_protocol::time::Millis;

use super::aliases::add_alias;
use super::deliver::Sequencer;
use super::order::Held;
use super::waiting::must_wait;
use crate::gossip::ledger::Stored;
use crate::gossip::links::{Arrival, Link, LinkId, Route};
use crate::gossip::message::Message;
use crate::gossip::push::acks::PendingAcks;
use crate::gossip::push::confirmations::Confirmations;
use crate::gossip::push::eager::Pusher;
use crate::gossip::push::quiet;
use crate::gossip::state::context::Context;
use crate::gossip::state::log::{Content, Disposition, Entry};
use crate::gossip::state::outboxes::LinkOutboxes;
use crate::outbox::{Source, TrafficClass};

/// What is known about the first frame of a message besides its content.
#[derive(Clone, Copy, Debug)]
pub(in crate::gossip) struct Provenance {
    pub(in crate::gossip) link: LinkId,
    pub(in crate::gossip) tenant: TenantId,
    /// The number that the sender gave the message.
    pub(in crate::gossip) label: Label,
    pub(in crate::gossip) route: Route,
    pub(in crate::gossip) published_at: Millis,
}

/// The gossip stream on which a chunk has come.
#[derive(Clone, Copy, Debug)]
pub(in crate::gossip) struct PeerStream {
    pub(in crate::gossip) link: LinkId,
    pub(in crate::gossip) tenant: TenantId,
}

/// The stages through which every message passes.
#[derive(Debug, Default)]
pub(in crate::gossip) struct Pipeline {
    pub(in crate::gossip) pusher: Pusher,
    pub(in crate::gossip) acks: PendingAcks,
    pub(in crate::gossip) confirmations: Confirmations,
    pub(in crate::gossip) sequencer: Sequencer,
}

impl Pipeline {
    /// Handles the first frame of a message: a Message, or the Begin of one with chunks. `frame` is what is kept of it.
    pub(in crate::gossip) fn handle_first_frame(
        &mut self,
        cx: &mut Context,
        provenance: Provenance,
        record: Record,
        frame: Bytes,
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) -> Result<(), Reason> {
        let (origin, envelope, payload) = match record {
            Record::Message { origin, envelope, payload } => (origin, envelope, Some(payload)),
            Record::Begin { origin, envelope } => (origin, envelope, None),
            _ => return Err(Reason::Protocol),
        };
        let Provenance { link, tenant, label, route, published_at } = provenance;
        let id = envelope.id(tenant);
        if let Some(link) = cx.links.get_mut(link) {
            link.speed.handle_delivery(now);
        }
        let frames = vec![frame];
        let arrival =
            Arrival { id, tenant, from: Some(link), label: Some(label), origin, envelope, published_at, route, frames };

        let is_absorbed = self.absorb_duplicate(cx, &arrival, now, out);
        if is_absorbed {
            return Ok(());
        }
        let Some(payload) = payload else {
            begin_assembly(cx, link, arrival, now, out);
            return Ok(());
        };
        if digest(&payload) != arrival.envelope.hash {
            return Err(Reason::Protocol);
        }
        self.accept(cx, arrival, now, out)
    }

    /// Handles a chunk, and the messages that it completes. Returns whether there were any.
    pub(in crate::gossip) fn handle_chunk(
        &mut self,
        cx: &mut Context,
        PeerStream { link, tenant }: PeerStream,
        chunk: &Chunk,
        frame: &Bytes,
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) -> Result<bool, Reason> {
        let Some(sender) = cx.links.get_mut(link) else { return Ok(false) };
        sender.speed.handle_delivery(now);
        let complete = sender.assemblies.add(tenant, chunk, frame, now);
        postpone_gaps(cx, link, tenant, now);
        report_slow_arrival(cx, link, tenant, now, out);
        let has_completed = !complete.is_empty();
        let mut result = Ok(());
        for arrival in complete {
            if !arrival.has_valid_chunks() {
                result = Err(Reason::Protocol);
                continue;
            }
            // Another link may have completed the same message meanwhile.
            let is_absorbed = self.absorb_duplicate(cx, &arrival, now, out);
            if !is_absorbed {
                self.prune_slower_copies(cx, &arrival, now, out);
                let accepted = self.accept(cx, arrival, now, out);
                result = result.and(accepted);
            }
        }
        result.map(|()| has_completed)
    }

    /// Deals with a message that is or was here already. Returns false if it is new, or if it must be logged again for
    /// the sake of a new number.
    fn absorb_duplicate(
        &mut self,
        cx: &mut Context,
        arrival: &Arrival,
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) -> bool {
        if is_outdated(cx, arrival) {
            return true;
        }
        let Some(link) = arrival.from else { return false };
        if !cx.log.knows(&arrival.id) {
            return false;
        }
        let new_label = check_label(cx, arrival);
        if let Some(label) = new_label {
            let is_added = add_alias(cx, arrival.tenant, arrival.id, label, now);
            if !is_added {
                return false;
            }
        } else if arrival.route == Route::Pushed {
            self.count_duplicate(cx, link, arrival, now, out);
        }
        cx.stats.duplicates += 1;
        self.acks.handle_message(cx, link, arrival.key(), arrival.origin);
        true
    }

    /// A large message is complete. The links that are still pushing it are pruned now, before they begin the next one.
    fn prune_slower_copies(&mut self, cx: &mut Context, complete: &Arrival, now: Millis, out: &mut impl LinkOutboxes) {
        let is_copy = |arrival: &Arrival| arrival.id == complete.id && arrival.route == Route::Pushed;
        for link in cx.links.ids_where(|link| link.assemblies.arrivals().any(is_copy)).iter() {
            self.count_duplicate(cx, link, complete, now, out);
        }
    }

    /// Counts a needless push against its link, and tells the peer if that prunes the link.
    fn count_duplicate(
        &mut self,
        cx: &mut Context,
        link: LinkId,
        arrival: &Arrival,
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) {
        let origin = arrival.label.map_or(arrival.origin.daemon, |label| label.serial.origin);
        let frames = 1 + arrival.envelope.chunk_count();
        let is_pruned = self.pusher.trees_mut().handle_duplicate(origin, link, frames, now);
        if is_pruned {
            cx.send_control(link, arrival.tenant, &Record::Prune(origin), out);
        }
    }

    /// Counts a verified message, passes it on, and delivers it when it is its turn.
    ///
    /// # Errors
    /// [`Reason::Overflow`] if it would have to wait and there is no capacity for that. It is fetched later.
    pub(in crate::gossip) fn accept(
        &mut self,
        cx: &mut Context,
        arrival: Arrival,
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) -> Result<(), Reason> {
        let key = arrival.key();
        let from = arrival.from;
        let route = arrival.route;
        let is_duplicate = cx.log.knows(&key.id);
        let message = self.number(cx, arrival).ok_or(Reason::Auth)?;
        let message = Arc::new(message);
        if route == Route::Fetched
            && let Some(link) = from.and_then(|link| cx.links.get_mut(link))
        {
            link.speed.handle_fetched(message.bytes(), now);
        }

        let sending_link = from.and_then(|link| cx.links.get(link));
        let sender = sending_link.map_or(cx.daemon, |link| link.remote.daemon);
        let has_second_holder = match sending_link {
            Some(link) => cx.may_confirm(link),
            // A daemon without peers needs no second holder.
            None => cx.peers.is_empty(),
        };
        let held = Held { message: Arc::clone(&message), sender, route, since: now };

        let mut waits = !is_duplicate && must_wait(cx, self.sequencer.buffer(), &held, now);
        if waits && !self.sequencer.buffer().has_capacity(&held, cx.config.store_bytes / 4) {
            let serial = message.label.serial;
            let is_ahead = cx.ledger(key.tenant).is_some_and(|ledger| ledger.have(serial.origin) + 1 < serial.number);
            if route == Route::Pushed || is_ahead {
                if let Some(link) = from {
                    cx.send_control(link, key.tenant, &Record::Dropped(serial), out);
                }
                return Err(Reason::Overflow);
            }
            // This message would be the first to be fetched again, so its flow gives up the wait instead.
            self.sequencer.release_before(cx, &message, now);
            waits = false;
        }

        self.count_and_forward(cx, &message, from, now, out);
        if let Some(link) = from {
            self.acks.handle_message(cx, link, key, message.origin);
        }

        let disposition = if is_duplicate { Disposition::Hidden } else { Disposition::Ahead };
        let mut entry = Entry::new(key.tenant, Content::Message { message, missed: 0 }, disposition);
        entry.is_confirmed = has_second_holder;
        if is_duplicate {
            self.sequencer.append(cx, entry, now);
        } else if waits {
            self.sequencer.hold(cx, held, entry, now);
        } else {
            self.sequencer.deliver(cx, entry, now);
        }
        Ok(())
    }

    /// Enters a message into its ledger. A new one is pushed on, and an old one is only announced.
    fn count_and_forward(
        &mut self,
        cx: &mut Context,
        message: &Arc<Message>,
        from: Option<LinkId>,
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) {
        let Some(ledger) = cx.ledgers.get_mut(&message.tenant) else { return };
        let stored = Stored { message: Arc::clone(message), continues: message.label.continues, position: None };
        ledger.insert(message.label.serial, stored);
        cx.announcements.handle_message(message.bytes(), now);
        if message.is_old(now) {
            ledger.handle_old_message(now);
            self.pusher.trees_mut().handle_old(message.label.serial.origin);
            cx.announcements.handle_disturbance(now);
        } else {
            self.pusher.spread(cx, message, from, now, out);
        }
    }

    /// Turns an arrival into a message with a number. It gets this daemon's next number if it comes from a publisher,
    /// or if another message has taken its own. None if the tenant is not carried here.
    fn number(&self, cx: &mut Context, arrival: Arrival) -> Option<Message> {
        let free_label = check_label(cx, &arrival);
        let label = match free_label {
            Some(label) => label,
            None => self.own_label(cx, &arrival)?,
        };
        let published_at = plausible_publication_time(cx, &arrival);
        let Arrival { id, tenant, from, label: given_label, origin, envelope, route, mut frames, .. } = arrival;

        let first = frames.first_mut()?;
        // The first frame must carry the label. It has one only if a peer has pushed it, and that one may have to be
        // replaced.
        let label_in_frame = if route == Route::Pushed { given_label } else { None };
        if label_in_frame != Some(label) {
            let start = if label_in_frame.is_some() { Label::PREFIX_BYTES } else { 0 };
            *first = Record::Numbered(label, first.slice(start..)).encode();
        }
        let source = if from.is_some() { Source::Forwarded } else { Source::Local };
        let previous = cx.log.message(&self.sequencer.buffer().previous_id(tenant, &envelope));
        let lane = choose_lane(&envelope, previous);
        let mut flow_usage = previous.map(|previous| previous.flow_usage).unwrap_or_default();
        flow_usage.add(quiet::cost(&frames, &cx.config), published_at);
        Some(Message { id, tenant, origin, label, source, envelope, published_at, frames, lane, flow_usage })
    }

    /// The label under which this daemon counts a message itself.
    fn own_label(&self, cx: &Context, arrival: &Arrival) -> Option<Label> {
        let serial = cx.ledger(arrival.tenant)?.next_serial();
        let previous_origin = self.sequencer.buffer().origin_of_previous(arrival.tenant, &arrival.envelope);
        let continues = previous_origin == Some(cx.daemon);
        Some(Label { serial, continues })
    }
}

/// A message with chunks gives way to small ones, but not to those of its own flow. They would only fill the peer's
/// buffer while they wait for it.
pub(in crate::gossip) fn choose_lane(envelope: &Envelope, previous: Option<&Arc<Message>>) -> TrafficClass {
    let follows_bulk = previous.is_some_and(|previous| previous.lane == TrafficClass::Bulk && previous.is_queued());
    if envelope.chunk_count() > 0 || follows_bulk { TrafficClass::Bulk } else { TrafficClass::Interactive }
}

/// Begins to track the origin in a message's label, and returns the label if its number is still free.
fn check_label(cx: &mut Context, arrival: &Arrival) -> Option<Label> {
    let label = arrival.label?;
    let ledger = cx.ledgers.get_mut(&arrival.tenant)?;
    ledger.admit(label.serial.origin);
    ledger.is_free(label.serial).then_some(label)
}

/// When a message was published. It is not older than its publisher's previous message, whatever its sender says.
///
/// The age of a pushed message counts from when this daemon reads it. If the daemon was frozen meanwhile, the message
/// seems too young, and a subscription with `since` may get it. Going by the origin's wall clock instead would skip
/// messages whenever that clock is slow.
fn plausible_publication_time(cx: &Context, arrival: &Arrival) -> Millis {
    if arrival.route == Route::Pushed {
        return arrival.published_at;
    }
    let previous = cx.log.get(&arrival.envelope.previous);
    previous.map_or(arrival.published_at, |previous| previous.published_at().max(arrival.published_at))
}

/// Whether a message must not count as new, even if the log does not know its id.
fn is_outdated(cx: &Context, arrival: &Arrival) -> bool {
    let Some(Label { serial, .. }) = arrival.label else { return false };
    let Some(sequence) = cx.ledger(arrival.tenant).and_then(|ledger| ledger.sequence(serial.origin)) else {
        return false;
    };
    let is_passed = serial.number <= sequence.base();
    let was_given_up = is_passed && sequence.summary().covers(&arrival.envelope.topic, serial.number);

    if arrival.route == Route::Fetched {
        // A checksum that differs makes a daemon fetch numbers that it has passed, and whose ids it may have evicted.
        let is_gone = sequence.is_gone(serial.number);
        // A starting daemon skips what its first peer has evicted.
        let was_skipped_at_start = is_passed && arrival.published_at < cx.started_at;
        return is_gone || was_skipped_at_start || was_given_up;
    }

    // A push can be as old, if it has waited in a link that was cut.
    let has_expired = sequence.has_expired(serial.number);
    // Or it was given up while it waited in a slow link. Under a new number, the whole mesh would have to fetch it from
    // this slow daemon. On a fast link, accept it under a new number: it still exists, so the reported eviction was
    // false.
    let is_slow = |link: &Link| link.is_silent || link.speed.has_slow_pings();
    let is_too_late = was_given_up && arrival.from.and_then(|link| cx.links.get(link)).is_some_and(is_slow);
    (has_expired || is_too_late) && !cx.log.knows(&arrival.id)
}

/// Begins to collect the chunks of a message, if there is memory for them. If there is none, the peer gets no
/// [`Record::Dropped`], since a prompt second copy would only be dropped too.
fn begin_assembly(cx: &mut Context, link: LinkId, arrival: Arrival, now: Millis, out: &impl LinkOutboxes) {
    let has_memory = out.has_memory(arrival.envelope.size.into());
    if has_memory && let Some(link) = cx.links.get_mut(link) {
        link.assemblies.begin(arrival, now);
    }
}

/// A link can be too slow to stay live, so that an origin goes missing while its message is still arriving.
fn postpone_gaps(cx: &mut Context, link: LinkId, tenant: TenantId, now: Millis) {
    let Some(link) = cx.links.get(link).filter(|link| link.is_silent) else { return };
    let Some(ledger) = cx.ledgers.get_mut(&tenant) else { return };
    let mut arriving = link.assemblies.arrivals().filter_map(|arrival| arrival.serial_in(tenant));
    if arriving.any(|serial| !ledger.membership().reaches(serial.origin)) {
        ledger.handle_old_message(now);
    }
}

/// While a large message arrives slowly, tells its sender so, who may be waiting for a confirmation.
fn report_slow_arrival(cx: &mut Context, id: LinkId, tenant: TenantId, now: Millis, out: &mut impl LinkOutboxes) {
    let Some(link) = cx.links.get_mut(id) else { return };
    let Some(began_at) = link.assemblies.oldest_began_at() else { return };
    let is_due = link.speed.poll_receipt(began_at, now);
    if is_due {
        cx.send_control(id, tenant, &Record::Receiving, out);
    }
}
