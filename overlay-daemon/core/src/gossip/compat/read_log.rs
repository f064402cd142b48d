//! The start of a daemon among older ones. If no counting peer has the history, it reads the log of one of version 3, which comes with the
//! newest message first. Without such a peer, it asks for each message that is announced.

use bytes::Bytes;

use super::version::PeerVersion;
use crate::gossip::assembly::{Head, Route};
use crate::gossip::link_id::LinkId;
use crate::gossip::message::ENTRY_BYTES;
use crate::gossip::{ANNOUNCE_MS, CONTROL, Engine, LinkOutboxes};
use crate::identity::TenantId;
use crate::record::{LogPage, Next, Record};
use crate::status::Reason;
use crate::time::Millis;

/// A peer that sends no page for so long is given up.
const PAGE_TIMEOUT_MS: u64 = 5_000;
/// A peer that has been up for so much longer than this daemon has everything that is to be had.
const OLDER_MS: u64 = 10_000;

/// A message of a peer's log.
#[derive(Debug)]
struct Logged {
    tenant: TenantId,
    published_at: Millis,
    frames: Vec<Bytes>,
}

/// The log that is being read. It is at most as large as this daemon's own may be.
#[derive(Debug)]
pub(super) struct Reader {
    link: LinkId,
    heard_at: Millis,
    messages: Vec<Logged>,
    bytes: u64,
}

impl Reader {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl Engine {
    /// Whether history must come from an older daemon: there is one, and no peer that counts has been up for long.
    pub(in crate::gossip) fn reads_older(&self) -> bool {
        let is_young = self.ledgers().any(|ledger| ledger.mesh_age_ms(self.started_at) < OLDER_MS);
        let has = |is_older| self.links.values().any(|link| link.older.is_some() == is_older);
        has(true) && (is_young || !has(false))
    }

    /// Takes the next step of the start. Returns whether history comes in another way than by asking for each message.
    pub(super) fn start_among_older(&mut self, now: Millis, out: &mut impl LinkOutboxes) -> bool {
        let has_counting = !self.reads_older();
        let has_pages = self.readable().next().is_some();
        if !self.ledgers().any(|ledger| ledger.is_starting()) {
            // What is older was evicted where this daemon got its history.
            let since =
                self.ledgers().map(|ledger| ledger.complete_since().min(self.started_at.before(OLDER_MS))).min();
            self.compat.horizon = self.compat.horizon.or(since);
            self.compat.reader = None;
            return false;
        }
        let is_alive = |it: &Reader| self.links.contains_key(&it.link) && now.since(it.heard_at) < PAGE_TIMEOUT_MS;
        self.compat.reader = self.compat.reader.take().filter(|reader| is_alive(reader) && !has_counting);
        let older: Vec<_> = self.links.values().filter_map(|link| link.older.as_ref()).collect();
        if older.is_empty() {
            return false;
        }
        self.compat.check.by(now.after(ANNOUNCE_MS));
        if has_pages && !has_counting && self.compat.reader.is_none() {
            self.begin_reading(now, out);
        } else if !has_pages && !has_counting && older.iter().all(|it| it.has_told_all && it.missing.is_empty()) {
            // A peer that claims too much hides no gap.
            let since = older.iter().map(|it| it.history_since.unwrap_or(self.started_at)).max();
            self.finish_start(since.max(self.compat.horizon).unwrap_or(now), now);
        }
        has_pages || has_counting
    }

    fn finish_start(&mut self, complete_since: Millis, now: Millis) {
        for ledger in self.tenants.values_mut().map(|tenant| &mut tenant.ledger) {
            ledger.handle_birth(complete_since);
            ledger.finish_start();
        }
        self.release_due(now);
        self.timers.review.by(now);
    }

    /// The links whose log can be read, each with how often that was tried.
    fn readable(&self) -> impl Iterator<Item = (u32, LinkId)> {
        let links = self.links.iter().filter(|(_, link)| link.remote.version == PeerVersion::Three);
        links.filter_map(|(id, link)| Some((link.older.as_ref()?.reads, *id)))
    }

    fn begin_reading(&mut self, now: Millis, out: &mut impl LinkOutboxes) {
        let ready = self.readable().filter(|(_, link)| !self.carried(*link, out).is_empty());
        let Some((_, link)) = ready.min() else { return };
        if self.ask_older(link, &Record::ReadLog { before: u64::MAX }, out) {
            self.older_mut(link).into_iter().for_each(|older| older.reads = older.reads.saturating_add(1));
            self.compat.reader = Some(Reader { link, heard_at: now, messages: Vec::new(), bytes: 0 });
        }
    }

    /// Sends a record that is about all tenants.
    fn ask_older(&mut self, link: LinkId, record: &Record, out: &mut impl LinkOutboxes) -> bool {
        self.carried(link, out).first().is_some_and(|tenant| self.send(link, *tenant, CONTROL, record.encode(), out))
    }

    /// A peer sent a page of its log.
    pub(super) fn handle_log_page(
        &mut self,
        link: LinkId,
        page: LogPage,
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) -> Result<(), Reason> {
        let Some(mut reader) = self.compat.reader.take_if(|reader| reader.link == link) else { return Ok(()) };
        reader.heard_at = now;
        for frame in page.frames {
            // A copy: a slice would keep the whole page in memory.
            let record = Bytes::copy_from_slice(&frame.record);
            reader.bytes += record.len() as u64 + ENTRY_BYTES;
            match (Record::decode(record.clone()), reader.messages.last_mut()) {
                (Some(Record::Chunk(_)), Some(message)) => message.frames.push(record),
                (Some(Record::Message { .. } | Record::Begin { .. }), _) => {
                    let published_at = now.before(frame.published_ms.into());
                    reader.messages.push(Logged { tenant: frame.tenant, published_at, frames: vec![record] });
                }
                _ => return Err(Reason::Protocol),
            }
        }
        let since = now.before(page.history_ms.into());
        let has_other = self.readable().any(|(reads, _)| reads == 0);
        match page.next {
            _ if reader.bytes >= self.config.store_bytes => {
                let since = reader.messages.pop().map_or(since, |oldest| oldest.published_at);
                return self.finish_reading(reader, since, now, out);
            }
            Next::End if !has_other || since.after(OLDER_MS) < self.started_at => {
                return self.finish_reading(reader, since, now, out);
            }
            Next::Page => self.compat.reader = Some(reader),
            Next::Before(before) => {
                self.compat.reader = self.ask_older(link, &Record::ReadLog { before }, out).then_some(reader);
            }
            Next::End => {} // it has just started too, and another peer may have more
            // It is itself reading. The timeout of a page is the pause before the next attempt.
            Next::Unfinished(_) => {
                let heard_at = if has_other { Millis(0) } else { now.before(PAGE_TIMEOUT_MS - ANNOUNCE_MS) };
                self.compat.reader = Some(Reader { link, heard_at, messages: Vec::new(), bytes: 0 });
            }
        }
        Ok(())
    }

    /// Takes the messages that were read, the oldest first.
    fn finish_reading(
        &mut self,
        reader: Reader,
        since: Millis,
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) -> Result<(), Reason> {
        let link = reader.link;
        let mut result = Ok(());
        for Logged { tenant, published_at, frames } in reader.messages.into_iter().rev() {
            let head = Head { link, tenant, label: None, route: Route::Read, published_at };
            for (record, frame) in frames.into_iter().filter_map(|frame| Some((Record::decode(frame.clone())?, frame)))
            {
                result = result.and(match record {
                    Record::Chunk(chunk) => self.handle_chunk((link, tenant), (&chunk, &frame), now, out),
                    record => self.handle_head(head, (record, frame), now, out),
                });
            }
        }
        self.finish_start(since, now);
        // That peer may have lagged.
        for (_, link) in self.readable().collect::<Vec<_>>() {
            self.ask_older(link, &Record::AnnounceNewest, out);
        }
        result
    }
}
