//! Keeps the latest [`MemberInfo`] of each daemon, and floods it through the mesh.
//!
//! An info is passed on only while its author has a row, so it leaves the mesh when its author is retired.

use std::collections::{BTreeMap, BTreeSet};

use overlay_protocol::identity::{Incarnation, TenantId};
use overlay_protocol::record::{MemberInfo, Name, Record};
use overlay_protocol::time::{Deadline, Millis};

use crate::daemon::model::events::SessionId;
use crate::daemon::state::context::Context;
use crate::gossip::{LinkId, LinkOutboxes};
use crate::outbox::{Source, TrafficClass};

/// The memory that all infos may take. One that does not fit is ignored, and its daemon is shown as unknown.
const MAX_BYTES: usize = 1 << 20;
/// A record ends when its infos take this much memory.
const RECORD_BYTES: usize = 48 << 10;
/// News is collected for this long before it is passed on.
const BATCH_MS: u64 = 250;
/// How long an info is kept without a row, which may be on its way.
const ORPHAN_MS: u64 = 60_000;

#[derive(Debug)]
struct Entry {
    info: MemberInfo,
    expires_at: Millis,
}

/// The gossip stream on which a peer gets infos. A new one gets them all, since the old one may have dropped some.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Stream {
    session: SessionId,
    link: LinkId,
    tenant: TenantId,
    corr_id: u64,
}

#[derive(Debug, Default)]
pub(in crate::daemon) struct Directory {
    entries: BTreeMap<Incarnation, Entry>,
    bytes: usize,
    /// The part of `bytes` that this daemon's own info takes.
    own_bytes: usize,
    /// The authors whose latest info each peer may lack.
    unsent: BTreeMap<Stream, BTreeSet<Incarnation>>,
    next_flush: Deadline,
}

impl Directory {
    pub(in crate::daemon) fn handle_infos(
        &mut self,
        cx: &Context,
        from: SessionId,
        infos: Vec<MemberInfo>,
        now: Millis,
    ) {
        self.update_streams(cx);
        for info in infos {
            let author = info.author;
            let is_outdated = self.get(author).is_some_and(|known| known.version > info.version);
            if author == cx.hello.incarnation || is_outdated {
                continue;
            }
            let freed = self.get(author).map_or(0, MemberInfo::memory);
            if self.bytes - freed + info.memory() > MAX_BYTES {
                // The earlier info may describe a healthy daemon.
                self.entries.remove(&author);
                self.bytes -= freed;
            } else if self.get(author).is_none_or(|known| info.version > known.version) {
                self.insert(info, now);
                self.next_flush.by(now.after(BATCH_MS));
            }
            for (_, unsent) in self.unsent.iter_mut().filter(|(stream, _)| stream.session == from) {
                unsent.remove(&author);
            }
        }
    }

    /// Writes a new version of this daemon's info, unless nothing has changed.
    pub(super) fn set_own(&mut self, mut info: MemberInfo, now: Millis) {
        let known = self.get(info.author);
        info.version = known.map_or(0, |known| known.version);
        if known != Some(&info) {
            info.version = info.version.saturating_add(1);
            self.own_bytes = info.memory();
            self.insert(info, now);
        }
    }

    fn insert(&mut self, info: MemberInfo, now: Millis) {
        for unsent in self.unsent.values_mut() {
            unsent.insert(info.author);
        }
        self.bytes += info.memory();
        let replaced = self.entries.insert(info.author, Entry { info, expires_at: now.after(ORPHAN_MS) });
        self.bytes -= replaced.map_or(0, |entry| entry.info.memory());
    }

    /// Forgets the daemons that have had no row for a while.
    pub(super) fn purge(&mut self, cx: &Context, now: Millis) {
        for (author, entry) in &mut self.entries {
            if cx.config.overlay.tenants.iter().any(|tenant| cx.gossip.overview().has_row(*tenant, *author)) {
                entry.expires_at = now.after(ORPHAN_MS);
            }
        }
        self.entries.retain(|_, entry| now < entry.expires_at);
        self.bytes = self.infos().map(MemberInfo::memory).sum();
        for unsent in self.unsent.values_mut() {
            unsent.retain(|author| self.entries.contains_key(author));
        }
    }

    pub(in crate::daemon) fn poll_timeout(&self) -> Option<Millis> {
        self.next_flush.get()
    }

    pub(in crate::daemon) fn handle_timeout(&mut self, cx: &mut Context, now: Millis) {
        if self.next_flush.take_due(now) {
            self.flush(cx);
        }
    }

    /// Sends each peer one record of what it may lack. The rest waits for the next call.
    pub(super) fn flush(&mut self, cx: &mut Context) {
        self.update_streams(cx);
        for (stream, unsent) in &mut self.unsent {
            let infos = next_batch(cx, *stream, unsent.iter().filter_map(|author| self.entries.get(author)));
            if infos.is_empty() {
                continue;
            }
            let authors: BTreeSet<Incarnation> = infos.iter().map(|info| info.author).collect();
            let payload = Record::Members(infos).encode();
            let is_sent = cx.sessions.send(stream.link, stream.tenant, TrafficClass::Control, Source::Local, payload);
            if is_sent {
                unsent.retain(|author| !authors.contains(author));
            }
        }
    }

    fn update_streams(&mut self, cx: &Context) {
        let mut before = std::mem::take(&mut self.unsent);
        for (session, _, peer) in cx.sessions.peers() {
            let first = peer.streams.iter().find(|(tenant, _)| cx.sessions.is_exchanging(peer.link, **tenant));
            let Some((&tenant, &corr_id)) = first else { continue };
            let stream = Stream { session, link: peer.link, tenant, corr_id };
            let unsent = before.remove(&stream).unwrap_or_else(|| self.entries.keys().copied().collect());
            self.unsent.insert(stream, unsent);
        }
    }

    pub(super) fn get(&self, author: Incarnation) -> Option<&MemberInfo> {
        self.entries.get(&author).map(|entry| &entry.info)
    }

    pub(super) fn infos(&self) -> impl Iterator<Item = &MemberInfo> {
        self.entries.values().map(|entry| &entry.info)
    }

    /// Every name that a daemon has told, by its hash.
    pub(super) fn names(&self) -> BTreeMap<Name, &str> {
        let own = self.infos().map(|info| info.name.as_str());
        let of_peers = self.infos().flat_map(|info| &info.peers).map(|peer| peer.name.as_str());
        own.chain(of_peers).map(|name| (name.into(), name)).collect()
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// The memory that the infos of other daemons take.
    pub(in crate::daemon) fn memory(&self) -> u64 {
        self.bytes.saturating_sub(self.own_bytes) as u64
    }
}

/// The infos for the next record. A peer hears only of the daemons that share a tenant with it.
fn next_batch<'a>(cx: &Context, stream: Stream, unsent: impl Iterator<Item = &'a Entry>) -> Vec<MemberInfo> {
    let gossip = cx.gossip.overview();
    let mut infos = Vec::new();
    if cx.is_draining || gossip.is_silent(stream.link) {
        return infos;
    }
    let mut bytes = 0;
    for Entry { info, .. } in unsent {
        let mut tenants = cx.config.overlay.tenants.iter().filter(|tenant| gossip.has_row(**tenant, info.author));
        if tenants.any(|tenant| cx.sessions.is_exchanging(stream.link, *tenant)) {
            bytes += info.memory();
            infos.push(info.clone());
        }
        if bytes >= RECORD_BYTES {
            break;
        }
    }
    infos
}
