//! Everything that only daemons of earlier versions need, during an upgrade or a rollback. They know no counts: they
//! announce each message by its id, and ask for it by that. What they send is counted under this daemon's own origin.

mod announce;
mod missing;
mod read_log;
mod serve_log;
pub(super) mod state;
pub(super) mod version;
mod version1;

use self::state::OlderLink;
use self::version::{PeerVersion, RECENT_MS};
use super::link_id::LinkId;
use super::links::Remote;
use super::{Engine, LinkOutboxes};
use crate::identity::TenantId;
use crate::record::Record;
use crate::status::Reason;
use crate::time::Millis;

impl Engine {
    /// The state for a new link, unless its daemon counts.
    pub(super) fn new_older_link(&mut self, remote: &Remote, now: Millis) -> Option<OlderLink> {
        (remote.version != PeerVersion::Counting).then(|| {
            self.compat.check.by(now);
            let recent = self.log.end() - self.log.position_at(now.before(RECENT_MS));
            let announcer = self.compat.returning.announcer(remote, recent, now);
            OlderLink {
                up_at: now,
                announcer,
                has_told_all: remote.version == PeerVersion::One,
                ..OlderLink::default()
            }
        })
    }

    fn older_mut(&mut self, link: LinkId) -> Option<&mut OlderLink> {
        self.links.get_mut(&link)?.older.as_mut()
    }

    fn older_links(&self) -> Vec<LinkId> {
        self.links.iter().filter(|(_, link)| link.older.is_some()).map(|(id, _)| *id).collect()
    }

    /// The tenants that a link carries.
    fn carried(&self, link: LinkId, out: &impl LinkOutboxes) -> Vec<TenantId> {
        self.tenants.keys().copied().filter(|tenant| out.has_stream(link, *tenant)).collect()
    }

    /// An older daemon sent a record that only those have.
    pub(super) fn handle_older(
        &mut self,
        (link, tenant): (LinkId, TenantId),
        record: Record,
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) -> Result<(), Reason> {
        let Some(older) = self.older_mut(link) else { return Err(Reason::Protocol) };
        match record {
            Record::IHave { complete, messages } => {
                older.has_told_all |= complete;
                self.handle_ihave((link, tenant), &messages, now);
            }
            Record::Graft { id, chunks } => {
                self.handle_graft((link, tenant), (id, chunks), now, out);
                return Ok(());
            }
            Record::History(ms) => older.history_since = Some(now.before(ms.into())),
            Record::ReadLog { before } => older.reads_before = Some(before),
            Record::AnnounceNewest => older.wants_newest = true,
            Record::LogPage(page) => self.handle_log_page(link, page, now, out)?,
            _ => return Err(Reason::Protocol),
        }
        self.compat.check.by(now);
        Ok(())
    }

    pub(super) fn handle_older_timeout(&mut self, now: Millis, out: &mut impl LinkOutboxes) {
        self.deliver_sequences(now);
        if !self.compat.check.take_due(now) {
            return;
        }
        let is_fetching = self.start_among_older(now, out);
        for link in self.older_links() {
            self.serve_log(link, now, out);
            if !is_fetching {
                self.ask_for_missing(link, now, out);
            }
        }
    }
}
