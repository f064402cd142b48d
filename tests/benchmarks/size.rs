//! Meshes of many real daemons under `overlay-operator local`: what each daemon costs, and whether every message
//! arrives, also while a tenth of the daemons restart after a crash. All processes share all cores.

mod clients;

use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;
use clap::Args;
use overlay_tests::local_mesh::{Daemon, Mesh, kill};
use overlay_tests::process::{cpu_time, proc_field};
use overlay_tests::wait::{self, Poll};
use serde_json::json;

use self::clients::{Clients, Delivery, SUBSCRIBERS};
use crate::Scale;
use crate::figures::{Grouped, percentile, print_head};

/// A mesh that is not ready by then is too large for the machine.
const MAX_START: Duration = Duration::from_secs(480);
/// The time after readiness that still counts as the start, and the time for which the idle mesh is watched.
const SETTLE: Duration = Duration::from_secs(20);
const IDLE: Duration = Duration::from_secs(20);
const MESSAGES: u32 = 100;
/// The least time between two messages. A large mesh gets more, so that the machine is not the limit.
const MIN_PAUSE: Duration = Duration::from_millis(200);
const PAUSE_PER_DAEMON: Duration = Duration::from_micros(800);

#[derive(Args, Clone)]
pub(crate) struct Options {
    /// The sizes of the meshes
    #[arg(long, value_delimiter = ',', value_name = "N,...", default_value = "16,100,250,500", value_parser = clap::value_parser!(u16).range(16..=1_000))]
    daemons: Vec<u16>,
}

/// Runs the benchmark and prints two tables. A mesh that fails ends it, after the figures of the earlier ones.
pub(crate) fn rows(options: &Options, scale: Scale) -> Result<()> {
    println!("\nThe start of a mesh, and what each daemon takes");
    print_head(&["daemons", "all ready, s", "CPU s to start", "idle CPU µs a second", "MiB of its own"]);
    let mut message_rows = Vec::new();
    let result = options.daemons.iter().try_for_each(|size| measure(*size, scale, &mut message_rows));

    println!("\n{} messages to {SUBSCRIBERS} subscribers", scale.count(MESSAGES));
    print_head(&["daemons", "killed", "delivered", "gaps", "p50 ms", "worst ms", "CPU µs a message and daemon"]);
    println!("{}", message_rows.join("\n"));
    result
}

fn measure(size: u16, scale: Scale, message_rows: &mut Vec<String>) -> Result<()> {
    let began = wait::now();
    // The daemons start together and wait for a processor, so their handshakes take longer than the default allows.
    let spec = json!({
        "replicas": size,
        "readiness": { "minPeers": 1 },
        "limits": { "timeouts": { "handshake": "1m", "idle": "1m" } },
    });
    let mesh = Mesh::start(&format!(
        "{{apiVersion: overlay.rustyonions.io/v1alpha1, kind: OverlayNode, metadata: {{name: mesh}}, spec: {spec}}}"
    ))?;
    wait::within(MAX_START, &format!("{size} daemons to be ready"), || {
        Ok(if mesh.events()?.is_empty() { Poll::Pending(mesh.operator.log_tail()) } else { Poll::Ready(()) })
    })?;
    let daemons = mesh.ready()?;
    let ready = began.elapsed();
    let mut processes = Vec::new();
    for daemon in &daemons {
        processes.push(mesh.process_of(daemon)?);
    }
    let ids: Vec<u32> = processes.iter().map(|process| process.as_raw_pid().unsigned_abs()).collect();
    print_idle_row(&ids, ready, scale)?;

    let watched: Vec<usize> = (0..SUBSCRIBERS).map(|n| n * daemons.len() / SUBSCRIBERS).collect();
    let with_clients: Vec<&Daemon> = watched.iter().map(|index| &daemons[*index]).collect();
    let pause = MIN_PAUSE.max(PAUSE_PER_DAEMON * u32::from(size));
    let count = scale.count(MESSAGES);
    for victims in [Vec::new(), choose_victims(daemons.len(), &watched)] {
        let clients = Clients::start(&with_clients, &format!("killed-{}", victims.len()))?;
        let survivors: Vec<u32> = (0..ids.len()).filter(|n| !victims.contains(n)).map(|n| ids[n]).collect();
        let before = mean_cpu_seconds(&survivors)?;
        for victim in &victims {
            kill(processes[*victim])?;
        }
        let Delivery { latencies_ms, gaps } = clients.deliver(count, pause)?;
        let cpu_us = (mean_cpu_seconds(&survivors)? - before) * 1e6 / f64::from(count);
        message_rows.push(format!(
            "| {size} | {} | {} of {} | {gaps} | {:.1} | {} | {} |",
            victims.len(),
            latencies_ms.len(),
            count as usize * SUBSCRIBERS,
            Grouped(percentile(&latencies_ms, 50)),
            Grouped(percentile(&latencies_ms, 100)),
            Grouped(cpu_us),
        ));
    }
    Ok(())
}

fn print_idle_row(processes: &[u32], ready: Duration, scale: Scale) -> Result<()> {
    sleep(scale.time(SETTLE));
    let began = wait::now();
    let start_cpu = mean_cpu_seconds(processes)?;
    sleep(scale.time(IDLE));
    let seconds = began.elapsed().as_secs_f64();
    let idle_us = Grouped((mean_cpu_seconds(processes)? - start_cpu) * 1e6 / seconds);
    // The pages of the program itself are shared by all daemons.
    let mut kib = 0;
    for process in processes {
        kib += proc_field(&format!("/proc/{process}/status"), "RssAnon:")?;
    }
    let mib = kib as f64 / 1_024.0 / processes.len() as f64;
    println!("| {} | {:.1} | {start_cpu:.2} | {idle_us} | {mib:.1} |", processes.len(), ready.as_secs_f64());
    Ok(())
}

/// A tenth of the daemons. They are scattered as by chance, so some are peers, but are the same in every run.
fn choose_victims(size: usize, spared: &[usize]) -> Vec<usize> {
    let mut victims: Vec<usize> = (0..size).filter(|index| !spared.contains(index)).collect();
    victims.sort_by_cached_key(|index| *blake3::hash(index.to_string().as_bytes()).as_bytes());
    victims.truncate(size / 10);
    victims
}

fn mean_cpu_seconds(processes: &[u32]) -> Result<f64> {
    let total: Duration = processes.iter().map(|process| cpu_time(*process)).sum::<Result<_>>()?;
    Ok(total.as_secs_f64() / processes.len() as f64)
}
