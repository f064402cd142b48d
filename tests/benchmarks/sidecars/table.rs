//! Prints a run, with a column for each load.

use std::time::Duration;

use super::usage::{Activity, Memory};
use crate::figures::percentile;

/// What was measured under one load. Memory is that at its end.
pub(super) struct Column {
    pub(super) title: String,
    pub(super) elapsed: Duration,
    /// For each message, from its request until the last subscriber had it. Sorted.
    pub(super) latencies_ms: Vec<f64>,
    pub(super) activity: Activity,
    pub(super) memory: Memory,
    /// What all daemons count against `limits.memory`.
    pub(super) budget_bytes: f64,
}

impl Column {
    fn per_second(&self, amount: f64) -> f64 {
        amount / self.elapsed.as_secs_f64()
    }

    /// NaN without messages.
    fn messages(&self) -> f64 {
        if self.latencies_ms.is_empty() { f64::NAN } else { self.latencies_ms.len() as f64 }
    }

    fn percent_of_core(&self, cpu: Duration) -> f64 {
        self.per_second(cpu.as_secs_f64()) * 100.0
    }
}

/// The figures of a run.
pub(super) struct Table {
    /// Sidecar processes.
    pub(super) processes: usize,
    /// Subscribers of these processes.
    pub(super) over_http: usize,
    /// All subscribers.
    pub(super) total: usize,
    /// The mesh before it had any.
    pub(super) alone: Column,
    pub(super) columns: Vec<Column>,
}

impl Table {
    pub(super) fn print(&self) {
        let [processes, over_http, total] = [self.processes, self.over_http, self.total].map(|count| count as f64);
        let alone = &self.alone;
        let micros = |cpu: Duration| cpu.as_secs_f64() * 1e6;
        let titles: Vec<&str> = self.columns.iter().map(|column| column.title.as_str()).collect();
        println!("| | {} |\n| --- |{}", titles.join(" | "), " --- |".repeat(titles.len()));
        self.row("messages a second that reached everybody", 1, |c| [c.per_second(c.messages())]);
        self.row("until the last has a message: p50, max ms", 0, |c| [50, 100].map(|p| percentile(&c.latencies_ms, p)));
        self.row("% of a core: sidecar processes, daemons, load generator", 1, |c| {
            [c.activity.sidecars, c.activity.daemons, c.activity.generator].map(|cpu| c.percent_of_core(cpu))
        });
        let each = |c: &Column| [micros(c.activity.sidecars) / over_http, micros(c.activity.daemons) / total];
        self.row("CPU µs a second for each subscriber: sidecar, daemons", 1, |c| each(c).map(|cpu| c.per_second(cpu)));
        self.row("CPU µs for each delivery: sidecar, daemons", 1, |c| each(c).map(|cpu| cpu / c.messages()));
        self.row("CPU ms for a message to all: sidecar processes, daemons", 1, |c| {
            [c.activity.sidecars, c.activity.daemons].map(|cpu| cpu.as_secs_f64() * 1e3 / c.messages())
        });
        self.row(
            "wake-ups a second of a sidecar",
            1,
            |c| [c.per_second(c.activity.sidecar_wakeups as f64) / processes],
        );
        self.row("KiB of a sidecar: private, PSS, RSS", 0, |Column { memory, .. }| {
            [memory.sidecars_private, memory.sidecars_proportional, memory.sidecars_resident]
                .map(|kib| kib as f64 / processes)
        });
        self.row("private KiB for each subscriber: sidecar, daemons", 1, |c| {
            let grown = c.memory.daemons_private as f64 - alone.memory.daemons_private as f64;
            [c.memory.sidecars_private as f64 / over_http, grown / total]
        });
        self.row("KiB of `limits.memory` for each subscriber", 1, |c| {
            [(c.budget_bytes - alone.budget_bytes) / 1_024.0 / total]
        });
        println!(
            "\nwithout subscribers the daemons take {:.1} % of a core (included above) and {} private KiB (not included)",
            alone.percent_of_core(alone.activity.daemons),
            alone.memory.daemons_private
        );
    }

    /// A cell with a figure that is NaN stays empty.
    fn row<const N: usize>(&self, title: &str, digits: usize, figures: impl Fn(&Column) -> [f64; N]) {
        let cell = |figures: [f64; N]| {
            if figures.iter().any(|figure| figure.is_nan()) {
                return String::new();
            }
            figures.map(|figure| format!("{figure:.digits$}")).join(", ")
        };
        println!("| {title} | {} |", self.columns.iter().map(figures).map(cell).collect::<Vec<_>>().join(" | "));
    }
}
