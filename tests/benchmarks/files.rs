//! Files to many followers: folders beside rsync, or a ConfigMap on a real node. All programs share all cores.

mod arrival;
mod pods;
mod ssh;
mod rsync;
mod folders;
mod startup;
mod cluster;

use anyhow::Result;
use clap::{Args, value_parser};

use crate::Scale;

const FILE_BYTES: usize = 100 << 10;

#[derive(Clone, Args)]
pub(crate) struct Options {
    /// Only these systems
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
    /// Measure from `kubectl apply` to the pods of a real node instead, beside ConfigMap volumes. It needs root
    #[arg(long)]
    cluster: bool,
    /// With --cluster, measure only the start and the memory of pods
    #[arg(long, requires = "cluster")]
    startup: bool,
}

pub(crate) fn rows(options: &Options, scale: Scale) -> Result<()> {
    if options.startup {
        return startup::rows(&cluster::start_for_reloader()?, scale);
    }
    if options.cluster {
        return cluster::rows(scale);
    }
    folders::rows(options, scale)
}
