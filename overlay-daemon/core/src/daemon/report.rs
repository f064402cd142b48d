//! Builds the JSON report that `overlay-daemon status` shows. Unlike the metrics, it identifies each peer and client.
//!
//! The public methods are not for the report alone: the hub reads them to update the Prometheus metrics.

use bytes::Bytes;
use overlay_protocol::config::{Peer, PeerIndex};
use overlay_protocol::control;
use overlay_protocol::grant::Principal;
use overlay_protocol::session::Role;
use overlay_protocol::time::Millis;
use overlay_protocol::transport::Transport;
use serde_json::json;

use super::Daemon;
use super::members::Overload;
use super::model::events::SessionId;
use super::state::session_state::{SessionKind, SessionState, StreamKind};
use crate::admission::shares::ApplicationStats;
use crate::admission::throttle::throttling_advice;
use crate::gossip::DaemonDoubt;
use crate::members::Trouble;

/// The version of the report. New members don't change it.
const REPORT_FORMAT: u32 = 1;

impl Daemon {
    /// The JSON object that answers the admin protocol's `sessions`.
    pub(super) fn report(&self, now: Millis) -> Bytes {
        let sessions: Vec<_> = self.cx.sessions.iter().map(|(id, state)| self.session_report(id, state, now)).collect();
        let conditions = self.observed.readiness.conditions.iter();
        let conditions: Vec<_> = conditions
            .map(|c| json!({"name": c.name, "ok": c.ok, "reason": c.reason, "since_ms": c.since_ms}))
            .collect();
        let (messages, bytes) = self.cx.gossip.logged_size();
        let doubt = self.cx.gossip.doubt();
        control::json(&json!({
            "format": REPORT_FORMAT,
            "daemon": {
                "name": self.cx.hello.name,
                "identity": self.cx.identity,
                "incarnation": self.cx.hello.incarnation,
                "version": env!("CARGO_PKG_VERSION"),
                "certificate_expires_ms": self.observed.expiry.map(|expiry| expiry.certificate),
                "token_expires_ms": self.observed.expiry.and_then(|expiry| expiry.token),
            },
            "ready": self.observed.readiness.ready,
            "conditions": conditions,
            "current": doubt.is_none(),
            "doubt": doubt.map(|DaemonDoubt { cause, since }| {
                json!({"reason": cause.label(), "detail": cause.detail(), "for_ms": now.since(since)})
            }),
            "throttling": self.members.throttling().map(|episode| {
                let detail = throttling_advice(episode.bottleneck);
                json!({"reason": episode.bottleneck.label(), "detail": detail, "for_ms": now.since(episode.since)})
            }),
            "peers": self.peer_reports(),
            "applications": self.application_reports(),
            "sessions": sessions,
            "messages": {"held": messages, "bytes": bytes, "history_ms": self.cx.gossip.history_ms(now)},
            "objects": self.streams.objects.stats,
            "values": self.value_stats(),
            "memory": {"used": self.memory_used(), "limit": self.cx.config.overlay.memory_bytes},
        }))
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

    fn application_reports(&self) -> Vec<serde_json::Value> {
        let report = |ApplicationStats { name, rps, requests, published, rejected }: &ApplicationStats| {
            // `rejected` has one counter for each reason. `rps` is the reserved rate of requests, not a measured one.
            let rejected: u64 = rejected.iter().sum();
            // The entry without a name is that of the unnamed clients. They are no application, so it is left out.
            Some(json!({
                "name": name.as_ref()?,
                "rps": rps,
                "requests": requests,
                "rejected": rejected,
                "published": published,
            }))
        };
        self.application_stats().filter_map(report).collect()
    }

    fn peer_reports(&self) -> Vec<serde_json::Value> {
        let report = |(index, peer): (PeerIndex, &Peer)| {
            json!({
                "name": peer.name,
                "address": peer.address,
                "identity": peer.identity,
                // Whether messages can be exchanged with the peer. A session alone is not enough.
                "ready": self.cx.is_peer_ready(index),
                "problem": self.peering.health.problem(index).map(ToString::to_string),
            })
        };
        self.cx.peers.iter().map(report).collect()
    }

    fn session_report(&self, id: SessionId, state: &SessionState, now: Millis) -> serde_json::Value {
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
        let age_ms = state.protocol.age_ms(now);
        let idle_ms = state.protocol.idle_ms(now);
        let (queued_frames, queued_bytes) = self.cx.sessions.queued(id);
        json!({
            "id": id.0,
            "kind": kind,
            "peer": peer,
            "daemon": state.unknown_daemon.as_ref().map(|daemon| &daemon.name),
            "application": self.cx.sessions.application(id),
            "identity": state.principal.to_string(),
            "address": state.address,
            "published": state.published.total(),
            "recently_published": state.published.recent(now),
            "state": state.protocol.state().label(),
            "direction": if state.protocol.role() == Role::Dialer { "out" } else { "in" },
            "transport": Transport::label_of(state.transport),
            "group": state.key_exchange,
            "age_ms": age_ms,
            "idle_ms": idle_ms,
            "queued_frames": queued_frames,
            "queued_bytes": queued_bytes,
            "streams": state.protocol.streams().count(),
            "lag_ms": self.lag_ms(state, now),
        })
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
