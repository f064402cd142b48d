//! Thin links: how much of the offered load crosses one, and how a receiver behind one catches up after an outage.
//!
//! Each measurement has a network and processes of its own. The links are the bottleneck, so measurements run side by
//! side.

mod systems;
mod history;
mod load;

use std::time::Duration;
use std::{panic, thread};

use anyhow::{Context as _, Result};
use clap::ValueEnum;

use self::history::History;
use self::load::Scenario;
use self::systems::Kind;
use crate::Scale;
use crate::figures::{Grouped, print_head};
use crate::machine::CpuTicks;

/// The offered payload, in percent of the link's rate.
const LOADS: [u32; 4] = [50, 100, 200, 400];
/// The time in which queues fill, before a measurement or an outage.
const WARM_UP: Duration = Duration::from_secs(10);
const OVERLOAD_SPAN: Duration = Duration::from_secs(60);
const OUTAGE: Duration = Duration::from_secs(10);
const RECOVERY_SPAN: Duration = Duration::from_secs(120);

#[derive(Clone, clap::Args)]
pub(crate) struct Options {
    /// Only these tables
    #[arg(long, value_enum, value_delimiter = ',', value_name = "TABLE,...", default_value = "overload,outage")]
    tables: Vec<Table>,
    /// Only these sizes of messages, in the table `overload`
    #[arg(long, value_enum, value_delimiter = ',', value_name = "SIZE,...", default_value = "1KiB,60kB,1MiB")]
    sizes: Vec<Size>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Table {
    /// Two servers, with half to four times the load that their link carries
    Overload,
    /// Five servers, of which one is behind a link that fails for 10 s
    Outage,
}

#[derive(Clone, Copy, ValueEnum)]
enum Size {
    #[value(name = "1KiB")]
    Small,
    #[value(name = "60kB")]
    Medium,
    #[value(name = "1MiB")]
    Large,
}

impl Size {
    fn name(self) -> &'static str {
        match self {
            Self::Small => "1 KiB",
            Self::Medium => "60 kB",
            Self::Large => "1 MiB",
        }
    }

    fn bytes(self) -> usize {
        match self {
            Self::Small => 1 << 10,
            Self::Medium => 60_000,
            Self::Large => 1 << 20,
        }
    }

    /// A link that carries more than one message a second, and fewer than a session may publish by default.
    fn link_mbit(self) -> u32 {
        match self {
            Self::Small => 1,
            Self::Medium => 2,
            Self::Large => 10,
        }
    }
}

/// Runs the benchmark and prints its tables.
pub(crate) fn rows(options: &Options, scale: Scale) -> Result<()> {
    thread::scope(|scope| {
        let outage = options.tables.contains(&Table::Outage).then(|| scope.spawn(|| measure_outage(scale)));
        if options.tables.contains(&Table::Overload) {
            print_overload(&options.sizes, scale)?;
        }
        if let Some(outage) = outage {
            print_outage(&join(outage)?);
        }
        Ok(())
    })
}

fn join<T>(thread: thread::ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|payload| panic::resume_unwind(payload))
}

/// Runs a scenario with each of [`Kind::ALL`], side by side.
fn compare(scenario: Scenario) -> Result<[History; 3]> {
    let run = |kind: Kind| scenario.run(kind).with_context(|| format!("{}, {scenario:?}", kind.name()));
    let [overlay, nats, copy] = thread::scope(|scope| Kind::ALL.map(|kind| scope.spawn(move || run(kind))).map(join));
    Ok([overlay?, nats?, copy?])
}

fn print_overload(sizes: &[Size], scale: Scale) -> Result<()> {
    println!();
    print_head(&[
        "message",
        "link",
        "offered",
        "TCP copy: delivered",
        "nats-server: delivered",
        "overlay: delivered",
        "overlay: share of the TCP copy",
        "overlay: answers 429",
        "overlay: other errors",
        "overlay: missing",
        "nats-server: missing",
    ]);
    let mut utilisations = Vec::new();
    for size in sizes {
        let scenarios = LOADS.map(|offered_percent| Scenario {
            servers: 2,
            link_mbit: size.link_mbit(),
            message_bytes: size.bytes(),
            offered_percent,
            warm_up: WARM_UP,
            outage: None,
            span: scale.time(OVERLOAD_SPAN),
        });
        let ticks = CpuTicks::read()?;
        let results = thread::scope(|scope| scenarios.map(|scenario| scope.spawn(move || compare(scenario))).map(join));
        utilisations.push(format!("{:.0} % at {}", CpuTicks::read()?.busy_percent_since(ticks), size.name()));
        for (scenario, histories) in scenarios.iter().zip(results) {
            println!("| {} | {} |", size.name(), overload_cells(scenario, &histories?));
        }
    }
    println!("\nThe processors' utilisation was {}.", utilisations.join(", "));
    Ok(())
}

fn overload_cells(scenario: &Scenario, [overlay, nats, copy]: &[History; 3]) -> String {
    let delivered = |history: &History| format!("{:.0} %", 100.0 * history.delivery_rate() / scenario.capacity());
    let cells = [
        format!("{} Mbit/s", scenario.link_mbit),
        format!("{} %", scenario.offered_percent),
        delivered(copy),
        delivered(nats),
        delivered(overlay),
        format!("{:.0} %", 100.0 * overlay.delivery_rate() / copy.delivery_rate()),
        Grouped(overlay.throttled() as f64).to_string(),
        Grouped(overlay.failed() as f64).to_string(),
        missing_cell(overlay),
        missing_cell(nats),
    ];
    cells.join(" | ")
}

fn missing_cell(history: &History) -> String {
    format!("{} of {}", Grouped(history.missing() as f64), Grouped(history.accepted() as f64))
}

fn measure_outage(scale: Scale) -> Result<[History; 3]> {
    compare(Scenario {
        servers: 5,
        link_mbit: 20,
        message_bytes: Size::Large.bytes(),
        offered_percent: 50,
        warm_up: WARM_UP,
        outage: Some(OUTAGE),
        span: scale.time(RECOVERY_SPAN),
    })
}

fn print_outage(histories: &[History; 3]) {
    println!();
    print_head(&["system", "s to catch up", "copies on the link", "not accepted", "missing"]);
    for (kind, history) in Kind::ALL.iter().zip(histories) {
        let catch_up = match history.catch_up_time() {
            Some(time) => format!("{:.1}", time.as_secs_f64()),
            None => format!("not within {:.0}", history.span().as_secs_f64()),
        };
        let copies = history.link_bytes_per_delivery() / Size::Large.bytes() as f64;
        let not_accepted = history.throttled() + history.failed();
        println!("| {} | {catch_up} | {copies:.2} | {not_accepted} | {} |", kind.name(), missing_cell(history));
    }
}
