//! A mesh that reports each loss keeps its promise of completeness, and may still be useless. So under load, a full log
//! excuses a gap only at an impaired daemon. All other subscribers must get every accepted message, and soon.

use super::figures::Figures;
use super::scene::{FAST_LINK, Scene};
use crate::simulator::load::DEFAULT_TIMEOUT_MS;

/// How long a subscriber may need to catch up, after the load or an impairment has ended. It is twice the time that a
/// full default log needs through one session with a cap of 16, in frames of 64 KiB.
const MAX_CATCH_UP_MS: u64 = 64_000;

/// The limits for the [`Figures`] of the same names.
#[derive(Clone, Copy)]
pub(super) struct Bounds {
    pub(super) useful_percent: f64,
    pub(super) rate: f64,
    pub(super) copies_in: f64,
    pub(super) copies_out: f64,
    pub(super) lag_ms: u64,
    pub(super) recovery_ms: u64,
    pub(super) steady_ms: u64,
    pub(super) large_ms: u64,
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
        recovery_ms: 20_000,
        steady_ms: DEFAULT_TIMEOUT_MS,
        large_ms: DEFAULT_TIMEOUT_MS,
        stall_ms: 3 * DEFAULT_TIMEOUT_MS,
        unready: usize::MAX,
    };
    /// For publishers that offer less than the mesh carries.
    pub(super) const WITHIN_CAPACITY: Self = Self { useful_percent: 0.0, ..Self::OVERLOAD };

    fn violations(self, figures: &Figures) -> Vec<&'static str> {
        let checks = [
            ("useful", figures.useful_percent >= self.useful_percent && figures.rate >= self.rate),
            ("copies", figures.copies_in <= self.copies_in && figures.copies_out <= self.copies_out),
            ("missing", figures.missing == 0),
            ("gaps", figures.gaps == 0),
            ("lag", figures.lag_ms <= self.lag_ms),
            ("recovery", figures.recovery_ms <= self.recovery_ms),
            ("steady", figures.steady_ms <= self.steady_ms),
            ("large", figures.large_ms <= self.large_ms),
            ("value", figures.value_ms <= DEFAULT_TIMEOUT_MS),
            ("stall", figures.stall_ms <= self.stall_ms),
            ("unready", figures.unready <= self.unready),
        ];
        checks.into_iter().filter(|(_, holds)| !holds).map(|(name, _)| name).collect()
    }
}

impl Scene {
    /// Ends the load, prints the figures and checks them. Then the whole mesh must recover and go quiet.
    pub(super) fn judge(mut self, bounds: Bounds) {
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
            let lost = self.world.daemons[&daemon].node.gossip_stats().lost;
            assert_eq!(lost, 0, "daemon {daemon} counts losses");
        }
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
