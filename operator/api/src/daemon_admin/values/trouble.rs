//! What can be wrong with a mesh's key-value store, and what to do about it.

use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::report::ValueReport;
use crate::resource::{Finding, FindingKind, OverlayNode, OverlayNodeStatus};

/// The type of the condition that reports troubles.
pub const CONDITION: &str = "ValuesReady";
/// How long a loss is reported. Nothing shows whether the values were set again.
const LOSS_REPORTED_FOR: SignedDuration = SignedDuration::from_hours(24);

/// One thing that is wrong. Its text has no counts, so it stays the same while the trouble lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// Writes are refused for lack of capacity.
    Full,
    /// A daemon refuses writes because of its clock.
    WrongClock,
    /// A prefix of keys waits for its source: the program that writes those keys again after a loss.
    SourceUnknown,
    /// A key is unknown: amnesia has ended its value, or no daemon has its large content.
    ContentLost,
    /// The mesh has lost values at this time.
    Lost(Timestamp),
    /// From this time on, values without a source end by a lifetime that nobody has chosen.
    Expiring(Timestamp),
}

/// The troubles that the `reports` of the daemons of `node` show, and the loss at `lost_at` if that is recent.
pub fn troubles(
    node: &OverlayNode,
    reports: &[ValueReport],
    lost_at: Option<Timestamp>,
    now: Timestamp,
) -> Vec<Trouble> {
    let sources = node.spec.values.as_ref().map_or(0, |values| values.source_prefixes().len()) as u64;
    let loaded = || reports.iter().filter(|report| report.has_loaded());
    let recent_loss = lost_at.filter(|at| now.duration_since(*at) < LOSS_REPORTED_FOR);
    let found = [
        loaded().any(|report| report.is_full(sources)).then_some(Trouble::Full),
        loaded().any(|report| report.has_wrong_clock).then_some(Trouble::WrongClock),
        loaded().any(|report| report.unknown_sources > 0).then_some(Trouble::SourceUnknown),
        loaded().any(|report| report.lost_contents > 0).then_some(Trouble::ContentLost),
        recent_loss.map(Trouble::Lost),
        loaded().filter_map(|report| report.expires_soon(now)).min().map(Trouble::Expiring),
    ];
    found.into_iter().flatten().collect()
}

impl Trouble {
    /// The item of `status.findings`.
    pub fn finding(self) -> Finding {
        Finding { kind: self.kind(), problem: self.effect(), remedy: Some(self.remedy().to_owned()) }
    }

    /// Whether `status` has this trouble among its findings. A loss at another time is another trouble.
    pub fn is_in(self, status: &OverlayNodeStatus) -> bool {
        let lost_at = status.values.as_ref().and_then(|values| values.lost_at.as_ref());
        let is_other_loss = matches!(self, Self::Lost(at) if lost_at.is_none_or(|stored| stored.0 != at));
        status.finding(self.kind()).is_some() && !is_other_loss
    }

    /// The kind of its finding.
    pub fn kind(self) -> FindingKind {
        match self {
            Self::Full => FindingKind::ValuesFull,
            Self::WrongClock => FindingKind::WrongClock,
            Self::SourceUnknown => FindingKind::SourceUnknown,
            Self::ContentLost => FindingKind::ContentLost,
            Self::Lost(_) => FindingKind::ValuesLost,
            Self::Expiring(_) => FindingKind::ValuesExpiring,
        }
    }

    /// What applications notice.
    fn effect(self) -> String {
        match self {
            Self::Full => "the room for values is full, so writes are refused".to_owned(),
            Self::WrongClock => "a daemon refuses values, because its clock is far from its peers' clocks".to_owned(),
            Self::SourceUnknown => {
                "a prefix or key of spec.values.sources or configMaps is unknown, so its readers get 503".to_owned()
            }
            Self::ContentLost => {
                "a value without a ttl was 30 days old, or a large value is lost, so its readers get 503".to_owned()
            }
            Self::Lost(at) => format!("values that were written before {at} may be lost"),
            Self::Expiring(at) => format!("values without a ttl or a source begin to expire at {at}"),
        }
    }

    /// What an administrator can do.
    fn remedy(self) -> &'static str {
        match self {
            Self::Full => "raise spec.values.memory or spec.values.maxKeys, or delete values",
            Self::WrongClock => "set the clocks of the nodes",
            Self::SourceUnknown => {
                "let its source fill it (`overlay-daemon value list '*'` in a daemon's pod names it)"
            }
            Self::ContentLost => {
                "set that key again, or delete it (`overlay-daemon value delete-lost --dry-run '*'` names it)"
            }
            Self::Lost(_) => "set those again that have no source",
            Self::Expiring(_) => {
                "set them again, give them a source, or set spec.values.maxLifetime to accept their end \
                 (`overlay-daemon value list` shows each end)"
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_end_by_default_is_reported_for_seven_days() {
        const DAY: u64 = 86_400;
        let node = OverlayNode::new("mesh", Default::default());
        let day = |number: u64| Timestamp::from_second((number * DAY).try_into().unwrap()).unwrap();
        let reports = [0, 31, 30].map(|end| ValueReport { default_expiry: end * DAY, ..ValueReport::healthy() });
        assert_eq!(troubles(&node, &reports, None, day(22)), []);
        for today in [23, 29, 30] {
            assert_eq!(troubles(&node, &reports, None, day(today)), [Trouble::Expiring(day(30))], "day {today}");
        }
    }

    #[test]
    fn lost_keys_can_fill_the_mesh() {
        let node = OverlayNode::new("mesh", Default::default());
        let report = ValueReport { tombstones: 99_990, lost_contents: 99_990, ..ValueReport::healthy() };
        assert_eq!(troubles(&node, &[report], None, Timestamp::UNIX_EPOCH), [Trouble::Full, Trouble::ContentLost]);
    }

    #[test]
    fn each_trouble_is_found_and_nothing_else() {
        let node = OverlayNode::new("mesh", serde_json::from_str(r#"{"values": {"sources": ["a/*"]}}"#).unwrap());
        let healthy = ValueReport::healthy();
        let of_tombstones =
            ValueReport { tombstones: 100_000, bytes: 8 << 20, tombstone_bytes: (8 << 20) - 2_000, ..healthy };
        let loading = ValueReport { unknown_sources: 1, remembers_since: 0, is_current: false, ..healthy };
        for (report, expected, case) in [
            (healthy, None, "all is well"),
            (ValueReport { bytes: (8 << 20) - 50_000, ..healthy }, Some(Trouble::Full), "only small values fit"),
            (ValueReport { values: 99_999, ..healthy }, Some(Trouble::Full), "the source takes the last key"),
            (ValueReport { values: 99_998, ..healthy }, None, "one key is left"),
            (ValueReport { has_dropped: true, ..healthy }, Some(Trouble::Full), "it has dropped values"),
            (of_tombstones, None, "tombstones can be evicted"),
            (ValueReport { has_wrong_clock: true, ..healthy }, Some(Trouble::WrongClock), "its clock is wrong"),
            (ValueReport { unknown_sources: 1, ..healthy }, Some(Trouble::SourceUnknown), "no fill yet"),
            (loading, None, "it has not got the fill from its peers yet"),
            (ValueReport { lost_contents: 1, ..healthy }, Some(Trouble::ContentLost), "an object is gone"),
        ] {
            assert_eq!(troubles(&node, &[healthy, report], None, Timestamp::UNIX_EPOCH), expected.as_slice(), "{case}");
        }
    }
}
