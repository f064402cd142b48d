//! Whoever runs daemons in three zones expects them to survive the loss of one. The status warns if they would not.

use overlay_api::build::names;
use overlay_api::resource::{Finding, FindingKind, OverlayNode};

use super::spread::{Spread, replicas};
use super::survey::{MIN_REPLICAS, ZoneSurvey};
use super::verdict::find_weakness;

/// The finding that the mesh falls short. While the zone of a daemon is not known, as in a restart, the previous one stays.
pub(super) fn warning(node: &OverlayNode, survey: &ZoneSurvey) -> Option<Finding> {
    if (names::replicas(node) as usize) < MIN_REPLICAS {
        return None;
    }
    match replicas(node, survey) {
        Some(daemons) if !survey.lacks_node_zones => {
            let weakness = find_weakness(node, &Spread::new(node, &daemons)?)?;
            Some(weakness.finding(FindingKind::ZoneWeakness, "the mesh would not survive the loss of a zone"))
        }
        _ => node.status.as_ref()?.finding(FindingKind::ZoneWeakness).cloned(),
    }
}
