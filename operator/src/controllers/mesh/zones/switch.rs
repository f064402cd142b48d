//! Switches the rule for zones on and off. An annotation of the StatefulSet holds the state, which so changes together
//! with the image.
//!
//! The rule is on for all daemons or for none. A mesh that would not survive the loss of a zone anyway would otherwise
//! pay for it with slower writes.

use k8s_openapi::api::apps::v1::StatefulSet;
use kube::ResourceExt;

use super::spread::{Spread, replicas};
use super::survey::{MIN_REPLICAS, ZoneSurvey};
use crate::api::OverlayNode;
use crate::controllers::mesh::rolling::stateful_set;

const ANNOTATION: &str = "overlay.rustyonions.io/exclude-own-zone";

/// Whether the peers files get the rule. `image` is the image that is about to be applied.
pub(crate) fn is_on(node: &OverlayNode, set: Option<&StatefulSet>, image: &str, survey: &ZoneSurvey) -> bool {
    let Some(set) = set else { return false };
    // The daemon of another image may be an older one, which would not start with the rule.
    if stateful_set::image(set) != Some(image) || survey.has_older_daemon() {
        return false;
    }

    // While a zone is lost, the others are current only because of the rule.
    let was_on = set.annotations().contains_key(ANNOTATION);
    let Some(daemons) = replicas(node, survey) else { return was_on };
    if !daemons.iter().all(|daemon| daemon.is_reachable) {
        return was_on;
    }

    let qualifies = daemons.len() >= MIN_REPLICAS
        && daemons.iter().all(|daemon| daemon.knows_zone())
        && Spread::new(node, &daemons).is_some_and(|spread| spread.first_with_too_few_zones().is_none());
    qualifies && (was_on || may_begin(set, survey))
}

/// Whether all daemons hear each other, and support the rule, as will those that a rolling restart has yet to start.
fn may_begin(set: &StatefulSet, survey: &ZoneSurvey) -> bool {
    let Some(latest) = stateful_set::latest_revision(set) else { return false };
    let mut revisions = survey.daemons.values().map(|daemon| daemon.revision.as_str()).chain([latest]);
    !survey.is_partitioned && revisions.all(|revision| survey.is_supported_by(revision))
}

/// Stores the state in the newly built StatefulSet. Server-side apply removes an annotation that it lacks.
pub(crate) fn annotate(set: &mut StatefulSet, is_on: bool) {
    if is_on {
        set.annotations_mut().insert(ANNOTATION.to_owned(), "true".to_owned());
    }
}
