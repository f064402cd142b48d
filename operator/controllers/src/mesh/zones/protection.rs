//! Writes the verdict into `status.zones`, and warns when a mesh has lost its protection.
//!
//! Nothing moves pods back to a zone that returns, so one outage can end the protection for good. The status remembers
//! that the mesh had it. The warning ends when the protection returns, below three replicas, and after a restart of all
//! daemons. That is its remedy, and if it doesn't help, the cluster has no third zone for them.

use k8s_openapi::jiff::Timestamp;
use overlay_api::resource::{Finding, FindingKind, OverlayNode, OverlayNodeStatus, ZoneProtection, ZoneStatus};

use super::spread::MIN_ZONES;
use super::survey::ZoneSurvey;
use super::verdict::{Doubt, Verdict, Weakness, judge};
use super::warning::warning;
use crate::k8s::time::whole_seconds;

/// What a reconciliation has found out about the zones of a mesh.
#[derive(Clone, Debug, Default)]
pub(crate) struct ZoneFacts {
    verdict: Verdict,
    /// When the oldest of the daemons' pods was created.
    oldest_pod: Option<Timestamp>,
    /// The finding that a mesh in three zones falls short.
    warning: Option<Finding>,
}

impl ZoneFacts {
    /// `has_rule` says whether the peers files have the rule for zones.
    pub(crate) fn new(node: &OverlayNode, survey: &ZoneSurvey, has_rule: bool) -> Self {
        let oldest_pod = survey.daemons.values().filter_map(|daemon| daemon.created).min();
        Self { verdict: judge(node, survey, has_rule), oldest_pod, warning: warning(node, survey) }
    }

    /// The facts of a mesh whose `pods` are not all ready, or don't run the spec that was judged.
    pub(crate) fn in_transition(self, pods: i32) -> Self {
        match self.verdict {
            Verdict::NoDaemons if pods == 0 => self,
            Verdict::Unprotected(Weakness::TooFewDaemons) if (pods as usize) < MIN_ZONES => self,
            _ => Self { verdict: Verdict::Unknown(Doubt::InTransition), ..self },
        }
    }
}

/// Sets `status.zones`. Returns the finding that a mesh in three zones falls short, or else that the protection has
/// ended.
pub(crate) fn update_status(
    status: &mut OverlayNodeStatus,
    previous: Option<&OverlayNodeStatus>,
    facts: &ZoneFacts,
    now: Timestamp,
) -> Option<Finding> {
    let before = previous.and_then(|previous| previous.zones.clone()).unwrap_or_default();
    status.zones = next_status(before, facts, now);

    let has_ended = status.zones.as_ref().is_some_and(|zones| zones.ended_at.is_some());
    if !has_ended || facts.warning.is_some() {
        return facts.warning.clone();
    }
    let kind = FindingKind::ZoneProtectionEnded;
    match &facts.verdict {
        Verdict::Unprotected(weakness) => {
            Some(weakness.finding(kind, "the mesh no longer survives the loss of a zone"))
        }
        _ => previous?.finding(kind).cloned(),
    }
}

fn next_status(before: ZoneStatus, facts: &ZoneFacts, now: Timestamp) -> Option<ZoneStatus> {
    Some(match &facts.verdict {
        Verdict::NoDaemons => return None,
        Verdict::Protected => {
            ZoneStatus { protection: ZoneProtection::Protected, message: None, was_protected: true, ended_at: None }
        }
        // Whatever changes the verdict makes the mesh unready first. So a missed poll need not end it.
        Verdict::Unknown(Doubt::NoAnswer) if before.protection != ZoneProtection::Unknown => before,
        Verdict::Unknown(doubt) => {
            ZoneStatus { protection: ZoneProtection::Unknown, message: Some(doubt.to_string()), ..before }
        }
        Verdict::Unprotected(weakness) => {
            let has_restarted = before.ended_at.as_ref().is_some_and(|ended| facts.oldest_pod >= Some(ended.0));
            let is_warned = before.was_protected && !has_restarted && *weakness != Weakness::TooFewDaemons;
            ZoneStatus {
                protection: ZoneProtection::Unprotected,
                message: Some(format!("{weakness}: {}", weakness.remedy())),
                was_protected: is_warned,
                ended_at: is_warned.then(|| before.ended_at.unwrap_or_else(|| whole_seconds(now))),
            }
        }
    })
}
