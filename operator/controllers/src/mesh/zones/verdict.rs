//! Judges whether a mesh would survive the loss of a zone.

use overlay_api::build::{self, names};
use overlay_api::resource::{Finding, FindingKind, OverlayNode};

use super::spread::{MIN_ZONES, Spread, replicas};
use super::survey::ZoneSurvey;

/// Whether a mesh would survive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The mesh is scaled to zero.
    #[default]
    NoDaemons,
    Protected,
    Unprotected(Weakness),
    Unknown(Doubt),
}

/// Why a mesh would not survive the loss of a zone.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Weakness {
    #[error("it has fewer than three daemons")]
    TooFewDaemons,
    #[error("its daemons run in fewer than three zones")]
    NotSpread,
    #[error("the node of {0} has no zone")]
    NodeWithoutZone(String),
    #[error("{0} was not told its zone")]
    PodWithoutZone(String),
    #[error("{0} lacks peers in two other zones")]
    TooFewZones(String),
    #[error("some daemons reach each other only through {0}")]
    Disconnected(String),
    #[error("daemons would be unready without {zone}")]
    TooFewPeers { zone: String, peers: usize },
}

impl Weakness {
    pub(super) fn remedy(&self) -> String {
        let remedy = match self {
            Self::TooFewDaemons => "raise spec.replicas",
            Self::NotSpread => {
                "restart them while three zones have nodes, by a new value in spec.podMetadata.annotations"
            }
            Self::NodeWithoutZone(_) => "label it with topology.kubernetes.io/zone, and then delete that pod",
            Self::PodWithoutZone(_) => {
                "restart the daemons on Kubernetes 1.35 or newer, or run one daemon in each zone"
            }
            Self::TooFewZones(_) => "raise spec.gossip.fanout, or spread the daemons more evenly",
            Self::Disconnected(_) => "raise spec.gossip.fanout",
            Self::TooFewPeers { peers, .. } => return format!("lower spec.readiness.minPeers to {peers}"),
        };
        remedy.to_owned()
    }

    pub(super) fn finding(&self, kind: FindingKind, headline: &str) -> Finding {
        Finding { kind, problem: format!("{headline}, because {self}"), remedy: Some(self.remedy()) }
    }
}

/// Why there is no verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Doubt {
    #[error("the mesh is judged only while it is ready and not paused, and all its pods run on nodes")]
    InTransition,
    #[error(
        "a pod lacks the label topology.kubernetes.io/zone, which it gets from its node on Kubernetes 1.35 or newer"
    )]
    NoZone,
    #[error("a daemon does not answer the operator")]
    NoAnswer,
    #[error("the daemons are partitioned")]
    Partitioned,
    #[error("cross-zone copies are not on yet")]
    AwaitsRule,
}

/// Judges the daemons of `survey`. `has_rule` says whether their peers files have the rule for zones.
pub(super) fn judge(node: &OverlayNode, survey: &ZoneSurvey, has_rule: bool) -> Verdict {
    match names::replicas(node) as usize {
        0 => return Verdict::NoDaemons,
        1..MIN_ZONES => return Verdict::Unprotected(Weakness::TooFewDaemons),
        _ => {}
    }
    let Some(daemons) = replicas(node, survey) else { return Verdict::Unknown(Doubt::InTransition) };
    let lacks_zone = daemons.iter().any(|daemon| daemon.zone.is_none());
    let spread = Spread::new(node, &daemons);
    if lacks_zone && (spread.is_none() || survey.lacks_node_zones) {
        return Verdict::Unknown(Doubt::NoZone);
    }
    if survey.is_partitioned {
        return Verdict::Unknown(Doubt::Partitioned);
    }
    if !daemons.iter().all(|daemon| daemon.is_reachable) {
        return Verdict::Unknown(Doubt::NoAnswer);
    }
    let Some(spread) = spread else { return Verdict::Unprotected(Weakness::NotSpread) };
    match find_weakness(node, &spread) {
        Some(weakness) => Verdict::Unprotected(weakness),
        None if lacks_zone => Verdict::Unknown(Doubt::NoZone),
        None if spread.needs_rule() && !has_rule => Verdict::Unknown(Doubt::AwaitsRule),
        None => Verdict::Protected,
    }
}

/// The weakness of a mesh that spans three zones.
pub(super) fn find_weakness(node: &OverlayNode, spread: &Spread<'_>) -> Option<Weakness> {
    // What keeps the rule off?
    if spread.needs_rule() {
        if let Some((ordinal, daemon)) = (0..).zip(spread.daemons).find(|(_, daemon)| !daemon.knows_zone()) {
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
