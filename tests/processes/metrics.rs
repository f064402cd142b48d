//! `/metrics`, checked by Prometheus' own tool (G-8, C-5).

use std::io::Write;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use overlay_protocol::config::Profile;
use overlay_tests::daemon::Daemon;
use overlay_tests::profile::amnesia;
use overlay_tests::{on_both_profiles, programs};

on_both_profiles!(
    #[ignore = "needs promtool: tests/run processes"]
    promtool_accepts_the_metrics
);

fn promtool_accepts_the_metrics(profile: Profile) -> Result<()> {
    let daemon = Daemon::start(profile, |_| {})?;
    let metrics = daemon.metrics()?;
    for series in [
        "overlay_inflight{peer=\"other\"",
        "overlay_rejected_total{reason=\"quota\"",
        "overlay_gossip_frames_total{dir=\"tx\"",
        "request_latency_seconds_bucket{route=\"publish\"",
        "session_open_total{",
        "session_close_total{",
    ] {
        ensure!(metrics.lines().any(|line| line.starts_with(series)), "no {series} in:\n{metrics}");
    }
    let label = format!("amnesia=\"{}\"", amnesia(profile));
    let mut samples = metrics.lines().filter(|line| !line.starts_with('#'));
    ensure!(samples.all(|line| line.contains(&label)), "a sample without {label}:\n{metrics}");
    let mut promtool = programs::command("promtool")
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .context("promtool is missing (Debian: apt-get install prometheus)")?;
    promtool.stdin.take().context("a pipe")?.write_all(metrics.as_bytes())?;
    let output = promtool.wait_with_output()?;
    let findings = format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.success() && findings.trim().is_empty(), "promtool: {findings}");
    Ok(())
}
