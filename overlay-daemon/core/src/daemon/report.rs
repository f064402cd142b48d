//! Builds the [`Report`] that `overlay-daemon status` shows.
//!
//! The public methods are not for the report alone: the hub reads them to update the Prometheus metrics.

use bytes::Bytes;
use overlay_protocol::config::{Peer, PeerIndex};
use overlay_protocol::control;
use overlay_protocol::grant::Principal;
use overlay_protocol::report::{
    ApplicationReport, CauseReport, DaemonReport, MemoryReport, MessagesReport, PeerReport, Report, SessionReport,
};
use overlay_protocol::session::Role;
use overlay_protocol::time::Millis;
use overlay_protocol::transport::Transport;

use super::Daemon;
use super::members::Overload;
use super::model::events::SessionId;
use super::state::session_state::{SessionKind, SessionState, StreamKind};
use crate::admission::shares::ApplicationStats;
use crate::admission::throttle::throttling_advice;
use crate::gossip::DaemonDoubt;
use crate::members::Trouble;

impl Daemon {
    /// The JSON object that answers the admin protocol's `sessions`.
    pub(super) fn report(&self, now: Millis) -> Bytes {
        let daemon = DaemonReport {
            name: self.cx.hello.name.clone(),
            identity: self.cx.identity.to_string(),
            incarnation: self.cx.hello.incarnation.into(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            certificate_expires_ms: self.observed.expiry.map(|expiry| expiry.certificate),
            token_expires_ms: self.observed.expiry.and_then(|expiry| expiry.token),
        };
        let doubt = self.cx.gossip.doubt().map(|DaemonDoubt { cause, since }| CauseReport {
            reason: cause.label().to_owned(),
            detail: cause.detail().to_owned(),
            for_ms: now.since(since),
        });
        let throttling = self.members.throttling().map(|episode| CauseReport {
            reason: episode.bottleneck.label().to_owned(),
            detail: throttling_advice(episode.bottleneck).to_owned(),
            for_ms: now.since(episode.since),
        });
        let (held, bytes) = self.cx.gossip.logged_size();
        control::json(&Report {
            format: Report::FORMAT,
            daemon,
            ready: self.observed.readiness.ready,
            conditions: self.observed.readiness.conditions.clone(),
            current: doubt.is_none(),
            doubt,
            throttling,
            peers: self.peer_reports(),
            applications: self.application_reports(),
            sessions: self.cx.sessions.iter().map(|(id, state)| self.session_report(id, state, now)).collect(),
            messages: MessagesReport { held, bytes, history_ms: self.cx.gossip.history_ms(now) },
            objects: self.streams.objects.stats,
            values: self.value_stats(),
            memory: MemoryReport { used: self.memory_used(), limit: self.cx.config.overlay.memory_bytes },
        })
    }

    /// The JSON object that answers the admin protocol's `members`.
    pub(super) fn members_report(&self, now: Millis) -> Bytes {
        let mut view = self.members.view(&self.cx, &self.peering, now);
        if let Some(own) = view.members.iter_mut().find(|member| member.incarnation == Some(self.cx.hello.incarnation))
        {
            own.troubles = Some(self.troubles());
        }
        control::json(&view)
    }

    fn troubles(&self) -> Vec<Trouble> {
        let values = self.cx.values.stats();
        let source_prefixes = self.cx.config.value_limits().source_prefixes().count() as u64;
        let candidates = [
            (Trouble::Shedding, self.is_shedding()),
            (Trouble::ValuesFull, values.lacks_capacity(source_prefixes)),
            (Trouble::WrongClock, values.has_wrong_clock),
            (Trouble::NotCurrent, self.doubt().is_some() || !values.is_current),
            (Trouble::Unready, !self.observed.readiness.ready && !self.is_draining()),
        ];
        candidates.into_iter().filter_map(|(trouble, applies)| applies.then_some(trouble)).collect()
    }

    /// How full the links are, and for how much of the time clients are slowed down.
    #[must_use]
    pub fn overload(&self) -> Overload {
        self.members.overload()
    }

    /// The statistics of all unnamed clients together, followed by those of each configured application.
    pub fn application_stats(&self) -> impl Iterator<Item = &ApplicationStats> {
        self.cx.sessions.application_stats()
    }

    fn application_reports(&self) -> Vec<ApplicationReport> {
        let report = |stats: &ApplicationStats| {
            // The entry without a name is that of the unnamed clients. They are no application, so it is left out.
            let name = stats.name.as_ref()?;
            Some(ApplicationReport {
                name: name.to_string(),
                rps: stats.rps,
                requests: stats.requests,
                rejected: stats.rejected.iter().sum(),
                published: stats.published,
            })
        };
        self.application_stats().filter_map(report).collect()
    }

    fn peer_reports(&self) -> Vec<PeerReport> {
        let report = |(index, peer): (PeerIndex, &Peer)| PeerReport {
            name: peer.name.clone(),
            address: peer.address.clone(),
            identity: peer.identity.to_string(),
            ready: self.cx.is_peer_ready(index),
            problem: self.peering.health.problem(index).map(ToString::to_string),
        };
        self.cx.peers.iter().map(report).collect()
    }

    fn session_report(&self, id: SessionId, state: &SessionState, now: Millis) -> SessionReport {
        let (kind, peer) = match (&state.kind, &state.principal) {
            (SessionKind::Peer(peer), _) => {
                // A peer has no index once its entry in the peers file was removed or replaced. The name that the
                // session has stored is then shown instead.
                let configured = peer.index.and_then(|index| self.cx.peers.get(index));
                ("peer", Some(configured.map_or(peer.name.as_str(), |peer| peer.name.as_str())))
            }
            (SessionKind::Transfers, _) => ("transfer", self.transfers.transfer_peer(&self.cx, id)),
            (SessionKind::Client, Principal::Local) => ("local", None),
            (SessionKind::Client, Principal::Certificate(_)) => ("client", None),
        };
        let direction = if state.protocol.role() == Role::Dialer { "out" } else { "in" };
        let (queued_frames, queued_bytes) = self.cx.sessions.queued(id);
        SessionReport {
            id: id.0,
            kind: kind.to_owned(),
            peer: peer.map(str::to_owned),
            daemon: state.unknown_daemon.as_ref().map(|daemon| daemon.name.clone()),
            application: self.cx.sessions.application(id).map(ToString::to_string),
            identity: state.principal.to_string(),
            address: state.address.map(|address| address.to_string()),
            published: state.published.total(),
            recently_published: state.published.recent(now),
            state: state.protocol.state().label().to_owned(),
            direction: direction.to_owned(),
            transport: Transport::label_of(state.transport).to_owned(),
            group: state.key_exchange.to_owned(),
            age_ms: state.protocol.age_ms(now),
            idle_ms: state.protocol.idle_ms(now),
            queued_frames,
            queued_bytes,
            streams: state.protocol.streams().count(),
            lag_ms: self.lag_ms(state, now),
        }
    }

    /// The age of the oldest message that any subscription of the session has yet to read, in milliseconds.
    fn lag_ms(&self, state: &SessionState, now: Millis) -> u64 {
        let lags = state.protocol.streams().filter_map(|(_, stream)| match &stream.kind {
            // Only a subscription that is catching up from the log has a position there. The others have no lag.
            StreamKind::Subscribe(cursor) => {
                cursor.behind_at().map(|position| self.cx.gossip.entry_age_ms(position, now))
            }
            _ => None,
        });
        lags.max().unwrap_or(0)
    }

    /// How far the slowest subscription is behind, in milliseconds.
    #[must_use]
    pub fn max_lag_ms(&self, now: Millis) -> u64 {
        // `behind` lists the sessions with a subscription that is catching up, so the other sessions need no scan.
        let behind = self.streams.subscriptions.behind().filter_map(|id| self.cx.sessions.get(id));
        behind.map(|state| self.lag_ms(state, now)).max().unwrap_or(0)
    }

    /// How far back the daemon's log of messages is complete, in milliseconds.
    #[must_use]
    pub fn history_ms(&self, now: Millis) -> u64 {
        self.cx.gossip.history_ms(now)
    }

    /// Requests in flight with each configured peer, by [`PeerIndex`]. The last
    /// number is that of all other sessions.
    #[must_use]
    pub fn requests_in_flight(&self) -> Vec<u32> {
        let mut in_flight = vec![0_u32; self.cx.peers.indices().len()];
        // Start with the daemon's total, and move each configured peer's part out of it.
        let mut others = self.cx.sessions.requests_in_flight();
        for (_, state, peer) in self.cx.sessions.peers() {
            if let Some(sum) = peer.index.and_then(|index| in_flight.get_mut(index.0)) {
                *sum = sum.saturating_add(state.quota.inflight());
                others = others.saturating_sub(state.quota.inflight());
            }
        }
        in_flight.push(others);
        in_flight
    }
}
