//! Observes the mesh for `overlay-daemon members`, `status`, the metrics and the log. Nothing here affects messages.
//!
//! Gossip has a row for each daemon, with its sessions, and knows which daemons lag. The rest is in each daemon's
//! [`MemberInfo`], which changes only when a problem begins or ends. So a healthy mesh sends each name once in a session.
//!
//! | Module | Question |
//! | --- | --- |
//! | `link_monitor` | How well does a link of this daemon work? |
//! | `throttling` | Since when does this daemon throttle its publishers? |
//! | `overload` | For how much of the time are clients slowed down? |
//! | `duplicates` | Do two running daemons have the same name? |
//! | `directory` | What do all daemons say about themselves, and which peer has yet to hear it? |
//! | `view` | What does the mesh look like from here? |

mod link_monitor;
mod throttling;
mod overload;
mod duplicates;
mod directory;
mod view;

use std::collections::BTreeMap;

use overlay_protocol::config::PeerIndex;
use overlay_protocol::identity::Incarnation;
use overlay_protocol::record::{MemberInfo, PeerInfo};
use overlay_protocol::status::Reason;
use overlay_protocol::time::Millis;

use self::directory::Directory;
use self::duplicates::Duplicates;
use self::link_monitor::{AT_CAP_PERCENT, LinkMonitor, Sample};
use self::overload::BusyTime;
pub use self::overload::Overload;
use self::throttling::{Episode, Throttling};
use super::model::events::{Output, SessionId};
use super::peers::peering::Peering;
use super::state::context::Context;
use super::state::session_state::{PeerSession, SessionState};
use crate::gossip::Bottleneck;

/// Lag and a full cap come and go within a second. They count as present until they have paused this long.
const HOLD_MS: u64 = 10_000;
/// The time between two reviews. A review looks at every daemon, and every link carries its result. So a large mesh
/// waits longer, and the cost for each daemon stays the same.
const MIN_REVIEW_MS: u64 = 2_000;
const REVIEW_MS_PER_DAEMON: u64 = 40;

#[derive(Debug, Default)]
pub(super) struct Members {
    /// At most one for each configured peer. It outlasts the sessions with one process.
    monitors: BTreeMap<PeerIndex, LinkMonitor>,
    /// When each daemon last lagged, within [`HOLD_MS`].
    lagged_at: BTreeMap<Incarnation, Millis>,
    /// How much of the cap the busiest link uses.
    cap_percent: u8,
    ticks_at_cap: u64,
    throttling: Throttling,
    gossip_time: BusyTime,
    requests_time: BusyTime,
    duplicates: Duplicates,
    pub(super) directory: Directory,
    next_review: Millis,
}

impl Members {
    pub(super) fn handle_tick(&mut self, cx: &mut Context, peering: &Peering, now: Millis) {
        self.sample_links(cx, now);

        let stats = cx.gossip.stats();
        if stats.lagging > 0 {
            self.lagged_at.extend(cx.gossip.overview().lagging().into_iter().map(|daemon| (daemon, now)));
        }
        self.lagged_at.retain(|_, at| now.since(*at) < HOLD_MS);
        self.measure_throttling(cx, stats.throttled, now);

        if now >= self.next_review {
            self.next_review = now.after(MIN_REVIEW_MS.max(REVIEW_MS_PER_DAEMON * self.directory.len() as u64));
            self.directory.purge(cx, now);
            self.directory.set_own(self.own_info(cx, peering, now), now);
            self.report_duplicates(cx, now);
        }
        self.directory.flush(cx);
    }

    /// Call this before gossip gets the pong, which ends the silence of its link.
    pub(super) fn handle_pong(&mut self, cx: &Context, id: SessionId, asked_at: Millis, now: Millis) {
        let Some(peer) = cx.sessions.get(id).and_then(SessionState::peer) else { return };
        let Some(monitor) = peer.index.and_then(|index| self.monitors.get_mut(&index)) else { return };
        if monitor.session() == id {
            monitor.set_silent(cx.gossip.overview().is_silent(peer.link), now);
            monitor.handle_pong(now.since(asked_at), now);
        }
    }

    /// Since when, and why, this daemon throttles its publishers.
    pub(super) fn throttling(&self) -> Option<Episode> {
        self.throttling.episode()
    }

    pub(super) fn overload(&self) -> Overload {
        Overload {
            cap_utilization: f64::from(self.cap_percent) / 100.0,
            gossip_time: self.gossip_time.ratio(),
            requests_time: self.requests_time.ratio(),
        }
    }

    /// A link at the cap makes publishers wait, so each such tick counts like a throttled message.
    fn measure_throttling(&mut self, cx: &mut Context, mut throttled: [u64; Bottleneck::ALL.len()], now: Millis) {
        self.ticks_at_cap += u64::from(self.cap_percent >= AT_CAP_PERCENT);
        throttled[Bottleneck::Links as usize] += self.ticks_at_cap;
        if let Some(output) = self.throttling.update(throttled, now) {
            cx.sessions.output(output);
        }
        self.gossip_time.update(throttled.iter().sum(), now);
        let rejected = cx.sessions.application_stats().map(|stats| stats.rejected[Reason::Quota as usize]);
        self.requests_time.update(rejected.sum(), now);
    }

    fn sample_links(&mut self, cx: &Context, now: Millis) {
        self.cap_percent = 0;
        self.monitors.retain(|index, _| cx.peers.get(*index).is_some());
        for (index, _) in cx.peers.iter() {
            let Some((id, _, peer)) = newest_session(cx, index) else { continue };
            let monitor = self.monitors.entry(index).or_default();
            monitor.set_session(id, peer.incarnation);
            monitor.set_silent(cx.gossip.overview().is_silent(peer.link), now);
            let sample = Sample {
                at: now,
                sent_bytes: peer.sent_bytes,
                received_bytes: peer.received_bytes,
                capped_frames: cx.sessions.capped_frames(id),
            };
            monitor.add_sample(sample, cx.config.gossip.burst_frames);
            self.cap_percent = self.cap_percent.max(monitor.traffic().map_or(0, |traffic| traffic.cap_percent));
        }
    }

    /// Whether the peer `name` has a record of its own. Before the first review, none has had the time to send one.
    fn expects_record_of(&self, name: &str) -> bool {
        self.directory.len() == 0 || self.directory.infos().any(|info| info.name == name)
    }

    /// What this daemon has to say about itself now. The directory sets the version.
    fn own_info(&self, cx: &Context, peering: &Peering, now: Millis) -> MemberInfo {
        let mut peers = Vec::new();
        for (index, peer) in cx.peers.iter() {
            let name = peering.names.of(index, peer);
            let problems = self.monitors.get(&index).map_or(0, |monitor| monitor.problems(now));
            let is_named_by_itself = newest_session(cx, index).is_some() || self.expects_record_of(name);
            if problems != 0 || !is_named_by_itself {
                peers.push(PeerInfo { name: name.to_owned(), problems });
            }
        }
        let is_throttling = self.throttling().is_some();
        MemberInfo {
            author: cx.hello.incarnation,
            version: 0,
            name: cx.hello.name.clone(),
            zone: cx.hello.zone.clone(),
            is_throttling,
            peers,
        }
    }

    fn report_duplicates(&mut self, cx: &mut Context, now: Millis) {
        let found = self.duplicates.review(cx.gossip.overview().reachable_rows(), now);
        if found.is_empty() {
            return;
        }
        let names = self.directory.names();
        for pair in found {
            let name = names.get(&pair.name).map(|name| (*name).to_owned());
            cx.sessions.output(Output::DuplicateName { name, incarnations: pair.incarnations });
        }
    }
}

/// A peer that has crashed and returned has two sessions for a while.
fn newest_session(cx: &Context, index: PeerIndex) -> Option<(SessionId, &SessionState, &PeerSession)> {
    cx.sessions.peers().filter(|(.., peer)| peer.index == Some(index)).max_by_key(|(id, ..)| *id)
}
