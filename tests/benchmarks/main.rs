//! `tests/bench`: measures sessions of the daemon, of its peers, and of rustls and sockets without a protocol (the
//! floor). They take turns in one run. It prints tables and asserts nothing.

mod accept;
mod applications;
mod codec;
mod dialect;
mod figures;
mod files;
mod fleet;
mod floor;
mod idle;
mod latency;
mod link;
mod links;
mod machine;
mod nats_cluster;
mod objects;
mod operator;
mod servers;
mod sessions;
mod sidecars;
mod size;
mod values;
mod wire;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use clap::{Parser, Subcommand};
use overlay_tests::daemon::raise_open_files_limit;

use machine::Cores;

/// Measures sessions of the daemon, beside nats-server, and rustls and sockets alone (the floor).
///
/// Servers run on one core and the load generator on another. Every figure is the median of the rounds, with their
/// minimum and maximum. All traffic stays on loopback, or in network namespaces of its own.
#[derive(Parser)]
#[command(name = "tests/bench", bin_name = "tests/bench", version)]
#[command(after_help = "`tests/bench scale` simulates meshes of 100 and 1,000 daemons.\n\
                        `tests/bench hits [COMMIT]` reads the libraries' caches, beside their peers and those of COMMIT.\n\
                        `tests/bench commits` measures PostgreSQL's triggers, and the time from a commit to eight caches.\n\
                        `tests/bench libraries` runs each feature of the libraries, beside Redis and NATS.\n\
                        `tests/bench calls` has the rates and CPU time of busy callers in each library, beside the same two.\n\
                        `tests/bench picture` draws tests/docs/results.svg from tests/RESULTS.md.\n\
                        OVERLAY_PROGRAMS may name a folder with both programs, which are then not built.")]
struct Arguments {
    /// Rounds of each benchmark
    #[arg(long, default_value_t = 3, global = true, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100))]
    repeat: u32,
    /// A quarter of the time and of the sessions, for a quick look
    #[arg(long, global = true)]
    short: bool,
    /// Without a benchmark, those from `latency` to `codec` run
    #[command(subcommand)]
    row: Option<Row>,
    /// `cargo bench` adds this option
    #[arg(long, hide = true, global = true)]
    bench: bool,
}

#[derive(Clone, Subcommand)]
enum Row {
    /// Latency of 2,000 messages a second to 8 subscribers
    Latency,
    /// 10,000 idle sessions: resident memory for each
    Idle,
    /// New sessions: CPU time of the server for each
    Accept,
    /// Decoding frames
    Codec,
    /// Meshes of 16 to 500 real daemons, in one round: start, idle cost, and messages while a tenth is killed
    Size(size::Options),
    /// From a POST through sidecars to 8 subscribers, beside JetStream and NATS core: latency, throughput, CPU time
    Applications {
        /// Only these systems
        #[arg(long, value_enum, value_delimiter = ',', value_name = "SYSTEM,...", default_values_t = applications::KINDS)]
        only: Vec<applications::Kind>,
    },
    /// Thin links beside nats-server and a TCP copy, in one round: delivered against offered load, and an outage
    ///
    /// It needs root, iproute2, and a kernel with the token bucket filter (tbf).
    Links(links::Options),
    /// Values beside NATS KV and etcd: reads, a write to 100 watchers, 100,000 values to a new one, and what they cost
    ///
    /// The table of reads needs nginx.
    Values {
        /// Only these tables
        #[arg(long, value_enum, value_delimiter = ',', value_name = "TABLE,...", default_values_t = values::TABLES)]
        tables: Vec<values::Table>,
    },
    /// A file and folders to 12 followers, beside consul-template and rsync, and what 1,000 followers cost a mesh
    ///
    /// It needs consul, consul-template, rsync and curl in the PATH, and OpenSSH's client and server. conda-forge has Consul, and
    /// `go install github.com/hashicorp/consul-template@v0.41.1` builds the second.
    Files(files::Options),
    /// One object to all daemons at once, with a rate and beside nginx: time, copies, latency of messages
    ///
    /// It needs nginx and curl.
    Objects,
    /// 10,000 sessions that come and go for ten minutes: memory, rejections, readiness, latency
    Sessions,
    /// 10,000 sidecars on 5 daemons, and 1,000 subscriptions in one, in one round: CPU and memory for each
    Sidecars(sidecars::Options),
    /// Many OverlayNodes at once, in one round: time beside `kubectl create`, CPU, memory, writes while idle
    Operator {
        /// The tables to print
        #[arg(long, value_enum, value_delimiter = ',', default_value = "meshes,config-maps")]
        tables: Vec<operator::Table>,
        /// Number of OverlayNodes
        #[arg(long, default_value_t = 1_000, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=5_000))]
        nodes: u32,
        /// How long the idle operator is watched. It looks at every mesh once in 300 seconds
        #[arg(long, default_value_t = 300, value_name = "SECONDS")]
        idle: u64,
    },
}

/// Duration and number of rounds.
#[derive(Clone, Copy)]
struct Scale {
    repeat: u32,
    short: bool,
}

impl Scale {
    /// The index of the system to measure next, for all rounds. Systems take turns, so that a slow minute of the machine
    /// affects all of them, and each round begins with another system.
    fn turns(self, systems: usize) -> impl Iterator<Item = usize> {
        (0..self.repeat as usize).flat_map(move |round| (round..round + systems).map(move |turn| turn % systems))
    }

    fn time(self, whole: Duration) -> Duration {
        if self.short { whole / 4 } else { whole }
    }

    fn count(self, whole: u32) -> u32 {
        if self.short { whole / 4 } else { whole }
    }
}

fn main() -> ExitCode {
    // How this program starts the floor.
    let mut arguments = std::env::args_os().skip(1);
    let ended = match (arguments.next(), arguments.next()) {
        (Some(word), Some(trust)) if word == "serve-floor" => floor::serve(trust.as_ref()),
        _ => bench(&Arguments::parse()),
    };
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn bench(arguments: &Arguments) -> Result<()> {
    let cores = Cores::find()?;
    let scale = Scale { repeat: arguments.repeat, short: arguments.short };
    raise_open_files_limit()?;
    println!("{}", machine::describe());
    if matches!(arguments.row, None | Some(Row::Latency | Row::Idle | Row::Accept)) {
        println!("limits of overlay-daemon: {}", servers::RAISED);
    }
    match arguments.row.clone() {
        Some(Row::Sessions) => sessions::rows(&cores, scale),
        Some(Row::Operator { tables, nodes, idle }) => {
            operator::rows(&tables, nodes, scale.time(Duration::from_secs(idle)))
        }
        Some(Row::Sidecars(options)) => sidecars::rows(options, scale),
        Some(Row::Applications { only }) => applications::rows(scale, &only),
        Some(Row::Size(options)) => size::rows(&options, scale),
        Some(Row::Links(options)) => links::rows(&options, scale),
        Some(Row::Values { tables }) => values::rows(scale, &tables),
        Some(Row::Files(options)) => files::rows(&options, scale),
        Some(Row::Objects) => objects::rows(scale),
        Some(Row::Latency) => latency::rows(&cores, scale),
        Some(Row::Idle) => idle::rows(&cores, scale),
        Some(Row::Accept) => accept::rows(&cores, scale),
        Some(Row::Codec) => codec::rows(scale),
        None => {
            latency::rows(&cores, scale)?;
            idle::rows(&cores, scale)?;
            accept::rows(&cores, scale)?;
            codec::rows(scale)
        }
    }
}
