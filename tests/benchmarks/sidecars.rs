//! Many applications: thousands of sidecars on a small mesh, and many subscriptions in one sidecar.
//!
//! Both are measured idle, with one message at a time, and at a steady rate. The run fails unless every subscriber gets
//! every message once and in order, also when a daemon restarts. All programs share all cores.

mod usage;
mod subscribers;
mod table;

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::value_parser;
use overlay_protocol::config::{DEFAULT_LISTEN, Overlay, Profile};
use overlay_tests::local_mesh;
use overlay_tests::wait::now;

use crate::Scale;
use crate::fleet::{Fleet, MESSAGE_BYTES};
use subscribers::Subscribers;
use table::{Column, Table};
use usage::{Activity, Memory, ensure_memory_for};

const DAEMONS: usize = 5;
/// How long the mesh is watched before it has subscribers.
const ALONE: Duration = Duration::from_secs(4);
/// Time for the work that only a new subscription causes.
const SETTLE: Duration = Duration::from_secs(4);
/// One heartbeat of each subscription, and three pings of each session.
const IDLE: Duration = Duration::from_secs(15);
/// Messages that are each published once everybody has the one before.
const SINGLE_MESSAGES: u32 = 12;
/// Messages that are published at [`RATE`].
const STEADY_MESSAGES: u32 = 100;
/// Messages a second.
const RATE: u32 = 10;
/// Processes that start at the same time.
const STARTING: usize = 16;

/// The sizes of the two runs.
#[derive(Clone, Copy, clap::Args)]
pub(crate) struct Options {
    /// Sidecars on the mesh, each with one subscription. 0 skips this run
    #[arg(long, default_value_t = 10_000, value_name = "N", value_parser = value_parser!(u32).range(..=100_000))]
    sidecars: u32,
    /// How many of them are processes, which need 2 MiB each. The others are sessions of the sidecar's client library
    #[arg(long, default_value_t = 1_000, value_name = "N", value_parser = value_parser!(u32).range(1..=10_000))]
    processes: u32,
    /// Subscriptions in one sidecar. 0 skips this run
    #[arg(long, default_value_t = 1_000, value_name = "N", value_parser = value_parser!(u32).range(..=4_096))]
    subscriptions: u32,
}

/// Runs the benchmark and prints two tables.
pub(crate) fn rows(options: Options, scale: Scale) -> Result<()> {
    let count = |whole| scale.count(whole).max(1) as usize;
    if options.sidecars > 0 {
        let sidecars = count(options.sidecars);
        let processes = count(options.processes.min(options.sidecars));
        let clients = sidecars - processes;
        println!(
            "\n{sidecars} sidecars: {processes} processes, and {clients} sessions of their client library in the load generator"
        );
        run(Population { processes, subscriptions_each: 1, clients }, scale)?;
    }
    if options.subscriptions > 0 {
        let subscriptions_each = count(options.subscriptions);
        println!("\n{subscriptions_each} subscriptions in one sidecar, each with its own connection");
        run(Population { processes: 1, subscriptions_each, clients: 0 }, scale)?;
    }
    Ok(())
}

/// Who subscribes.
#[derive(Clone, Copy)]
struct Population {
    /// Sidecar processes.
    processes: usize,
    /// Subscriptions over HTTP in each process.
    subscriptions_each: usize,
    /// Sessions of the client library, which a daemon cannot tell from sidecars.
    clients: usize,
}

fn run(Population { processes, subscriptions_each, clients }: Population, scale: Scale) -> Result<()> {
    let over_http = processes * subscriptions_each;
    let total = over_http + clients;
    usage::ensure_descriptors_for(total)?;
    ensure_memory_for(processes, clients)?;
    // The mesh has room for all even without one of its daemons.
    let default = Overlay::defaults(Profile::Micronode, DEFAULT_LISTEN).max_sessions as usize;
    let max_sessions = default.max(2 * (processes + clients) / DAEMONS);
    let mut run = Run {
        fleet: Fleet::start(DAEMONS, &format!("limits: {{maxSessions: {max_sessions}}}"))?,
        subscribers: Subscribers::new(total)?,
        published: Vec::new(),
    };
    println!(
        "{DAEMONS} daemons with the defaults of a Micronode and limits.maxSessions: {}; messages of {MESSAGE_BYTES} bytes",
        max_sessions
    );
    let alone = run.idle(scale.time(ALONE))?;

    let began = now();
    for started in (0..processes).step_by(STARTING) {
        ensure_memory_for(processes - started, clients)?;
        let addresses = run.fleet.start_sidecars(STARTING.min(processes - started), false)?;
        run.subscribers.add_applications(&addresses.repeat(subscriptions_each), run.fleet.token())?;
    }
    run.subscribers.add_clients((0..clients).map(|_| run.fleet.client()))?;
    let start_ms = Activity::of(&run.fleet)?.sidecars.as_secs_f64() * 1e3 / processes as f64;
    println!(
        "all subscribed after {:.1?}, and after {start_ms:.0} ms of CPU time in each sidecar process",
        began.elapsed()
    );
    sleep(scale.time(SETTLE));

    let columns = vec![
        run.idle(scale.time(IDLE))?,
        run.one_at_a_time(scale.count(SINGLE_MESSAGES))?,
        run.steady(scale.count(STEADY_MESSAGES))?,
    ];
    Table { processes, over_http, total, alone, columns }.print();
    let rejections = run.fleet.metric("overlay_rejected_total")?;
    println!("after a daemon was killed, the next message reached all in {:.1?}", run.outlast_restart()?);
    println!(
        "all {total} subscribers got all {} messages once and in order; rejections by the daemons before that: {rejections}",
        run.published.len()
    );
    Ok(())
}

/// A mesh with its subscribers.
struct Run {
    // Fields drop in this order: subscribers would reconnect to daemons that stop.
    subscribers: Subscribers,
    fleet: Fleet,
    /// When the request for each message began, by its number.
    published: Vec<Instant>,
}

impl Run {
    fn idle(&mut self, span: Duration) -> Result<Column> {
        self.measure("idle", |_| {
            sleep(span);
            Ok(())
        })
    }

    /// Kills a daemon, so that its subscribers move over. Returns the time until all have a further message.
    fn outlast_restart(&mut self) -> Result<Duration> {
        let began = now();
        local_mesh::kill(self.fleet.mesh().process_of(&self.fleet.daemons()[DAEMONS - 1])?)?;
        self.publish()?;
        self.subscribers.wait_for(self.published.len())?;
        Ok(began.elapsed())
    }

    fn one_at_a_time(&mut self, messages: u32) -> Result<Column> {
        self.measure("one message at a time", |run| {
            for _ in 0..messages {
                run.publish()?;
                run.subscribers.wait_for(run.published.len())?;
            }
            Ok(())
        })
    }

    /// Publishes at [`RATE`], or as fast as the mesh answers if that is slower.
    fn steady(&mut self, messages: u32) -> Result<Column> {
        self.measure(&format!("{RATE} messages a second"), |run| {
            let began = now();
            for sent in 1..=messages {
                run.publish()?;
                sleep((Duration::from_secs(sent.into()) / RATE).saturating_sub(began.elapsed()));
            }
            Ok(())
        })
    }

    fn publish(&mut self) -> Result<()> {
        self.published.push(now());
        self.fleet.publish(self.published.len() - 1)
    }

    /// Measures from the start of `load` until everybody has its messages.
    fn measure(&mut self, title: &str, load: impl FnOnce(&mut Self) -> Result<()>) -> Result<Column> {
        let earlier = self.published.len();
        let before = Activity::of(&self.fleet)?;
        let began = now();
        load(self)?;
        let completed = self.subscribers.wait_for(self.published.len())?;
        let elapsed = began.elapsed();
        let activity = Activity::of(&self.fleet)?.since(&before);
        let times = self.published.iter().zip(completed).skip(earlier);
        let mut latencies_ms: Vec<f64> = times.map(|(from, to)| (to - *from).as_secs_f64() * 1e3).collect();
        latencies_ms.sort_by(f64::total_cmp);
        Ok(Column {
            title: title.to_owned(),
            elapsed,
            latencies_ms,
            activity,
            memory: Memory::of(&self.fleet.sidecar_ids(), self.fleet.daemon_ids())?,
            budget_bytes: self.fleet.metric("overlay_memory_bytes")?,
        })
    }
}
