//! A mesh that reports each loss keeps its promise of completeness, and may still be useless. So under load, a full log
//! excuses a gap only at an impaired daemon. All other subscribers must get every accepted message, and soon.

use std::ops::Range;

use super::figures::Figures;
use super::scene::{FAST_LINK, Mesh, Scene};
use crate::seeds::for_each_seed;
use crate::simulator::load::DEFAULT_TIMEOUT_MS;

/// How long a subscriber may need to catch up, after the load or an impairment has ended. It is twice the time that a
/// full default log needs through one session with a cap of 16, in frames of 64 KiB.
const MAX_CATCH_UP_MS: u64 = 64_000;

/// Fewer seeds are run only to repeat a failure.
const MIN_SEEDS_FOR_MEAN: usize = 10;

/// The limits for the [`Figures`] of the same names.
#[derive(Clone, Copy)]
pub(super) struct Bounds {
    pub(super) useful_percent: f64,
    pub(super) rate: f64,
    pub(super) copies_in: f64,
    pub(super) copies_out: f64,
    pub(super) lag_ms: u64,
    pub(super) steady_lag_ms: u64,
    pub(super) recovery_ms: u64,
    pub(super) steady_ms: u64,
    pub(super) large_ms: u64,
    pub(super) value_ms: u64,
    pub(super) stall_ms: u64,
    pub(super) unready: usize,
}

impl Bounds {
    /// For publishers that offer too much. One copy of each message in each session would make all of a session's
    /// capacity useful, whatever the mesh. The rest is the allowance for throttling that sets in and ends late.
    pub(super) const OVERLOAD: Self = Self {
        useful_percent: 60.0,
        rate: 0.0,
        copies_in: f64::INFINITY,
        copies_out: f64::INFINITY,
        lag_ms: u64::MAX,
        steady_lag_ms: u64::MAX,
        recovery_ms: 20_000,
        steady_ms: DEFAULT_TIMEOUT_MS,
        large_ms: DEFAULT_TIMEOUT_MS,
        value_ms: DEFAULT_TIMEOUT_MS,
        stall_ms: 3 * DEFAULT_TIMEOUT_MS,
        unready: usize::MAX,
    };
    /// For publishers that offer less than the mesh carries.
    pub(super) const WITHIN_CAPACITY: Self = Self { useful_percent: 0.0, ..Self::OVERLOAD };

    /// For one random scene. [`judge_seeds`] asks more of their mean.
    pub(super) fn drawn(mesh: Mesh) -> Self {
        // Each session may carry one copy. One more stands for what is on its way when the measurement ends.
        let copies = mesh.peers() as f64 + 1.0;
        Self { useful_percent: 40.0, copies_in: copies, copies_out: 1.5 * copies, ..Self::OVERLOAD }
    }

    fn violations(self, figures: &Figures) -> Vec<&'static str> {
        let checks = [
            ("useful", figures.useful_percent >= self.useful_percent && figures.rate >= self.rate),
            ("copies", figures.copies_in <= self.copies_in && figures.copies_out <= self.copies_out),
            ("missing", figures.missing == 0),
            ("gaps", figures.gaps == 0),
            ("lag", figures.lag_ms <= self.lag_ms),
            ("steady lag", figures.steady_lag_ms <= self.steady_lag_ms),
            ("recovery", figures.recovery_ms <= self.recovery_ms),
            ("steady", figures.steady_ms <= self.steady_ms),
            ("large", figures.large_ms <= self.large_ms),
            ("value", figures.value_ms <= self.value_ms),
            ("stall", figures.stall_ms <= self.stall_ms),
            ("unready", figures.unready <= self.unready),
        ];
        checks.into_iter().filter(|(_, holds)| !holds).map(|(name, _)| name).collect()
    }
}

/// Runs a random scene for each seed, and judges the use of links and the delays of quiet applications over all of them.
pub(super) fn judge_seeds(seeds: Range<u64>, run: fn(u64) -> Figures) {
    let mut all = Vec::new();
    for_each_seed(seeds, |seed| all.push(run(seed)));
    let mean = |figure: fn(&Figures) -> f64| all.iter().map(figure).sum::<f64>() / all.len() as f64;
    // A scene that uses several sessions must not make up for the others.
    let useful_percent = mean(|figures| figures.useful_percent.min(100.0));
    let copies_in = mean(|figures| figures.copies_in);
    let small_ms = mean(|figures| (figures.steady_ms + figures.steady_lag_ms) as f64);
    let large_ms = mean(|figures| figures.large_ms as f64);
    eprintln!(
        "the mean of {} seeds: useful {useful_percent:.0} %, copies in {copies_in:.2}, small {small_ms:.0} ms, large {large_ms:.0} ms",
        all.len()
    );
    if all.len() >= MIN_SEEDS_FOR_MEAN {
        assert!(useful_percent >= 70.0, "links are idle");
        assert!(copies_in <= 1.3, "links carry needless copies");
        assert!(small_ms.max(large_ms) <= DEFAULT_TIMEOUT_MS as f64, "quiet applications wait");
    }
}

impl Scene {
    /// Ends the load, prints the figures and checks them. Then the whole mesh must recover and go quiet.
    pub(super) fn judge(mut self, bounds: Bounds) -> Figures {
        for publisher in self.world.publishers.values_mut() {
            publisher.exit(&mut self.world.network);
        }
        let deadline = self.world.now() + bounds.recovery_ms;
        while !self.has_recovered() && self.world.now() <= deadline {
            self.world.run(250);
        }
        let figures = self.figures();
        let violations = bounds.violations(&figures);
        eprintln!("{}: {figures}; out of bounds: {violations:?}", self.name);
        assert!(violations.is_empty(), "{}: {violations:?}", self.name);
        assert!(figures.copies_in > 0.0, "no message was seen on the wire");

        self.end_impairments();
        self.world.is_overloaded = false;
        self.world.truth.congested_hops = 1;
        self.world.update_connectivity();
        let coverage = self.world.finish();
        assert_eq!(coverage.exempt, 0);
        for daemon in self.healthy() {
            let gaps = &self.checker(daemon).gaps;
            assert!(gaps.is_empty(), "the subscriber at daemon {daemon} gets late gaps: {gaps:?}");
            let lost = self.world.daemons[&daemon].core.gossip_stats().lost;
            assert_eq!(lost, 0, "daemon {daemon} counts losses");
        }
        figures
    }

    /// Two impaired daemons may be a blind spot of the others, whose subscribers then can't be current.
    fn has_recovered(&self) -> bool {
        let healthy = self.healthy();
        let must_be_current = healthy.len() + 1 >= self.mesh.daemons;
        healthy.into_iter().all(|daemon| {
            let has_values = self.values.iter().all(|(key, _)| self.value_arrival(daemon, key).is_some());
            let is_in_doubt = must_be_current && !self.checker(daemon).is_current;
            has_values && !is_in_doubt && self.missing(daemon).next().is_none()
        })
    }

    fn end_impairments(&mut self) {
        self.world.heal();
        self.world.unpause_all();
        self.world.network.reshape_all(FAST_LINK);
        let deadline = self.world.now() + MAX_CATCH_UP_MS;
        while let Some(daemon) = (0..self.mesh.daemons).find(|daemon| !self.checker(*daemon).is_current) {
            assert!(self.world.now() < deadline, "the subscriber at daemon {daemon} does not catch up");
            self.world.run(1_000);
        }
    }
}
