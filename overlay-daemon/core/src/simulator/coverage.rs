//! A check that never applies also never fails. So the checks count the cases that they have judged, and tests assert
//! that there were enough.

/// How many cases of each kind the checks have judged.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Coverage {
    /// Messages that an application had to get, and got. A message counts once for each application.
    pub(super) delivered: u64,
    /// Messages that it did not get, and for which it got a gap.
    pub(super) reported: u64,
    /// Messages that it lacks without a gap, each with an [`super::excuses::Exemption`].
    pub(super) exempt: u64,
    pub(super) gaps: u64,
    /// Gaps that say how many messages were lost.
    pub(super) counted_gaps: u64,
    /// Old messages that a new subscription must not get, and did not.
    pub(super) history: u64,
    pub(super) resumptions: u64,
    /// Messages whose flow a full table may have evicted.
    pub(super) beyond_full_table: u64,
    /// Moments at which the applications of a sidecar had to share one feed.
    pub(super) shared_feeds: u64,
    /// Moments at which a subscription had to say that it is current.
    pub(super) current: u64,
    /// Those of them at which a daemon was away.
    pub(super) current_without_one: u64,
    /// Moments at which a subscription had to say that it is not current.
    pub(super) not_current: u64,
    /// Positions whose length was checked in a settled mesh.
    pub(super) short_positions: u64,
    /// Pings that idle daemons have sent.
    pub(super) idle_pings: u64,
    /// Large messages that have asked before their upload.
    pub(super) probes: u64,
    /// Messages that were refused because their token could not be read, and because it had expired.
    pub(super) unreadable_tokens: u64,
    pub(super) expired_tokens: u64,
    /// Tokens that have expired while a message had no answer.
    pub(super) expiries_in_flight: u64,
}

impl std::ops::AddAssign for Coverage {
    fn add_assign(&mut self, other: Self) {
        self.delivered += other.delivered;
        self.reported += other.reported;
        self.exempt += other.exempt;
        self.gaps += other.gaps;
        self.counted_gaps += other.counted_gaps;
        self.history += other.history;
        self.resumptions += other.resumptions;
        self.beyond_full_table += other.beyond_full_table;
        self.shared_feeds += other.shared_feeds;
        self.current += other.current;
        self.current_without_one += other.current_without_one;
        self.not_current += other.not_current;
        self.short_positions += other.short_positions;
        self.idle_pings += other.idle_pings;
        self.probes += other.probes;
        self.unreadable_tokens += other.unreadable_tokens;
        self.expired_tokens += other.expired_tokens;
        self.expiries_in_flight += other.expiries_in_flight;
    }
}
