//! `tests/bench`: measures the overlay and its peers, which take turns in one run. It prints tables and asserts no figure.

mod applications;
mod figures;
mod files;
mod fleet;
mod links;
mod machine;
mod nats_cluster;
mod servers;
mod sidecars;
mod size;
mod values;
mod wire;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use clap::{Parser, Subcommand};
use overlay_tests::daemon::raise_open_files_limit;

/// Measures the overlay beside other systems.
///
/// Every figure is the median of the rounds, with their minimum and maximum. All traffic stays on loopback, or in network
/// namespaces of its own.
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
    #[command(subcommand)]
    row: Row,
    /// `cargo bench` adds this option
    #[arg(long, hide = true, global = true)]
    bench: bool,
}

#[derive(Clone, Subcommand)]
enum Row {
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
    /// Values beside NATS KV and etcd: reads, a write to 100 watchers, and 100,000 values to a new one
    ///
    /// The table of reads needs nginx.
    Values {
        /// Only these tables
        #[arg(long, value_enum, value_delimiter = ',', value_name = "TABLE,...", default_values_t = values::TABLES)]
        tables: Vec<values::Table>,
    },
    /// Folders to 12 followers beside rsync, or a ConfigMap to the pods of a real node
    ///
    /// The folders need rsync, and OpenSSH's client and server.
    Files(files::Options),
    /// 10,000 sidecars on 5 daemons, and 1,000 subscriptions in one, in one round: CPU and memory for each
    Sidecars(sidecars::Options),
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
    match bench(&Arguments::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn bench(arguments: &Arguments) -> Result<()> {
    let scale = Scale { repeat: arguments.repeat, short: arguments.short };
    raise_open_files_limit()?;
    println!("{}", machine::describe());
    match arguments.row.clone() {
        Row::Sidecars(options) => sidecars::rows(options, scale),
        Row::Applications { only } => applications::rows(scale, &only),
        Row::Size(options) => size::rows(&options, scale),
        Row::Links(options) => links::rows(&options, scale),
        Row::Values { tables } => values::rows(scale, &tables),
        Row::Files(options) => files::rows(&options, scale),
    }
}
