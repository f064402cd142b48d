//! Whoever runs daemons in three zones expects them to survive the loss of one. The status warns if they would not.

use super::spread::{Spread, replicas};
use super::survey::{Daemon, MIN_REPLICAS, ZoneSurvey};
use crate::api::OverlayNode;
use crate::build::{self, names};

const HEADLINE: &str = "the mesh would not survive the loss of a zone";

/// Why it would not, and the remedy.
#[derive(Debug, thiserror::Error)]
enum Weakness {
    #[error("daemons before version 0.8 ignore zones: upgrade them, or run one daemon in each zone")]
    OlderDaemon,
    #[error("the node of {0} has no zone: label it with topology.kubernetes.io/zone, and then delete that pod")]
    NodeWithoutZone(String),
    #[error(
        "{0} was not told its zone: restart the daemons on Kubernetes 1.35 or newer, or run one daemon in each zone"
    )]
    PodWithoutZone(String),
    #[error("{0} lacks peers in two other zones: raise spec.gossip.fanout, or spread the daemons more evenly")]
    TooFewZones(String),
    #[error("some daemons reach each other only through {0}: raise spec.gossip.fanout")]
    Disconnected(String),
    #[error("daemons would be unready without {zone}: lower spec.readiness.minPeers to {peers}")]
    TooFewPeers { zone: String, peers: usize },
}

/// The warning for `status.warnings`. While the zone of a daemon is not known, as in a restart, the previous one stays.
pub(crate) fn warning(node: &OverlayNode, survey: &ZoneSurvey) -> Option<String> {
    if (names::replicas(node) as usize) < MIN_REPLICAS {
        return None;
    }
    match replicas(node, survey) {
        Some(daemons) if !survey.lacks_node_zones => {
            find_weakness(node, survey, &daemons).map(|weakness| format!("{HEADLINE}, because {weakness}"))
        }
        _ => node.status.as_ref()?.warnings.iter().find(|warning| warning.starts_with(HEADLINE)).cloned(),
    }
}

fn find_weakness(node: &OverlayNode, survey: &ZoneSurvey, daemons: &[&Daemon]) -> Option<Weakness> {
    let spread = Spread::new(node, daemons)?;

    // What keeps the rule off?
    if spread.needs_rule() {
        if survey.has_older_daemon() {
            return Some(Weakness::OlderDaemon);
        }
        if let Some((ordinal, daemon)) = (0..).zip(daemons).find(|(_, daemon)| !daemon.knows_zone()) {
            let name = names::daemon(node, ordinal);
            return Some(if daemon.zone.is_some() {
                Weakness::PodWithoutZone(name)
            } else {
                Weakness::NodeWithoutZone(name)
            });
        }
        if let Some(ordinal) = spread.first_with_too_few_zones() {
            return Some(Weakness::TooFewZones(names::daemon(node, ordinal)));
        }
    }

    // Could the other zones go on?
    if let Some(zone) = spread.zones.iter().find(|zone| !spread.is_connected_without(zone)) {
        return Some(Weakness::Disconnected((*zone).to_owned()));
    }
    let (replicas, zone) = spread.zones.iter().map(|zone| (spread.fewest_peers_without(zone), *zone)).min()?;
    let peers = replicas + node.spec.peers.static_peers.len();
    (peers < build::min_peers(node) as usize).then(|| Weakness::TooFewPeers { zone: zone.to_owned(), peers })
}
