//! The two profiles differ only in their sizes (P-3), and the tier `swapped-profiles` really swaps them (G-5).

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use overlay_protocol::config::{DaemonConfig, Profile, parse_daemon};
use overlay_tests::daemon::Daemon;
use overlay_tests::local_mesh::{Mesh, one_mesh};
use overlay_tests::{http, profile, wait};

/// The configuration of a file that names only the profile and the key files.
fn defaults(profile: Profile) -> Result<DaemonConfig> {
    let text = format!(
        r#"overlay = {{ profile = "{profile:?}" }}
tls = {{ certificate = "/tls.crt", key = "/tls.key", ca = "/ca.crt" }}
token = {{ keys = "/keys.json", file = "/peer" }}
unix = {{ socket = "/overlay.sock" }}"#
    );
    parse_daemon(&text).map_err(|errors| anyhow::anyhow!("{errors:?}"))
}

/// I-9.
#[test]
fn both_profiles_have_the_required_limits() -> Result<()> {
    for profile in [Profile::Micronode, Profile::Macronode] {
        let overlay = defaults(profile)?.overlay;
        assert_eq!((overlay.read_timeout_ms, overlay.write_timeout_ms), (5_000, 5_000), "{profile:?}");
        assert_eq!((overlay.inflight, overlay.rps), (512, 500), "{profile:?}");
        assert_eq!(overlay.decompression_ratio, 10, "{profile:?}");
    }
    Ok(())
}

/// I-8: like messages and objects, values are purged after a time.
#[test]
fn with_amnesia_a_value_lives_for_at_most_30_days() -> Result<()> {
    for profile in [Profile::Micronode, Profile::Macronode] {
        let config = defaults(profile)?;
        assert!(config.overlay.amnesia, "{profile:?}");
        assert_eq!(config.value_limits().max_ttl_ms, 30 * 86_400_000, "{profile:?}");
    }
    Ok(())
}

#[test]
fn the_defaults_of_the_profiles_differ_only_in_sizes() -> Result<()> {
    let micronode = defaults(Profile::Micronode)?.to_toml()?;
    let macronode = defaults(Profile::Macronode)?.to_toml()?;
    assert_eq!(micronode.lines().count(), macronode.lines().count());
    let different = micronode.lines().zip(macronode.lines()).filter(|(small, large)| small != large);
    let settings: BTreeSet<&str> = different.filter_map(|(line, _)| line.split(' ').next()).collect();
    let expected = [
        "profile",
        "max_sessions",
        "max_handshakes_in_flight",
        "memory_bytes",
        "per_peer_inflight",
        "per_peer_rps",
        "lane_depth_frames",
        "burst_frames",
        "dedupe_entries",
        "store_bytes",
    ];
    assert_eq!(settings, expected.into());
    Ok(())
}

/// Waits until a daemon's metrics show its memory budget, and compares that and its amnesia with a profile.
fn ensure_runs_as(expected: Profile, metrics: impl Fn() -> Result<String>) -> Result<()> {
    let budget = || http::metric_sum(&metrics()?, "overlay_memory_bytes_limit").context("no budget");
    wait::until_true("the memory budget", || Ok(budget()? > 0.0))?;
    ensure!(budget()? as u64 == defaults(expected)?.overlay.memory_bytes, "not the budget of a {expected:?}");
    let label = format!("amnesia=\"{}\"", profile::amnesia(expected));
    ensure!(metrics()?.contains(&label), "no metric has {label}");
    Ok(())
}

/// Starts a daemon in each way in which the other tests do.
#[test]
#[ignore = "needs OVERLAY_SWAP_PROFILES=1: tests/run swapped-profiles"]
fn the_profiles_are_swapped() -> Result<()> {
    for (chosen, expected) in [(profile::primary(), Profile::Macronode), (profile::secondary(), Profile::Micronode)] {
        let daemon = Daemon::start(chosen, |_| {})?;
        ensure_runs_as(expected, || daemon.metrics())?;
    }
    let head = "apiVersion: overlay.rustyonions.io/v1alpha1\nkind: OverlayNode\nmetadata: {name: mesh}";
    let in_block_form = format!("{head}\nspec:\n  {}\n  replicas: 1\n", profile::primary_in_spec());
    for manifest in [one_mesh("mesh", profile::primary(), "replicas: 1"), in_block_form] {
        let mesh = Mesh::start(&manifest)?;
        let daemon = mesh.ready()?.remove(0);
        ensure_runs_as(Profile::Macronode, || daemon.metrics())?;
    }
    Ok(())
}
