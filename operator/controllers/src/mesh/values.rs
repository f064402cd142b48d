//! Derives `status.values`, which stores enough to notice that the mesh has lost values. Performs no I/O.
//!
//! If all daemons restart at once, none of them knows that there were values before. So the status records since when
//! the mesh has its data, and whether it has keys without a source. If that time moves forward while there were such
//! keys, values are lost.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use overlay_api::daemon_admin::values::{Trouble, ValueReport, troubles};
use overlay_api::resource::{OverlayNode, ValuesStatus};

use crate::k8s::time::whole_seconds;

/// What the status says about values.
#[derive(Clone, Debug)]
pub(crate) struct ValueState {
    /// The new `status.values`, which the next reconciliation gets as `previous`.
    pub status: ValuesStatus,
    /// What is wrong now, such as a full store or a wrong clock. A loss stays in this list for a day.
    pub troubles: Vec<Trouble>,
}

/// Derives the new state from the `previous` status and the `reports` of the daemons that have answered. None if the
/// status stays as it is, because none of these daemons knows yet which values the mesh has.
pub(crate) fn state(
    node: &OverlayNode,
    previous: Option<&ValuesStatus>,
    reports: &[ValueReport],
    now: Timestamp,
) -> Option<ValueState> {
    // A new daemon knows the mesh's values only after it has loaded them from its peers. A mesh that was scaled to 0
    // has no daemon to ask, but is known to be empty. Without a `previous` status, it has nothing on record to lose.
    let is_scaled_to_zero = node.spec.replicas == 0 && reports.is_empty() && previous.is_some();
    if !is_scaled_to_zero && !reports.iter().any(ValueReport::has_loaded) {
        return None;
    }
    let mut status = next_status(previous.cloned().unwrap_or_default(), reports, now);
    // Without reports, `next_status` has changed nothing. The values have ended with the last daemon, so record the
    // loss here. Clearing the flag keeps later reconciliations from recording the same loss again.
    if is_scaled_to_zero && status.has_keys_without_source {
        status.has_keys_without_source = false;
        status.lost_at = Some(whole_seconds(now));
    }
    let troubles = troubles(node, reports, status.lost_at.as_ref().map(|time| time.0), now);
    Some(ValueState { status, troubles })
}

/// Updates the status from the reports, and sets `lost_at` if they show a loss since `previous`.
fn next_status(previous: ValuesStatus, reports: &[ValueReport], now: Timestamp) -> ValuesStatus {
    let has_keys_without_source = reports.iter().any(ValueReport::has_values_without_source);
    // Daemons that are cut off or have just started may disagree with the mesh for a while. So only complete daemons
    // count.
    let complete: Vec<_> = reports.iter().filter(|report| report.is_complete()).collect();
    if complete.is_empty() {
        // An incomplete daemon can show that keys without a source exist, but not that they are gone. So the flag may
        // only be set here, and both times stay.
        let has_keys_without_source = has_keys_without_source || previous.has_keys_without_source;
        return ValuesStatus { has_keys_without_source, ..previous };
    }

    // The earliest time counts: while one complete daemon still has the old data, that data is not lost.
    let remembers_since = complete.iter().filter_map(|report| from_unix_time(report.remembers_since)).min();
    // When the mesh lost its data, if that has happened since `previous`.
    let emptied_at = match (&previous.remembers_since, &remembers_since) {
        (Some(before), Some(since)) => (since > before).then(|| since.clone()),
        // No complete daemon has answered before, so there is no time to compare with. A key that is deleted or
        // expires leaves a tombstone, so a mesh with neither has started empty.
        _ if reports.iter().all(|report| report.entries() == 0) => Some(whole_seconds(now)),
        _ => None,
    };
    // The previous flag decides, because it describes the data that was lost. If all of that data had a source, it is
    // written again, and no loss is recorded.
    let lost_at = if previous.has_keys_without_source { emptied_at.or(previous.lost_at) } else { previous.lost_at };
    ValuesStatus { has_keys_without_source, remembers_since, lost_at }
}

fn from_unix_time(seconds: u64) -> Option<Time> {
    Timestamp::from_second(seconds.try_into().ok()?).ok().map(Time)
}

#[cfg(test)]
mod tests {
    use super::*;

    type Polls<'a> = &'a [&'a [ValueReport]];

    /// The troubles after several polls, which are all at the time `now`.
    fn after(polls: Polls<'_>, now: i64) -> Vec<Trouble> {
        let node = OverlayNode::new("mesh", Default::default());
        let now = Timestamp::from_second(now).unwrap();
        let mut last: Option<ValueState> = None;
        for reports in polls {
            last = state(&node, last.as_ref().map(|last| &last.status), reports, now).or(last);
        }
        last.unwrap().troubles
    }

    #[test]
    fn a_mesh_that_is_scaled_to_zero_has_lost_its_values() {
        let mut node = OverlayNode::new("mesh", Default::default());
        let now = Timestamp::from_second(2_000).unwrap();
        let running = state(&node, None, &[crate::testing::healthy_values()], now).unwrap();
        node.spec.replicas = 0;
        let stopped = state(&node, Some(&running.status), &[], now).unwrap();
        assert_eq!(stopped.status.lost_at, Some(Time(now)));
    }

    #[test]
    fn a_loss_is_reported_only_if_values_without_a_source_are_forgotten() {
        let full = crate::testing::healthy_values();
        let sourced = ValueReport { without_source: 0, ..full };
        let deleted = ValueReport { values: 0, tombstones: 10, ..sourced };
        let restarted = ValueReport { values: 0, remembers_since: 2_000, ..sourced };
        let loading = ValueReport { remembers_since: 0, is_current: false, ..restarted };
        let rewritten = ValueReport { remembers_since: 2_000, ..full };
        let behind = ValueReport { is_current: false, ..full };
        let cases: [(Polls<'_>, Option<i64>, &str); 9] = [
            (&[&[full], &[], &[loading], &[restarted], &[rewritten]], Some(2_000), "all daemons have restarted"),
            (&[&[full], &[rewritten]], Some(2_000), "some writes ended with their daemons"),
            (&[&[full], &[full, loading], &[full, full]], None, "a rolling restart"),
            (&[&[full], &[full, restarted], &[full, full]], None, "a new daemon has not met the others yet"),
            (&[&[full], &[deleted]], None, "the keys were deleted"),
            (&[&[full], &[deleted], &[restarted]], None, "they were deleted before the restart"),
            (&[&[sourced], &[restarted]], None, "their source brings them back"),
            (&[&[behind], &[restarted]], Some(3_000), "they restarted before any was complete"),
            (&[&[behind], &[deleted]], None, "their keys were deleted before any was complete"),
        ];
        for (polls, lost_at, case) in cases {
            let expected = lost_at.map(|at| Trouble::Lost(Timestamp::from_second(at).unwrap()));
            assert_eq!(after(polls, 3_000), expected.as_slice(), "{case}");
        }
        assert_eq!(after(&[&[full], &[restarted]], 2_000 + 86_400), [], "a day later");
    }
}
