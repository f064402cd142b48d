//! The kinds of trouble between daemons, and their findings.
//!
//! A finding has no times or rates, so trouble that stays the same causes no writes.

use overlay_api::resource::{Finding, FindingKind};
use overlay_api::short_list::short_list;

use super::snapshot::Snapshot;

/// The most daemons whose links a message describes, and the most names in a list.
const MAX_LISTED: usize = 3;

/// A partition sets the condition `Degraded`. Argo CD acts on that, so the other kinds are only warnings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LinkTrouble {
    /// A daemon reports a partition, or reaches none of its peers.
    Partitioned,
    /// Messages have to go around a broken link.
    LinksMissing,
    /// A daemon doesn't keep up with the publishers.
    Lagging,
    /// Messages wait or get 429 because of full links.
    Throttled,
}

impl LinkTrouble {
    pub(super) const ALL: [Self; 4] = [Self::Partitioned, Self::LinksMissing, Self::Lagging, Self::Throttled];

    /// Whether it follows the load, so that one poll without it doesn't show that it is over.
    pub(super) fn comes_in_bursts(self) -> bool {
        matches!(self, Self::Lagging | Self::Throttled)
    }

    pub(super) fn kind(self) -> FindingKind {
        match self {
            Self::Partitioned => FindingKind::Partitioned,
            Self::LinksMissing => FindingKind::LinksMissing,
            Self::Lagging => FindingKind::DaemonsLagging,
            Self::Throttled => FindingKind::GossipThrottled,
        }
    }

    /// The first words of its message.
    pub(crate) fn headline(self) -> &'static str {
        match self {
            Self::Partitioned => "the mesh is partitioned",
            Self::LinksMissing => "links are missing",
            Self::Lagging => "daemons lag",
            Self::Throttled => "publishers are throttled",
        }
    }

    /// Describes this trouble of `daemons`.
    pub(super) fn finding(self, daemons: &[&str], snapshot: &Snapshot) -> Finding {
        let remedy = self.remedy(snapshot).map(str::to_owned);
        Finding { kind: self.kind(), problem: self.problem(daemons, snapshot), remedy }
    }

    fn problem(self, daemons: &[&str], snapshot: &Snapshot) -> String {
        let headline = self.headline();
        match self {
            // One missing daemon harms nobody yet, but it is a peer of whichever goes missing next.
            Self::LinksMissing if snapshot.may_miss_static_peer() => format!(
                "{headline} ({}). While a static peer is off, readers are not current whenever a replica restarts or another member is missing",
                describe_links(daemons, snapshot)
            ),
            Self::Partitioned | Self::LinksMissing => format!("{headline} ({})", describe_links(daemons, snapshot)),
            Self::Lagging => format!("{headline} ({}), so their subscribers are not current", list(daemons)),
            Self::Throttled => format!("{headline}, because the links between daemons are full"),
        }
    }

    fn remedy(self, snapshot: &Snapshot) -> Option<&'static str> {
        Some(match self {
            Self::Partitioned | Self::LinksMissing if snapshot.may_miss_static_peer() => {
                "start each static peer or remove it from spec.peers.static, and check DNS and network policies"
            }
            Self::Partitioned if snapshot.is_whole_with_static_peers() => {
                "check that the static peers list only daemons that run"
            }
            Self::Partitioned => return None,
            Self::LinksMissing => "check DNS, network policies and spec.peers.static",
            Self::Lagging => "check their processors and links, or publish less",
            Self::Throttled => {
                "publish less, or raise spec.gossip.burstFrames unless the network or the processor is the limit"
            }
        })
    }
}

/// Says which peers `daemons` miss.
fn describe_links(daemons: &[&str], snapshot: &Snapshot) -> String {
    let mut reports: Vec<_> = daemons.iter().filter_map(|name| snapshot.reports.get_key_value(*name)).collect();
    reports.retain(|(_, report)| snapshot.broken_links(report) > 0);
    if reports.is_empty() {
        return format!("reported by {}", list(daemons));
    }
    reports.sort_by_key(|(_, report)| report.connected);

    let common = snapshot.common_suspects();
    let mut parts = Vec::new();
    for (name, report) in reports.iter().take(MAX_LISTED) {
        let broken = snapshot.broken_links(report);
        let suspects = snapshot.suspects(report);
        let peers = match &common {
            Some(common) if suspects.len() > common.len() => {
                format!("{broken} of its peers, probably {}", some_of(broken, common))
            }
            _ => some_of(broken, &suspects),
        };
        let effect = if report.connected == 0 { ", and so refuses every message" } else { "" };
        parts.push(format!("{name} cannot reach {peers}{effect}"));
    }
    if reports.len() > MAX_LISTED {
        parts.push(format!("and {} more", reports.len() - MAX_LISTED));
    }
    parts.join("; ")
}

fn some_of(count: usize, names: &[&str]) -> String {
    if count < names.len() { format!("{count} of {}", list(names)) } else { list(names) }
}

fn list(names: &[&str]) -> String {
    short_list(names, MAX_LISTED)
}
