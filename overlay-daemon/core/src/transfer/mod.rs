//! What a daemon does with [objects](crate::object): it takes them from clients, finds them in the mesh, fetches them
//! piece by piece, passes them on, and keeps them together with a peer.
//!
//! This engine stands beside the [`Node`](crate::node::Node), and the shell runs it on a thread of its own, so that no
//! message waits for a hash or a disk. The node owns sessions and tokens. It passes on what happens on the streams of
//! objects as [`Event`]s, and carries out the engine's [`Command`]s.
//!
//! | Module | Decides |
//! | --- | --- |
//! | `links`, `removal`, `names`, `context` | which peers there are, which objects are gone everywhere, and which values name |
//! | `copies` | whether an object fits, and where its bytes are |
//! | `search`, `census`, `roll_call` | where an object is, and what all daemons say about it |
//! | `swarm`, `receive`, `send`, `passage` | which pieces cross which link |
//! | `role`, `keepers`, `audit` | which two daemons keep it |
//! | `leases`, `losses` | when the object of a value may make way, and when it is lost |
//! | `lookup`, `upload`, `clients` | what a client's stream gets next |

mod events;
mod links;
mod removal;
mod names;
mod context;
mod pieces;
mod swarm;
mod role;
mod copies;
mod search;
mod census;
mod roll_call;
mod passage;
mod parts;
mod receive;
mod send;
mod leases;
mod keepers;
mod audit;
mod losses;
mod lookup;
mod upload;
mod clients;

use self::audit::Audits;
use self::census::Censuses;
use self::clients::Clients;
use self::context::Context;
use self::copies::{Copies, LocalCopy};
use self::events::Key;
use self::links::{Link, Links};
use self::losses::Losses;
use self::parts::Parts;
use self::receive::Arrival;
use self::role::{Keeping, LISTEN_MS, RETURN_MS};
use self::send::SendQueue;
use crate::config::ObjectLimits;
use crate::identity::{Incarnation, TenantId};
use crate::object::{ObjectRecord, Subject};
use crate::time::{Millis, Time};

pub use copies::{Disk, LaterFormat};
pub use events::{Command, Event, Naming, ObjectStats, Peers, Purpose, StreamId, Warning};

/// How often deadlines are looked at while somebody waits, and otherwise.
const BUSY_TICK_MS: u64 = 20;
const IDLE_TICK_MS: u64 = 250;

/// What came of some events.
#[derive(Debug)]
pub struct Outcome {
    /// What the node is to do, in this order.
    pub commands: Vec<Command>,
    /// The objects that no daemon has, each with the last value that had named it when the search began. They are
    /// reported again for as long as a value names them.
    pub lost: Vec<Naming>,
    /// What to log.
    pub warnings: Vec<Warning>,
    /// The state afterwards.
    pub stats: ObjectStats,
}

/// The objects of one daemon. Call [`Self::load`] for what is on the disk, then [`Self::handle`] whenever there are
/// events or [`Self::poll_timeout`] is due.
#[derive(Debug)]
pub struct Engine {
    parts: Parts,
    send_queue: SendQueue,
    audits: Audits,
    losses: Losses,
    clients: Clients,
    ticked_at: Millis,
    is_scrubbing: bool,
}

impl Engine {
    /// An engine without objects and links, for the process `daemon` with so many configured peers.
    #[must_use]
    pub fn new(
        (daemon, peers): (Incarnation, usize),
        limits: ObjectLimits,
        disk: Option<Box<dyn Disk>>,
        time: Time,
    ) -> Self {
        let cx = Context {
            time,
            limits,
            is_draining: false,
            links: Links::new(Peers { count: peers, ..Peers::default() }),
            removals: removal::Removals::default(),
            names: names::Names::default(),
            warnings: Vec::new(),
            totals: ObjectStats::default(),
        };
        Self {
            is_scrubbing: disk.is_some(),
            parts: Parts {
                cx,
                copies: Copies::new(disk),
                search: search::Search::default(),
                censuses: Censuses::new(daemon),
                roll_calls: roll_call::RollCalls::new(daemon),
                passages: passage::Passages::default(),
            },
            send_queue: SendQueue::default(),
            audits: Audits::default(),
            losses: Losses::new(daemon),
            clients: Clients::default(),
            ticked_at: time.now,
        }
    }

    /// Adds an object that is on the disk at the start. Its files are removed if the manifest is damaged.
    ///
    /// # Errors
    /// A later version wrote it.
    pub fn load(&mut self, file: u64, manifest: &[u8]) -> Result<(), LaterFormat> {
        self.parts.copies.load(file, manifest, self.parts.cx.time.now)
    }

    /// Handles events, and whatever is due. Many at once cost fewer records than one at a time.
    pub fn handle(&mut self, events: impl IntoIterator<Item = Event>, time: Time) -> Outcome {
        self.parts.cx.time = time;
        if time.now.since(self.ticked_at) >= BUSY_TICK_MS {
            self.tick(time.now);
        }
        events.into_iter().for_each(|event| self.handle_event(event));
        let parts = &mut self.parts;
        receive::advance(parts).into_iter().for_each(|key| keepers::handle_whole(parts, key));
        self.send_queue.advance(parts);
        self.audits.advance(parts);
        keepers::find_partners(parts);
        self.clients.advance(parts);
        parts.passages.advance(&mut parts.cx, &mut parts.search);
        let lost = self.losses.advance(parts);
        if parts.cx.is_draining {
            let only_copies = parts.copies.matching(|key, copy| keepers::is_only_copy(&parts.cx, key, copy));
            parts.cx.links.tell_only_copies(&only_copies);
        }
        let commands = parts.cx.links.take_commands();
        let warnings = std::mem::take(&mut parts.cx.warnings);
        Outcome { commands, lost, warnings, stats: self.stats() }
    }

    fn tick(&mut self, now: Millis) {
        leases::renew(&mut self.parts);
        let Parts { cx, copies, search, censuses, roll_calls, passages } = &mut self.parts;
        self.ticked_at = now;
        search.expire(now);
        censuses.expire(now);
        roll_calls.expire(now);
        passages.expire(now);
        copies.expire(cx);
        copies.shrink_to_limits(cx);
        self.is_scrubbing = self.is_scrubbing && copies.scrub(cx);
    }

    /// When [`Self::handle`] has something to do next. Never in a daemon that has nothing to do with objects.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Millis> {
        let Parts { cx, copies, search, censuses, roll_calls, passages } = &self.parts;
        let is_busy = !self.clients.is_empty() || self.is_scrubbing || copies.iter().any(|(_, copy)| !copy.is_whole());
        let is_empty =
            copies.iter().next().is_none() && search.is_empty() && censuses.is_empty() && passages.is_empty();
        let looks_for_losses = cx.names.has_suspects() || !roll_calls.is_empty();
        let tick =
            (is_busy || !is_empty || looks_for_losses).then_some(if is_busy { BUSY_TICK_MS } else { IDLE_TICK_MS });
        tick.map(|ms| self.ticked_at.after(ms)).into_iter().chain(self.send_queue.poll_timeout()).min()
    }

    fn handle_event(&mut self, event: Event) {
        let parts = &mut self.parts;
        match event {
            Event::Opened(id, tenant, Purpose::Link { daemon, shares_node, knows_leases }) => {
                self.handle_link(id, Link::new(tenant, daemon, shares_node, knows_leases));
            }
            Event::Opened(id, tenant, purpose) => self.clients.open(parts, id, tenant, purpose),
            Event::Record(id, payload) => match parts.cx.links.get(id) {
                // A later version may have more kinds of records.
                Some(link) => ObjectRecord::decode(payload).map_or((), |it| self.handle_record(id, link.tenant, it)),
                None => self.clients.handle_record(parts, id, payload),
            },
            Event::Closed(id) => self.handle_closed(id),
            Event::Limits(limits) => parts.cx.limits = limits,
            Event::Peers(peers) => parts.cx.links.set_peers(peers),
            Event::Named(namings) => {
                for naming in namings {
                    leases::handle_named(parts, naming);
                    self.losses.handle_named(parts, naming.key());
                }
            }
            Event::Unnamed(keys) => keys.into_iter().for_each(|key| leases::handle_unnamed(parts, key)),
            Event::Superseded(keys) => keys.into_iter().for_each(|key| leases::announce_superseded(parts, key)),
            Event::ValuesLoaded => {
                leases::handle_loaded(parts);
                leases::renew(parts);
            }
            Event::Drain => {
                parts.cx.is_draining = true;
                let links = &mut parts.cx.links;
                links.matching(|_| true).into_iter().for_each(|link| links.send(link, &ObjectRecord::Leaving));
                keepers::retry_soon(parts);
            }
        }
    }

    fn handle_link(&mut self, link: StreamId, state @ Link { tenant, shares_node, .. }: Link) {
        let parts = &mut self.parts;
        let is_trusted = parts.cx.links.insert(link, state);
        if !is_trusted || parts.cx.is_draining {
            parts.cx.links.send(link, &ObjectRecord::Leaving);
        }
        if !is_trusted {
            return;
        }
        for (name, at_ms) in parts.cx.removals.of(tenant) {
            parts.cx.links.send(link, &ObjectRecord::Remove(name, at_ms));
        }
        parts.search.handle_link(&mut parts.cx, link, tenant);
        for key in parts.copies.matching(|key, copy| key.0 == tenant && !copy.is_whole()) {
            receive::tell_pieces(parts, link, key);
        }
        if !shares_node {
            keepers::part_on_own_node(parts, tenant);
        }
        keepers::retry_soon(parts);
    }

    fn handle_record(&mut self, link: StreamId, tenant: TenantId, record: ObjectRecord) {
        let parts = &mut self.parts;
        let Parts { cx, copies, search, censuses, roll_calls, .. } = parts;
        match record {
            ObjectRecord::Find(name, hops) => search.handle_find(cx, copies, link, ((tenant, name), hops)),
            ObjectRecord::Offer(offer) => {
                search.handle_offer(cx, link, (tenant, offer.description.layout.name), &offer)
            }
            ObjectRecord::NotHere(name) => search.handle_not_here(link, (tenant, name), cx.time.now),
            ObjectRecord::Census(id, name, subject) => {
                let is_new = !censuses.knows(id);
                let is_here = is_new && parts.take_part((tenant, name), subject);
                if is_new && subject == Subject::Superseded {
                    leases::handle_superseded(parts, (tenant, name));
                }
                parts.censuses.handle_census(&mut parts.cx, (link, id), ((tenant, name), subject), is_here);
            }
            ObjectRecord::Tally(id, tally) => censuses.handle_tally(cx, link, id, tally),
            ObjectRecord::RollCall(id, names) => roll_calls.handle_call(cx, copies, (tenant, link), id, names),
            ObjectRecord::Present(id, state, names) => roll_calls.handle_answer(cx, (link, id), state, names),
            ObjectRecord::Lease(name, lease) => leases::handle_lease(parts, link, (tenant, name), lease),
            ObjectRecord::Relay(name) => receive::handle_relay(parts, link, (tenant, name)),
            ObjectRecord::Have(name, ranges) => {
                if !receive::handle_have(parts, link, (tenant, name), ranges) {
                    send::set_reader(parts, link, (tenant, name), true);
                }
            }
            ObjectRecord::Stripe { name, remainder, readers } => {
                let stripe = Some((remainder.into(), readers.into()));
                copies.fetch_mut((tenant, name)).into_iter().for_each(|fetch| fetch.handle_whole(link, stripe));
            }
            ObjectRecord::Read(name, ranges) => {
                keepers::handle_read(parts, link, (tenant, name));
                send::note_passer(parts, link, (tenant, name), &ranges);
                self.send_queue.push(link, (tenant, name), ranges);
            }
            ObjectRecord::Piece { name, index, .. } => {
                match receive::handle_piece(parts, link, (tenant, name), &record) {
                    Arrival::Handled => {}
                    Arrival::Passing => self.clients.handle_piece(parts, (tenant, name), index, &record),
                    Arrival::False => self.distrust(link),
                }
            }
            ObjectRecord::Done(name) => {
                copies.fetch_mut((tenant, name)).into_iter().for_each(|fetch| fetch.handle_whole(link, None));
                if copies.get((tenant, name)).is_none() {
                    search.handle_done(cx, link, (tenant, name));
                }
                send::set_reader(parts, link, (tenant, name), false);
            }
            ObjectRecord::Gone(name) => {
                keepers::handle_dropped(parts, link, (tenant, name));
                self.handle_gone(link, (tenant, name), LISTEN_MS);
            }
            ObjectRecord::Keep(object) => keepers::handle_keep(parts, link, (tenant, object.layout.name), &object),
            ObjectRecord::Kept(name) => keepers::handle_kept(parts, link, (tenant, name)),
            ObjectRecord::Refuse(name) => keepers::lose_partner(parts, link, (tenant, name), LISTEN_MS),
            ObjectRecord::Busy(name) => keepers::handle_busy(parts, link, (tenant, name)),
            ObjectRecord::Release(name) => keepers::handle_release(parts, link, (tenant, name)),
            ObjectRecord::Leaving => keepers::handle_leaving(parts, link),
            ObjectRecord::OnlyCopies(count) => cx.links.set_only_copies(link, count),
            ObjectRecord::Remove(name, at_ms) => parts.remove(Some(link), (tenant, name), at_ms),
            // After NoRoom from a daemon of version 0.2, the fetch stalls and turns to another peer.
            ObjectRecord::NoRoom(_)
            | ObjectRecord::Credit(_)
            | ObjectRecord::Data(_)
            | ObjectRecord::Capacity(_)
            | ObjectRecord::Holding(_) => {}
        }
    }

    /// A peer has sent a false piece. Until it restarts, it is no part of any transfer.
    fn distrust(&mut self, link: StreamId) {
        let cx = &mut self.parts.cx;
        let Some(daemon) = cx.links.get(link).map(|link| link.daemon) else { return };
        cx.totals.false_pieces += 1;
        cx.warnings.push(Warning::FalsePiece(daemon));
        cx.links.distrust(daemon);
        for link in cx.links.matching(|link| link.daemon == daemon) {
            self.parts.cx.links.send(link, &ObjectRecord::Leaving); // or it would go on counting on this daemon
            self.handle_closed(link);
        }
    }

    /// A peer has nothing of an object any more.
    fn handle_gone(&mut self, link: StreamId, key: Key, listen_ms: u64) {
        let parts = &mut self.parts;
        parts.search.forget_answer(key, link);
        parts.passages.remove_source(link, Some(key));
        parts.copies.fetch_mut(key).into_iter().for_each(|fetch| fetch.remove_link(link));
        send::set_reader(parts, link, key, false);
        keepers::lose_partner(parts, link, key, listen_ms);
    }

    fn handle_closed(&mut self, id: StreamId) {
        let parts = &mut self.parts;
        let Some(link) = parts.cx.links.remove(id) else { return self.clients.close(parts, id) };
        if link.only_copies > 0 {
            parts.cx.totals.abandoned += u64::from(link.only_copies);
            parts.cx.warnings.push(Warning::Abandoned(link.only_copies));
        }
        self.send_queue.remove_link(id);
        parts.search.remove_link(id);
        parts.censuses.remove_link(&mut parts.cx, id);
        parts.roll_calls.remove_link(&mut parts.cx, id);
        parts.cx.names.suspect_all_of(link.tenant);
        parts.passages.remove_source(id, None);
        self.audits.restart(parts);
        parts.copies.matching(|_, _| true).into_iter().for_each(|key| self.handle_gone(id, key, RETURN_MS));
    }

    fn stats(&self) -> ObjectStats {
        let Parts { cx, copies, .. } = &self.parts;
        let kept = || copies.iter().filter(|(_, copy)| copy.keeping.is_keeper());
        let lacks_partner = |copy: &LocalCopy| match copy.keeping {
            Keeping::No | Keeping::Unsure => false,
            Keeping::Alone(_) => !copy.is_provisional,
            Keeping::With(_) => !copy.is_whole(),
        };
        let unpaired = kept().filter(|(key, copy)| lacks_partner(copy) && !cx.is_spare(*key, &copy.description));
        let has_to_hand_over = kept().any(|(key, copy)| !keepers::is_given_up(cx, key, copy));
        let may_hand_over = !cx.is_draining || !cx.links.matching(|link| !link.is_leaving).is_empty();
        let (memory_bytes, disk_bytes) = copies.used();
        ObjectStats {
            kept: kept().count() as u64,
            unpaired: if cx.links.has_peers() { unpaired.count() as u64 } else { 0 },
            cached: copies.iter().filter(|(_, copy)| !copy.keeping.is_keeper()).count() as u64,
            memory_bytes,
            disk_bytes,
            delays_drain: !self.clients.is_empty() || has_to_hand_over && may_hand_over,
            ..cx.totals
        }
    }
}

#[cfg(test)]
mod tests;
