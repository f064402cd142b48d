//! What an administrator would notice: lines of the log, and the metrics on which the chart's alerts fire.

use anyhow::{Context, Result, ensure};
use overlay_protocol::counts::Cause;
use overlay_tests::http;
use overlay_tests::local_mesh::Daemon;
use serde_json::Value;

/// These warnings are true of some machines, whatever the mesh does: one that allows no locked memory or lacks Landlock,
/// and one so busy that a thread waits for a second.
const ABOUT_THE_MACHINE: [&str; 2] = ["amnesia: ", "bus: the hub has not answered"];

/// A client whose daemon stops has 1.5 s to catch up at another, and then reports one of these. A handshake alone can
/// take longer on a busy machine. The simulator checks in virtual time that a restart needs no more than that.
const SLOW_MOVE: [Cause; 4] = [Cause::Disconnected, Cause::Starting, Cause::Behind, Cause::UnknownPosition];

/// `local` starts the followers once all daemons are ready. On a busy machine, a ready daemon may still lack some peers or
/// their values, and then reports one of these.
const SLOW_START: [Cause; 4] = [Cause::Starting, Cause::Isolated, Cause::Partition, Cause::Behind];

/// Which doubts are accepted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Tolerance {
    None,
    /// Those of a mesh that is slow to become whole.
    SlowStart,
    /// Those of a client that is slow to move to another daemon.
    SlowMove,
}

impl Tolerance {
    /// Whether a line or an event tells of such a doubt.
    pub(super) fn excuses(self, text: &str) -> bool {
        let names_any = |causes: &[Cause]| causes.iter().any(|cause| text.contains(cause.detail()));
        match self {
            Self::None => false,
            Self::SlowStart => names_any(&SLOW_START),
            Self::SlowMove => names_any(&SLOW_MOVE) || text.ends_with("all subscriptions are current again"),
        }
    }
}

/// Counters that stay 0, each with a label or with none.
const COUNTERS: [(&str, &str); 10] = [
    ("overlay_rejected_total", r#"reason="degraded""#),
    ("overlay_rejected_total", r#"reason="timeout""#),
    ("overlay_rejected_total", r#"reason="overflow""#),
    ("overlay_config_reloads_total", r#"result="failed""#),
    ("overlay_key_reloads_total", r#"result="failed""#),
    ("overlay_gossip_lost_total", ""),
    ("overlay_gossip_throttled_total", ""),
    ("overlay_values_returned_total", ""),
    ("overlay_value_capacity_refusals_total", ""),
    ("overlay_objects_abandoned_total", ""),
];
/// Gauges whose alerts fire only after they have been above 0 for minutes.
const GAUGES: [&str; 7] = [
    "overlay_not_current",
    "overlay_value_differing_peers",
    "overlay_values_full",
    "overlay_value_unknown_sources",
    "overlay_values_lost_contents",
    "overlay_values_wrong_clock",
    "overlay_objects_unpaired",
];

/// Checks what `local` has written to standard error.
pub(super) fn check_log(log: &str, tolerance: Tolerance) -> Result<()> {
    let complete = log.rsplit_once('\n').map_or("", |(complete, _)| complete);
    let alarming: Vec<&str> = complete.lines().filter(|line| !is_harmless(line) && !tolerance.excuses(line)).collect();
    ensure!(alarming.is_empty(), "the log has:\n{}", alarming.join("\n"));
    Ok(())
}

/// The lines of programs follow their names. Any other line is from `local` itself.
fn is_harmless(line: &str) -> bool {
    let Some((_program, text)) = line.split_once(" | ") else {
        return !["warning", "error", "cannot", "not applied"].iter().any(|word| line.contains(word));
    };
    let Ok(entry) = serde_json::from_str::<Value>(text) else {
        return text.starts_with("listening on ") || text.starts_with("metrics on ");
    };
    entry["level"] == "INFO" || ABOUT_THE_MACHINE.iter().any(|warning| text.contains(warning))
}

/// Checks that none of these daemons has reported a doubt, whether or not an application was connected to it.
pub(super) fn check_current(log: &str, daemons: &[Daemon]) -> Result<()> {
    for line in log.lines().filter(|line| line.contains("the daemon is not current")) {
        ensure!(daemons.iter().all(|daemon| !line.starts_with(&daemon.name)), "the log has:\n{line}");
    }
    Ok(())
}

pub(super) fn check_counters(metrics: &str) -> Result<()> {
    for (name, label) in COUNTERS {
        let count = http::sample(metrics, name, label)?;
        ensure!(count == 0.0, "{name}{{{label}}} is {count}");
    }
    Ok(())
}

/// Checks a sidecar of a mesh that has come to rest.
pub(super) fn check_sidecar(metrics: &str) -> Result<()> {
    for name in ["overlay_sidecar_sessions_not_current", "overlay_sidecar_subscriptions_not_current"] {
        ensure!(http::metric_sum(metrics, name) == Some(0.0), "{name} is not 0 in:\n{metrics}");
    }
    Ok(())
}

/// Checks a daemon of a mesh that has come to rest.
pub(super) fn check_gauges(metrics: &str) -> Result<()> {
    let value = |name: &'static str| http::metric_sum(metrics, name).context(name);
    for name in GAUGES {
        ensure!(value(name)? == 0.0, "{name} is {}", value(name)?);
    }
    ensure!(value("overlay_peers_connected")? == value("overlay_peers_configured")?, "a peer is missing");
    ensure!(value("overlay_ready")? == 1.0, "a daemon is not ready");
    Ok(())
}
