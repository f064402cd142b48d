//! Switches the rule for zones on and off.
//!
//! The rule is on for all daemons or for none. A mesh that would not survive the loss of a zone anyway would otherwise
//! pay for it with slower writes.

use std::collections::BTreeSet;

use k8s_openapi::api::apps::v1::StatefulSet;
use kube::ResourceExt;
use overlay_api::resource::OverlayNode;

use super::spread::{Spread, replicas};
use super::survey::{Daemon, MIN_REPLICAS, ZoneSurvey};

/// The annotation of a StatefulSet that is present while the rule is on.
const ANNOTATION: &str = "overlay.rustyonions.io/exclude-own-zone";

/// Whether the peers files that were last applied have the rule.
pub(crate) fn stored(set: &StatefulSet) -> bool {
    set.annotations().contains_key(ANNOTATION)
}

/// Whether the peers files that are about to be applied get the rule.
pub(crate) fn next(node: &OverlayNode, set: Option<&StatefulSet>, survey: &ZoneSurvey) -> bool {
    let Some(set) = set else { return false };
    // The rule ends at any time if it keeps daemons from accepting writes.
    if is_in_one_zone(survey) {
        return false;
    }

    // Otherwise it outlasts every outage: without a zone, the others are current only because of it.
    let Some(daemons) = replicas(node, survey) else { return stored(set) };
    if survey.is_partitioned || !survey.daemons.values().all(|daemon| daemon.is_reachable) {
        return stored(set);
    }
    qualifies(node, &daemons)
}

/// Records in a newly built StatefulSet that the rule is on. Server-side apply removes an annotation that it lacks.
pub(crate) fn annotate(set: &mut StatefulSet) {
    set.annotations_mut().insert(ANNOTATION.to_owned(), "true".to_owned());
}

fn is_in_one_zone(survey: &ZoneSurvey) -> bool {
    let zones: BTreeSet<_> = survey.daemons.values().map(|daemon| &daemon.zone).collect();
    zones.len() <= 1
}

fn qualifies(node: &OverlayNode, daemons: &[&Daemon]) -> bool {
    daemons.len() >= MIN_REPLICAS
        && daemons.iter().all(|daemon| daemon.knows_zone())
        && Spread::new(node, daemons).is_some_and(|spread| spread.first_with_too_few_zones().is_none())
}
