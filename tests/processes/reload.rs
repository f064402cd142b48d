//! Configuration files that change while a daemon runs (G-3, I-9).

use std::fs;

use anyhow::{Context, Result, ensure};
use overlay_protocol::config::Profile;
use overlay_tests::files::replace;
use overlay_tests::local_mesh::{Daemon, Mesh, one_mesh};
use overlay_tests::{http, on_both_profiles, profile, programs, wait};
use rustix::process::{Signal, kill_process};

on_both_profiles!(
    limits_change_and_no_session_ends,
    a_removed_peer_drains_and_can_return,
    settings_that_need_a_restart_are_counted_once,
    a_policy_without_keys_is_not_reported_as_running,
);

/// The first daemon of a mesh of two.
struct Target {
    mesh: Mesh,
    daemon: Daemon,
    peer: Daemon,
}

impl Target {
    fn start(profile: Profile) -> Result<Self> {
        Self::start_with(profile, "")
    }

    fn start_with(profile: Profile, more: &str) -> Result<Self> {
        let spec = format!("replicas: 2, readiness: {{minPeers: 1}}{more}");
        let mesh = Mesh::start(&one_mesh("two", profile, &spec))?;
        let mut daemons = mesh.ready()?;
        let daemon = daemons.remove(0);
        let peer = daemons.remove(0);
        Ok(Self { mesh, daemon, peer })
    }

    /// Replaces text in `overlay.toml`.
    fn edit_config(&self, from: &str, to: &str) -> Result<()> {
        let path = self.daemon.file("overlay.toml");
        let text = fs::read_to_string(&path)?;
        ensure!(text.contains(from), "no {from} in:\n{text}");
        replace(&path, text.replace(from, to))
    }

    fn failed_reloads(&self) -> Result<f64> {
        http::sample(&self.daemon.metrics()?, "overlay_config_reloads_total", "result=\"failed\"")
    }

    fn wait_for_failed_reloads(&self, count: f64) -> Result<()> {
        wait::until_true(&format!("{count} failed reloads"), || Ok(self.failed_reloads()? == count))
    }
}

fn limits_change_and_no_session_ends(profile: Profile) -> Result<()> {
    let target = Target::start(profile)?;
    let old = target.daemon.running_hash("config")?;
    let session = target.mesh.lasting_session(&target.daemon, &target.peer)?;
    let rate = match profile {
        Profile::Micronode => 200,
        Profile::Macronode => 500,
    };
    target.edit_config(&format!("per_peer_rps = {rate}"), "per_peer_rps = 1")?;
    target.edit_config("fanout = 6", "fanout = 2")?;
    let two_lines = target.mesh.folder().join("lines");
    fs::write(&two_lines, "a\nb\n")?;
    wait::until_true("both changes to take effect", || {
        let hash = target.daemon.running_hash("config")?;
        // The second message is now above the rate.
        let mut publish = programs::daemon()?;
        publish.args(["pub", "t", "--lines", "--socket"]).arg(&target.daemon.socket);
        publish.stdin(fs::File::open(&two_lines)?).output()?;
        let metrics = target.daemon.metrics()?;
        let rejected = http::sample(&metrics, "overlay_rejected_total", "reason=\"quota\"")?;
        Ok(hash != old && metrics.contains(&format!("overlay_config_info{{hash=\"{hash}\"")) && rejected > 0.0)
    })?;
    let running = target.daemon.metrics()?.matches("overlay_config_info{").count();
    ensure!(running == 1, "{running} configurations are reported");
    ensure!(target.daemon.peer_sessions()?.into_iter().max() == Some(session), "the session with the peer ended");
    Ok(())
}

/// The metrics of a removed peer go at once. After a drain it is a peer no more, until it is configured again.
fn a_removed_peer_drains_and_can_return(profile: Profile) -> Result<()> {
    let target = Target::start(profile)?;
    let path = target.daemon.file("peers-two-0.toml");
    let text = fs::read_to_string(&path)?;
    let without_peers = text.split("[[peer]]").next().context("a peers file")?;
    let old = target.daemon.running_hash("peers")?;
    let has_series = || anyhow::Ok(target.daemon.metrics()?.contains("overlay_inflight{peer=\"two-1\""));
    let has_peers = |count: u32| {
        let body = http::get(target.daemon.admin, "/readyz")?.body;
        anyhow::Ok(body.contains(&format!("\"{count} of at least")))
    };
    ensure!(has_series()?);
    replace(&path, without_peers)?;
    target.daemon.wait_for_change("peers", &old)?;
    ensure!(!has_series()?, "the removed peer still has metrics");
    wait::until_true("the removed peer to be a peer no more", || has_peers(0))?;

    replace(&path, &text)?;
    wait::until_true("the peer to return", || {
        Ok(target.daemon.running_hash("peers")? == old && has_series()? && has_peers(1)?)
    })
}

/// SIGHUP reads the files again and counts the same failure once more.
fn settings_that_need_a_restart_are_counted_once(profile: Profile) -> Result<()> {
    let target = Target::start(profile)?;
    let old = target.daemon.running_hash("config")?;
    let session = target.mesh.lasting_session(&target.daemon, &target.peer)?;
    target.edit_config("delay_ms = 0", "delay_ms = 7")?;
    target.wait_for_failed_reloads(1.0)?;
    ensure!(target.daemon.running_hash("config")? == old, "a setting that needs a restart is reported as running");
    target.edit_config("delay_ms = 7", "delay_ms = 8")?;
    target.wait_for_failed_reloads(2.0)?;
    target.edit_config("fanout = 6", "fanout = 0")?;
    target.wait_for_failed_reloads(3.0)?;
    ensure!(target.daemon.running_hash("config")? == old, "an invalid file is reported as running");
    kill_process(target.mesh.process_of(&target.daemon)?, Signal::HUP)?;
    target.wait_for_failed_reloads(4.0)?;
    ensure!(target.daemon.peer_sessions()?.into_iter().max() == Some(session), "the session with the peer ended");

    // A live setting takes effect beside one that needs a restart.
    target.edit_config("fanout = 0", "fanout = 3")?;
    target.daemon.wait_for_change("config", &old)?;
    target.wait_for_failed_reloads(5.0)
}

fn a_policy_without_keys_is_not_reported_as_running(profile: Profile) -> Result<()> {
    let target = Target::start(profile)?;
    let old = target.daemon.running_hash("config")?;
    let key = target.daemon.file("trust/tls.key");
    let text = fs::read_to_string(&key)?;
    fs::write(&key, "broken")?;
    target.edit_config("RequireHybrid", "PreferHybrid")?;
    target.wait_for_failed_reloads(1.0)?;
    ensure!(target.daemon.running_hash("config")? == old, "a policy without keys is reported as running");
    fs::write(&key, text)?;
    target.daemon.wait_for_change("config", &old)
}

/// A daemon that listens or dials over QUIC rejects any other key exchange policy, and names the field.
#[test]
fn quic_requires_the_hybrid_key_exchange() -> Result<()> {
    let quic = ", transports: {quic: {enabled: true}}, peers: {transport: QUIC}";
    let target = Target::start_with(profile::primary(), quic)?;
    let old = target.daemon.running_hash("config")?;
    target.edit_config("\"RequireHybrid\"", "\"PreferHybrid\"")?;
    wait::until_true("the new policy to be rejected", || Ok(target.failed_reloads()? > 0.0))?;
    let reason = "tls.key_exchange: must be RequireHybrid with overlay.listen_quic";
    wait::until_true("the log to say why", || Ok(target.mesh.operator.log().contains(reason)))?;
    ensure!(target.daemon.running_hash("config")? == old, "the new policy is reported as running");

    let check = || {
        let mut command = programs::daemon()?;
        command.arg("check").arg("--config").arg(target.daemon.file("overlay.toml"));
        command.arg("--peers").arg(target.daemon.file(&format!("peers-{}.toml", target.daemon.name)));
        anyhow::Ok(String::from_utf8_lossy(&command.output()?.stderr).into_owned())
    };
    target.edit_config("listen_quic", "# listen_quic")?;
    let stderr = check()?;
    ensure!(
        stderr.contains("peer[0].transport: must not be QUIC unless tls.key_exchange is RequireHybrid"),
        "{stderr}"
    );
    target.edit_config("\"PreferHybrid\"", "\"RequireHybrid\"")?;
    let stderr = check()?;
    ensure!(stderr.is_empty(), "{stderr}");
    wait::until_true("the daemon to be ready", || Ok(target.daemon.is_ready()))
}
