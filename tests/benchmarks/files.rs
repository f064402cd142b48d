//! From `value sync` to the last of 12 followers, beside consul-template and rsync, and what many followers cost a mesh. All
//! programs share all cores.

mod arrival;
mod pods;
mod consul;
mod ssh;
mod rsync;
mod folders;
mod crowd;
mod startup;
mod rollouts;
mod cluster;

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;
use clap::{Args, ValueEnum, value_parser};

use crate::Scale;
use crate::figures::{Figures, print_head};
use consul::Consul;
use pods::Pods;

const FILE_BYTES: usize = 100 << 10;
/// Versions of the file in each round.
const VERSIONS: u32 = 20;
/// consul-template asks at most every 120 ms, so a shorter pause between versions would slow it down.
const PAUSE: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Table {
    /// One small file, beside consul-template
    File,
    /// Large and small files in folders, beside rsync
    Folders,
    /// What many followers cost
    Crowd,
}

#[derive(Clone, Args)]
pub(crate) struct Options {
    /// Only these tables
    #[arg(long, value_enum, value_delimiter = ',', value_name = "TABLE,...", default_value = "file,folders,crowd")]
    tables: Vec<Table>,
    /// Only these systems, in the table `folders`
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        value_name = "SYSTEM,...",
        default_value = "overlay-daemon,rsync,rsync-ssh"
    )]
    only: Vec<folders::Kind>,
    /// Followers of each system
    #[arg(long, default_value_t = 12, value_name = "N", value_parser = value_parser!(u8).range(1..=100))]
    followers: u8,
    /// Size of the large folder
    #[arg(long, default_value_t = 200, value_name = "N", value_parser = value_parser!(u64).range(1..=800))]
    megabytes: u64,
    /// Small files in the largest folder of those. The other one has a tenth
    #[arg(long, default_value_t = 10_000, value_name = "N", value_parser = value_parser!(u32).range(10..=100_000))]
    files: u32,
    /// Followers whose cost is measured
    #[arg(long, default_value_t = 1_000, value_name = "N", value_parser = value_parser!(u32).range(1..=10_000))]
    crowd: u32,
    /// Measure from `kubectl apply` to the pods of a real node instead, beside ConfigMap volumes. It needs root
    #[arg(long)]
    cluster: bool,
    /// With --cluster, measure rollouts instead
    #[arg(long, requires = "cluster")]
    rollouts: bool,
    /// With --cluster, measure only the start and the memory of pods
    #[arg(long, requires = "cluster", conflicts_with = "rollouts")]
    startup: bool,
}

pub(crate) fn rows(options: &Options, scale: Scale) -> Result<()> {
    if options.rollouts {
        return rollouts::rows(&cluster::start_for_reloader()?, scale);
    }
    if options.startup {
        return startup::rows(&cluster::start_for_reloader()?, scale);
    }
    if options.cluster {
        return cluster::rows(scale);
    }
    for table in &options.tables {
        match table {
            Table::File => one_file(options.followers.into(), scale)?,
            Table::Folders => folders::rows(options, scale)?,
            Table::Crowd => crowd::rows(options.crowd, scale)?,
        }
    }
    Ok(())
}

fn begin_table(followers: usize) {
    println!();
    print_head(&["content", "system", &format!("ms until the last of {followers} has it")]);
}

fn one_file(followers: usize, scale: Scale) -> Result<()> {
    begin_table(followers);
    let pods = Pods::start(followers)?;
    let consul = Consul::start(followers)?;
    let following = pods.follow("file")?;
    // `sync` would wait for a temporary file, which stays open for writing.
    let folder = tempfile::tempdir()?;
    let original = folder.path().join("file");
    let mut ours = Figures::new();
    let mut theirs = Figures::new();
    for round in 0..scale.repeat {
        let mut our_round = Figures::new();
        let mut their_round = Figures::new();
        for version in 0..scale.count(VERSIONS) {
            let content = format!("{round:8}{version:8}").repeat(FILE_BYTES / 16);
            fs::write(&original, content)?;
            // The systems take turns in going first.
            for turn in version..version + 2 {
                sleep(PAUSE);
                if turn % 2 == 0 {
                    our_round.push(following.sync_ms(&original)?);
                } else {
                    their_round.push(consul.put_ms(&original)?);
                }
            }
        }
        ours.push(our_round.median());
        theirs.push(their_round.median());
    }
    println!("| a file of 100 KiB | overlay-daemon | {ours:.1} |");
    println!("| a file of 100 KiB | consul-template, with three Consul servers | {theirs:.1} |");
    Ok(())
}
