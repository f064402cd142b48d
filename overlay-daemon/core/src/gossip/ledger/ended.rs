//! An origin that has ended sends nothing more. If daemons kept waiting for its missing messages they would never be
//! current again, and if positions kept listing it they would grow for ever. So a daemon takes two steps.
//!
//! 1. It reports the messages as lost that somebody had and that no peer offers any more.
//! 2. Once the origin is complete, it retires it.
//!
//! Both steps wait for at least [`SPREAD_MS`] after the last news of the origin, because more news may be on its way
//! and make them unnecessary.
//!
//! An origin that is only missing may never return either, so it gets the first step too. It is not retired, because
//! its last row says with whom it may still accept messages.

use std::collections::BTreeMap;

use overlay_protocol::counts::Serial;
use overlay_protocol::identity::Incarnation;
use overlay_protocol::record::{Retirement, Trace};
use overlay_protocol::time::Millis;

use super::origin_table::OriginTable;
use super::peer_snapshot::PeerSnapshot;
use super::sequence::Sequence;

/// How long news may take to spread through a mesh.
pub(super) const SPREAD_MS: u64 = 5_000;
/// Except over Tor, a daemon notices within this time that it is cut off.
pub(super) const CUT_DETECTION_MS: u64 = 10_000;
/// The most lost numbers that get a slot each in one review, which keeps the messages before them in place. More are
/// skipped all at once.
const MAX_LOST_SLOTS: u64 = 1_024;

/// What this daemon knows of an ended origin. Any change of it is news.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct OriginState {
    /// See [`Sequence::have`].
    have: u64,
    /// See [`Sequence::heard`].
    heard: u64,
    /// Whether a peer offers numbers that this daemon lacks.
    is_offered: bool,
    /// The version of its last row. A peer that returns can bring a later one, even right after the retirement.
    ///
    /// None without a row, and while the origin is only missing, since it may then go on writing rows for ever.
    last_row: Option<u64>,
    /// Whether its retirement comes with a gap.
    is_gap_due: bool,
}

impl OriginState {
    fn of(origin: Incarnation, sequence: &Sequence, table: &OriginTable, snapshot: &PeerSnapshot) -> Self {
        let reachability = table.membership.reachability();
        let last_row = if reachability.ended.contains(&origin) { table.membership.row(origin) } else { None };
        Self {
            have: sequence.have(),
            heard: sequence.heard(),
            is_offered: snapshot.offers.contains_key(&origin),
            last_row: last_row.map(|row| row.version),
            is_gap_due: reachability.gap_due.contains(&origin),
        }
    }
}

/// How far an ended origin has come.
#[derive(Clone, Copy, Debug)]
struct LastProgress {
    state: OriginState,
    /// When the origin ended, or when the last news of it came.
    at: Millis,
}

/// The origins that have ended and are not yet retired with all of their numbers.
#[derive(Debug, Default)]
pub(super) struct EndedOrigins {
    origins: BTreeMap<Incarnation, LastProgress>,
    joint_losses: u64,
}

impl EndedOrigins {
    /// How often this daemon has reported a gap because two peers went out of reach together.
    pub(super) fn joint_losses(&self) -> u64 {
        self.joint_losses
    }

    /// Finds the origins that have ended. While the mesh is split, there is no way to tell, and all waits begin anew.
    /// The reachability must be up to date.
    pub(super) fn update(&mut self, table: &mut OriginTable, snapshot: &PeerSnapshot, now: Millis) {
        let before = std::mem::take(&mut self.origins);
        let reachability = table.membership.reachability();
        if reachability.is_split {
            return;
        }
        // Only an origin with a count can be retired.
        for origin in &reachability.only_named {
            table.sequences.admit(*origin);
        }
        for origin in table.unreachable_listed_origins() {
            let Some(sequence) = table.sequences.get(origin) else { continue };
            if !has_ended(origin, sequence, table) {
                continue;
            }
            let state = OriginState::of(origin, sequence, table, snapshot);
            let progress = match before.get(&origin) {
                Some(progress) if progress.state == state => *progress,
                _ => LastProgress { state, at: now },
            };
            self.origins.insert(origin, progress);
        }
    }

    /// Reports the missing messages that no peer offers as lost. It waits as long as old messages keep arriving.
    pub(super) fn give_up_missing(&mut self, table: &mut OriginTable, old_message_at: Millis, now: Millis) {
        let sequences = &mut table.sequences;
        let mut slots_left = MAX_LOST_SLOTS;
        for (&origin, progress) in &mut self.origins {
            let heard = progress.state.heard;
            let missing = heard.saturating_sub(progress.state.have);
            let quiet_ms = now.since(progress.at.max(old_message_at));
            // A missing origin's second holder may be behind a cut that is not noticed yet, and both may return.
            let may_return = table.membership.reachability().missing.contains(&origin);
            let wait_ms = if may_return { CUT_DETECTION_MS } else { SPREAD_MS };
            if missing == 0 || progress.state.is_offered || quiet_ms < wait_ms {
                continue;
            }
            if missing <= slots_left {
                slots_left -= missing;
                while sequences.have(origin) < heard {
                    sequences.push_lost(origin, None, now);
                }
            } else {
                let any_topic = Trace { topic: None, number: heard, age_ms: 0 };
                sequences.skip(Serial { origin, number: heard }, &[any_topic], now);
            }
            // What this daemon has done itself is no news.
            progress.state.have = sequences.have(origin);
            progress.state.heard = sequences.get(origin).map_or(0, Sequence::heard);
        }
    }

    /// Retires the origins that are complete, and of which nothing more can come.
    pub(super) fn retire_due(&mut self, table: &mut OriginTable, now: Millis) {
        let due = self.due_for_retirement(table, now);
        let gap_due = &table.membership.reachability().gap_due;
        if due.iter().any(|origin| gap_due.contains(origin)) {
            // Two peers are out of reach, and nobody knows which messages only they had. The loss gets a number of
            // this daemon's own origin, so that every subscription comes to it and gets a gap.
            let own = table.sequences.own();
            table.sequences.push_lost(own, None, now);
            table.sequences.declare_accepted(table.sequences.have(own));
            self.joint_losses += 1;
        }
        for origin in due {
            let retirement = Retirement {
                entry: table.sequences.next_serial(),
                last: Serial { origin, number: table.sequences.have(origin) },
                version: table.membership.row(origin).map_or(0, |row| row.version),
                generation: table.retirements.next_generation(),
                is_settled: false,
            };
            table.add_retirement(retirement, now);
        }
    }

    fn due_for_retirement(&self, table: &OriginTable, now: Millis) -> Vec<Incarnation> {
        let reachability = table.membership.reachability();
        // The daemon with the lowest id goes first. Each of the others steps in only if all before it have failed to.
        let wait_ms = SPREAD_MS * (1 + reachability.rank);
        let mut due = Vec::new();
        for (&origin, progress) in &self.origins {
            let is_complete = table.sequences.get(origin).is_some_and(|sequence| sequence.logged() >= sequence.heard());
            let more_may_come = reachability.report_pending.contains(&origin) || reachability.missing.contains(&origin);
            if is_complete && !more_may_come && now.since(progress.at) >= wait_ms {
                due.push(origin);
            }
        }
        due
    }
}

/// Whether an origin has ended, and something remains to be done about it.
fn has_ended(origin: Incarnation, sequence: &Sequence, table: &OriginTable) -> bool {
    let reachability = table.membership.reachability();
    let lacks_messages = sequence.have() < sequence.heard();
    if !table.membership.has_row(origin) {
        let is_fully_retired =
            table.retirements.of(origin).any(|retirement| retirement.last.number >= sequence.heard());
        return lacks_messages || !is_fully_retired;
    }
    if reachability.missing.contains(&origin) {
        // It may come back, so it is not retired. But its missing messages must not keep the mesh behind until then.
        return lacks_messages;
    }
    reachability.ended.contains(&origin)
}
