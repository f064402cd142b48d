//! Switches the rule for zones on and off.
//!
//! The rule is on for all daemons or for none. A mesh that would not survive the loss of a zone anyway would otherwise
//! pay for it with slower writes.

use std::collections::BTreeSet;

use k8s_openapi::api::apps::v1::StatefulSet;
use kube::ResourceExt;

use super::spread::{Spread, replicas};
use super::survey::{Daemon, MIN_REPLICAS, ZoneSurvey};
use crate::api::OverlayNode;
use crate::controllers::mesh::{stateful_set, template_record};

/// The annotation of a StatefulSet that holds its [`ZoneRule`].
const ANNOTATION: &str = "overlay.rustyonions.io/exclude-own-zone";

/// Whether the peers files have the rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ZoneRule<'a> {
    Off,
    /// The daemon of any other image may be an older one, which would not start with the rule.
    On {
        proven_image: &'a str,
    },
}

impl<'a> ZoneRule<'a> {
    /// The state that was last applied.
    pub(crate) fn stored(set: &'a StatefulSet) -> Self {
        set.annotations().get(ANNOTATION).map_or(Self::Off, |proven_image| Self::On { proven_image })
    }

    /// Decides the state for the `image` that is about to be applied.
    pub(crate) fn next(node: &OverlayNode, set: Option<&'a StatefulSet>, image: &'a str, survey: &ZoneSurvey) -> Self {
        let Some(set) = set else { return Self::Off };
        let stored = Self::stored(set);
        let on = Self::On { proven_image: image };

        // The rule ends at any time if it keeps daemons from starting, or from accepting writes.
        let may_prevent_start = stored != on && survey.daemons.values().any(|daemon| daemon.is_crashing);
        if may_prevent_start || survey.has_older_daemon() || is_in_one_zone(survey) {
            return Self::Off;
        }

        // Otherwise it outlasts every outage: without a zone, the others are current only because of it.
        let Some(daemons) = replicas(node, survey) else { return stored };
        if survey.is_partitioned || !survey.daemons.values().all(|daemon| daemon.is_reachable) {
            return stored;
        }

        let is_supported = stored == on || is_proven(set, image, survey);
        if is_supported && qualifies(node, &daemons) { on } else { Self::Off }
    }

    /// Stores the state in the newly built StatefulSet. Server-side apply removes an annotation that it lacks.
    pub(crate) fn annotate(self, set: &mut StatefulSet) {
        if let Self::On { proven_image } = self {
            set.annotations_mut().insert(ANNOTATION.to_owned(), proven_image.to_owned());
        }
    }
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

/// Whether all daemons support the rule, including those that a rolling restart to `image` has yet to start.
fn is_proven(set: &StatefulSet, image: &str, survey: &ZoneSurvey) -> bool {
    let Some(latest) = stateful_set::latest_revision(set) else { return false };
    let revisions: BTreeSet<&str> =
        survey.daemons.values().map(|daemon| daemon.revision.as_str()).chain([latest]).collect();
    template_record::image(set) == Some(image) && revisions.iter().all(|revision| survey.is_supported_by(revision))
}
