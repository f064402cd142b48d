//! A subscription that never said that it is current would pass every check of completeness. One that always said so
//! would pass them as long as nobody publishes. So this module checks the state itself, against the real faults.
//!
//! - A subscription must not be current if its daemon has been silent, or has had a blind spot, for [`CURRENT_MS`].
//! - Once the links have recovered and at most one daemon is away, it must be current.
//! - In a settled mesh, its position must be short, and the applications of a sidecar must share one feed.

use overlay_protocol::counts::Cause;

use super::application::{Application, checked_text};
use super::connectivity::Connectivity;
use super::ground_truth::{CURRENT_MS, GroundTruth, Message, RECOVERY_MS};
use super::network::Host;
use super::subscriber::Subscriber;

/// A subscription that has just come to a daemon may still say for this long what was true before.
const ARRIVAL_MS: u64 = 2_000;
/// In a whole mesh, a new subscription is current after this time.
pub(super) const CATCH_UP_MS: u64 = 15_000;
/// A position leaves out retired origins once its daemon has been current for 10 s. An idle subscription learns of that with
/// its next ping.
const SHORTENING_MS: u64 = 15_000;
/// The length of a position in a settled mesh of five, at most.
const MAX_SETTLED_POSITION_BYTES: usize = 200;
/// What each further member adds to that: a count of 16 bytes, in base64.
const BYTES_PER_MEMBER: usize = 22;

/// The checks of one moment.
pub(super) struct Audit<'a> {
    pub(super) now: u64,
    /// The size of the mesh.
    pub(super) members: usize,
    pub(super) connectivity: &'a Connectivity,
    pub(super) truth: &'a mut GroundTruth,
}

impl Audit<'_> {
    /// Checks each application of a process that has a subscription.
    pub(super) fn check(&mut self, subscriber: &mut Subscriber) {
        let may_lack_sessions = subscriber.may_lack_sessions(self.truth);
        self.check_sharing(subscriber);
        for index in 0..subscriber.applications.len() {
            let Some(feed) = subscriber.applications[index].feed() else { continue };
            subscriber.applications[index].checker.check_completeness(self.now, self.truth);

            let application = &subscriber.applications[index];
            let now = self.now;
            if application.pause.excuses(now) {
                continue;
            }
            let connection = &subscriber.upstream.feeds[&feed].connection;
            let name = &application.checker.name;
            let is_current = application.checker.is_current;
            let has_arrived = connection.started_at + ARRIVAL_MS <= now;
            let daemon = if has_arrived { connection.daemon() } else { None };

            let must_notice_silence = connection.received_at + CURRENT_MS <= now;
            if must_notice_silence || daemon.is_some_and(|daemon| self.must_notice_blind_spot(daemon)) {
                assert!(!is_current, "{now}: {name} at daemon {daemon:?} is still current");
                self.truth.coverage.not_current += 1;
            }
            let takes_turns = subscriber.takes_turns(index, now.saturating_sub(CATCH_UP_MS));
            let has_caught_up = application.reads_since() + CATCH_UP_MS <= now && !takes_turns;
            // A wall clock that jumps ahead looks like a sleep of the machine. The daemon's next frame must end that doubt.
            let is_behind = application.cause() == Some(Cause::Behind);
            let may_have_slept = is_behind && application.was_clock_set_ahead(connection.received_at);
            let can_be_current = has_caught_up && !may_lack_sessions && !may_have_slept;
            if can_be_current && self.connectivity.must_be_current(&connection.addresses, now) {
                assert!(is_current, "{now}: {name} at daemon {daemon:?} is not current: {:?}", application.doubt);
                self.truth.coverage.current += 1;
                if self.connectivity.is_settled(now) {
                    self.check_settled_position(subscriber, index);
                } else {
                    self.truth.coverage.current_without_one += 1;
                }
            }
        }
    }

    fn check_sharing(&mut self, subscriber: &Subscriber) {
        let now = self.now;
        let has_caught_up = |application: &Application| application.reads_since() + RECOVERY_MS <= now;
        let have_all_caught_up = subscriber.applications.iter().all(has_caught_up);
        // Before the first message, nothing shows that two daemons are of the same mesh.
        let is_counted = |message: &Message| {
            message.holders.is_subset_of(self.truth.living)
                && message.accepted_at.is_some_and(|at| at + RECOVERY_MS <= now)
        };
        let must_share = subscriber.is_sidecar && have_all_caught_up && self.connectivity.is_settled(now);
        if must_share && !self.truth.has_too_many_origins() && self.truth.messages.iter().any(is_counted) {
            let feeds: Vec<_> = subscriber.upstream.feeds.keys().collect();
            assert!(feeds.len() <= 1, "{now}: sidecar {} has the feeds {feeds:?}", subscriber.upstream.settings.host);
            self.truth.coverage.shared_feeds += 1;
        }
    }

    fn must_notice_blind_spot(&self, daemon: Host) -> bool {
        self.connectivity.blind_since(daemon).is_some_and(|since| self.truth.noticed_by(since) <= self.now)
    }

    fn check_settled_position(&mut self, subscriber: &Subscriber, index: usize) {
        if self.now < subscriber.applications[index].current_since + SHORTENING_MS {
            return;
        }
        let position = subscriber.position(index, self.now).unwrap();
        let bytes = checked_text(&position).len();
        let max_bytes = MAX_SETTLED_POSITION_BYTES + BYTES_PER_MEMBER * self.members.saturating_sub(5);
        let name = &subscriber.applications[index].checker.name;
        assert!(bytes <= max_bytes, "{}: {name} has {bytes} bytes: {position:?}", self.now);
        self.truth.coverage.short_positions += 1;
    }
}
