//! Objects while daemons stop, are killed, and get new tokens.

use std::sync::Arc;
use std::thread;

use anyhow::{Context, Result, anyhow, ensure};
use overlay_protocol::config::{Peer, PeersConfig, Profile};
use overlay_protocol::grant::Claims;
use overlay_tests::local_mesh::{Daemon, Mesh, one_mesh};
use overlay_tests::trust::{Authority, NODE};
use overlay_tests::{daemon, http, objects, probe, profile, sanitizer, wait};
use rustix::process::Signal;

#[test]
#[ignore = "takes long: tests/run processes"]
fn a_rolling_restart_of_micronodes_loses_no_object() -> Result<()> {
    let manifest = one_mesh("mesh", profile::primary(), "replicas: 3, readiness: {minPeers: 1}");
    let mesh = Mesh::start(&manifest.replace("timeout: 1s", "timeout: 1m"))?;
    let daemons = mesh.ready()?;
    let names = daemons.iter().zip(2_000_000..).map(|(daemon, size)| objects::put(&daemon.socket, size));
    let names: Vec<_> = names.collect::<Result<_>>()?;
    daemons.iter().try_for_each(|daemon| mesh.restart_daemon(daemon, Signal::TERM))?;
    names.into_iter().try_for_each(|name| objects::get(&daemons[2].socket, name))
}

/// The highest resident memory of a daemon's current process, in MiB.
fn peak_mib(mesh: &Mesh, daemon: &Daemon) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", mesh.process_of(daemon)?.as_raw_pid()))?;
    let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next());
    Ok(kib.context("no VmHWM")?.parse::<u64>()? / 1_024)
}

/// Whether a daemon is current, and has a session with each of its peers. Readiness implies neither.
fn has_joined(daemon: &Daemon) -> Result<bool> {
    let metrics = daemon.metrics()?;
    let sum = |name| http::metric_sum(&metrics, name).with_context(|| format!("no {name}"));
    Ok(sum("overlay_peers_connected")? == sum("overlay_peers_configured")? && sum("overlay_not_current")? == 0.0)
}

/// `tests/run soak-objects` runs it with 12 daemons and 1 GiB. The last two daemons carry the messages, and aren't killed.
#[test]
#[ignore = "takes long: tests/run processes"]
fn an_object_beyond_memory_reaches_all_while_one_after_another_is_killed() -> Result<()> {
    let is_soak = std::env::var_os("OVERLAY_SOAK").is_some();
    let (replicas, size, rate) = if is_soak { (12, 1 << 30, "1G") } else { (5, 20 << 20, "4M") };
    let spec = format!("replicas: {replicas}, cache: {{memory: 8Mi, rate: {rate}}}, storage: {{size: 2Gi}}");
    let mesh =
        Mesh::start(&one_mesh("mesh", Profile::Macronode, &spec).replace("limits: {", "limits: {memory: 128Mi, "))?;
    let daemons = mesh.ready()?;
    let [killed @ .., from, to] = &daemons[..] else { return Err(anyhow!("too few daemons")) };
    let name = objects::put(&daemons[0].socket, size)?;
    let started = wait::now();
    let mut peak = 0;
    let get_everywhere = || {
        thread::scope(|scope| {
            let gets =
                Vec::from_iter(daemons[1..].iter().map(|daemon| scope.spawn(|| objects::get(&daemon.socket, name))));
            for daemon in &daemons[1..] {
                let is_read =
                    || anyhow::Ok(http::sample(&daemon.metrics()?, "overlay_sessions_active", "none")? >= 1.0);
                let has_it = || anyhow::Ok(http::metric_sum(&daemon.metrics()?, "overlay_objects") > Some(0.0));
                wait::until_true("the transfer to begin", || {
                    Ok(has_it()? && (gets.iter().any(|get| get.is_finished()) || is_read()?))
                })?;
            }
            for daemon in killed {
                peak = peak.max(peak_mib(&mesh, daemon)?);
                mesh.restart_daemon(daemon, Signal::KILL)?;
                // If a peer crashes before it has met the new process, the two have ended together, which causes a gap.
                wait::until_true("the new process to meet its peers", || has_joined(daemon))?;
            }
            println!(
                "{} gets were still under way after the last restart",
                gets.iter().filter(|get| !get.is_finished()).count()
            );
            gets.into_iter().try_for_each(|get| get.join().map_err(|_| anyhow!("a get panicked"))?)
        })
    };
    let ((), latencies) = probe::beside(&from.socket, &to.socket, get_everywhere)?;
    for daemon in &daemons {
        peak = peak.max(peak_mib(&mesh, daemon)?);
    }
    let [p50, p99, max] = [50, 99, 100].map(|percent| latencies[(latencies.len() - 1) * percent / 100]);
    println!(
        "{:.0?}, at most {peak} MiB resident; messages: p50 {p50:.1} ms, p99 {p99:.1} ms, longest {max:.0} ms",
        started.elapsed()
    );
    ensure!(peak <= 128 || sanitizer::is_active(), "{peak} MiB");
    Ok(())
}

/// Only one of the two can dial the other. Its first token expires, and with it the link.
#[test]
fn peers_that_reach_each_other_one_way_go_on_after_a_token_expires() -> Result<()> {
    let authority = Arc::new(Authority::new()?);
    let silent = std::net::TcpListener::bind("127.0.0.1:0")?;
    let lasting = Authority::claims(NODE)?;
    let start = |name: &str, peer: &str, address: std::net::SocketAddr| {
        let peer = Peer {
            name: peer.into(),
            address: address.to_string(),
            identity: NODE.parse()?,
            transport: Default::default(),
        };
        let peers = PeersConfig::new(name, vec![peer]);
        let daemon = daemon::Daemon::start_in_mesh(profile::primary(), Arc::clone(&authority), peers, |_| {})?;
        std::fs::write(daemon.folder().join("token"), daemon.local_token()?)?;
        anyhow::Ok(daemon)
    };
    let public = start("public", "hidden", silent.local_addr()?)?;
    let hidden = start("hidden", "public", public.address)?;
    let present = |claims: &Claims| {
        std::fs::write(hidden.folder().join("peer"), authority.token(claims)?)?;
        hidden.process.signal(Signal::HUP);
        wait::until_true("the new token", || {
            Ok(overlay_tests::status::report(&hidden.socket(), None)?["daemon"]["token_expires_ms"]
                == claims.exp * 1_000)
        })
    };
    present(&Claims { exp: std::time::UNIX_EPOCH.elapsed()?.as_secs() + 30, ..lasting.clone() })?;
    objects::put(&public.socket(), 100_000)?;
    present(&lasting)?;
    wait::until_true("the first token to expire", || Ok(public.rejected("auth")? >= 1.0))?;
    objects::get(&public.socket(), objects::put(&hidden.socket(), 100_001)?)?;
    wait::until_true("both keep both", || Ok(public.metric("overlay_objects_unpaired")? == 0.0))
}
