//! Whoever runs daemons in three zones expects them to survive the loss of one. The status warns if they would not.

use super::spread::{Spread, replicas};
use super::survey::{MIN_REPLICAS, ZoneSurvey};
use super::verdict::find_weakness;
use crate::api::OverlayNode;
use crate::build::names;
use crate::controllers::mesh::headline::Headline;

/// The warning for `status.warnings`. While the zone of a daemon is not known, as in a restart, the previous one stays.
pub(super) fn warning(node: &OverlayNode, survey: &ZoneSurvey) -> Option<String> {
    if (names::replicas(node) as usize) < MIN_REPLICAS {
        return None;
    }
    match replicas(node, survey) {
        Some(daemons) if !survey.lacks_node_zones => {
            let weakness = find_weakness(node, &Spread::new(node, &daemons)?)?;
            Some(format!("{}, because {weakness}", Headline::ZoneWeakness))
        }
        _ => Headline::ZoneWeakness.find(node.status.as_ref()).map(str::to_owned),
    }
}
