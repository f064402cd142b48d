//! Compares a sidecar's count with what it really holds, so that a record which nobody counts shows in a test.

use anyhow::{Context, Result, ensure};
use overlay_tests::http;

use crate::programs::Sidecar;

/// Uncounted memory may take this share of the budget.
const MAX_UNCOUNTED_SHARE: f64 = 0.1;

/// Whether the sidecars were built to see only a quarter of their count.
pub(crate) fn is_undercounted() -> bool {
    std::env::var_os("OVERLAY_UNDERCOUNT").is_some()
}

/// What a sidecar says about its memory, at one moment.
#[derive(Debug)]
pub(crate) struct Figures {
    pub(crate) counted: f64,
    pub(crate) held: f64,
    budget: f64,
    pub(crate) disconnects: f64,
}

impl Figures {
    pub(crate) fn of(sidecar: &Sidecar) -> Result<Self> {
        let log = sidecar.process.log();
        let address = log.lines().find_map(|line| line.strip_prefix("metrics on http://")?.strip_suffix("/metrics"));
        let text = http::get(address.context("the sidecar serves no metrics")?.parse()?, "/metrics")?.body;
        let metric = |name| http::metric_sum(&text, &format!("overlay_sidecar_memory_{name}")).context(name);
        Ok(Self {
            counted: metric("bytes")? - metric("uncounted_bytes")?,
            held: metric("held_bytes")?,
            budget: metric("budget_bytes")?,
            disconnects: metric("disconnects_total")?,
        })
    }
}

/// Fails if the sidecar holds much that it doesn't count.
pub(crate) fn ensure_complete(sidecar: &Sidecar) -> Result<()> {
    let figures = Figures::of(sidecar)?;
    let share = (figures.held - figures.counted) / figures.budget;
    ensure!(share <= MAX_UNCOUNTED_SHARE || is_undercounted(), "{share:.2} of the budget is uncounted: {figures:?}");
    Ok(())
}
