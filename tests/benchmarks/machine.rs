//! The machine: its cores for servers and load generator, and its description for the results.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// A core for the servers and one for the load generator.
pub(crate) struct Cores {
    servers: usize,
    generator: usize,
}

impl Cores {
    /// Chooses the first and the last core that this process may use.
    pub(crate) fn find() -> Result<Self> {
        let allowed = sched_getaffinity(None)?;
        let cores: Vec<usize> = (0..CpuSet::MAX_CPU).filter(|core| allowed.is_set(*core)).collect();
        ensure!(cores.len() >= 2, "two cores are needed");
        Ok(Self { servers: cores[0], generator: cores[cores.len() - 1] })
    }

    /// Runs `start` on the core of the servers. Processes that it starts stay there.
    pub(crate) fn start_servers<T>(&self, start: impl FnOnce() -> Result<T>) -> Result<T> {
        pin(self.servers)?;
        let started = start();
        pin(self.generator)?;
        started
    }
}

fn pin(core: usize) -> Result<()> {
    let mut set = CpuSet::new();
    set.set(core);
    sched_setaffinity(None, &set).context("sched_setaffinity")
}

/// The time of all processors since the machine has started.
#[derive(Clone, Copy)]
pub(crate) struct CpuTicks {
    idle: u64,
    total: u64,
}

impl CpuTicks {
    pub(crate) fn read() -> Result<Self> {
        let text = fs::read_to_string("/proc/stat")?;
        let ticks: Vec<u64> = text.split_whitespace().skip(1).map_while(|word| word.parse().ok()).collect();
        let [user, nice, system, idle, iowait, irq, softirq, steal] = *ticks.first_chunk().context("/proc/stat")?;
        Ok(Self { idle: idle + iowait, total: user + nice + system + idle + iowait + irq + softirq + steal })
    }

    pub(crate) fn busy_percent_since(self, earlier: Self) -> f64 {
        100.0 - 100.0 * self.idle.saturating_sub(earlier.idle) as f64 / (self.total - earlier.total) as f64
    }
}

/// Processors, memory, kernel, compiler and load average.
pub(crate) fn describe() -> String {
    let field = |path: &str, name: &str| -> Option<String> {
        let text = fs::read_to_string(path).ok()?;
        let line = text.lines().find(|line| line.starts_with(name))?;
        Some(line.split_once(':')?.1.trim().to_owned())
    };
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let model = field("/proc/cpuinfo", "model name").unwrap_or_default();
    let memory = field("/proc/meminfo", "MemTotal").unwrap_or_default();
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let rust = overlay_tests::programs::command("rustc").arg("--version").output().ok();
    let rust = rust.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned()).unwrap_or_default();
    format!(
        "{cores} of {model}, {memory}, Linux {}, {rust}; load average at the start {}",
        kernel.trim(),
        load.split(' ').next().unwrap_or_default()
    )
}
