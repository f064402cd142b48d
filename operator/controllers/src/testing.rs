//! What healthy daemons report, for the tests of several modules.

use overlay_api::daemon_admin::values::ValueReport;

/// The series that the operator requires, as an idle daemon without peers serves them. The first series of a metric
/// counts, so a test puts its own lines before these.
pub(crate) const IDLE_DAEMON: &str = include_str!("../../api/src/daemon_admin/idle-daemon.prom");

/// A daemon that has ten values without a source, and no trouble.
pub(crate) fn healthy_values() -> ValueReport {
    ValueReport {
        values: 10,
        without_source: 10,
        bytes: 2_000,
        max_keys: 100_000,
        max_bytes: 8 << 20,
        remembers_since: 1_000,
        is_current: true,
        ..ValueReport::default()
    }
}
