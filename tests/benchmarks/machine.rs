//! The machine: the load of its processors, and its description for the results.

use std::fs;

use anyhow::{Context as _, Result};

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
