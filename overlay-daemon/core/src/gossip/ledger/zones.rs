//! Turns the rule for zones on and off, although daemons get their peers files at different times, or behind a cut.
//!
//! The zone in a row says two things. Its daemon lets no peer in that zone confirm a write. And it *relies* on the zones
//! in other rows, and so stays current while a whole zone is out of reach.
//!
//! A daemon that is cut off can't tell the others that it has dropped the rule. So it only stops relying at first, and
//! obeys the rule for as long as any row has a zone.

use std::borrow::Cow;

use overlay_protocol::identity::Incarnation;
use overlay_protocol::record::{Row, Stage};

use super::reachability::Reachability;
use super::rows::Rows;

/// Whether a daemon may be running that relies on the rule.
pub(super) fn is_relied_on(rows: &Rows) -> bool {
    rows.values().any(may_rely)
}

fn may_rely(row: &Row) -> bool {
    row.excluded_zone.is_some() && row.stage != Stage::Done
}

/// The rows without the zones that the daemon `own` must not rely on.
pub(super) fn reliable_rows(rows: &Rows, own: Incarnation) -> Cow<'_, Rows> {
    let has_zone = |row: &Row| row.excluded_zone.is_some();
    let mut reliable = Cow::Borrowed(rows);
    if !rows.get(&own).is_some_and(has_zone) && rows.values().any(has_zone) {
        for row in reliable.to_mut().values_mut() {
            row.excluded_zone = None;
        }
    }
    reliable
}

/// Whether the mesh is whole again, but has yet to retire daemons that crashed under the rule.
///
/// If the pods of a lost zone return in the two other zones, the rule is turned off at just that moment. A daemon that
/// stopped relying on it at once would report a gap for them.
pub(super) fn awaits_retirement(rows: &Rows, reachability: &Reachability) -> bool {
    let mut ended = reachability.ended.iter().filter_map(|origin| rows.get(origin));
    reachability.missing.is_empty() && ended.any(may_rely)
}

/// How many running daemons may retire an origin before the daemon `own`. Those that rely on the rule go first, because
/// any other, such as a static peer without it, would report a gap for a lost zone.
pub(super) fn rank(rows: &Rows, reachability: &Reachability, own: Incarnation) -> u64 {
    let turn = |row: &Row| (row.excluded_zone.is_none(), row.origin);
    let Some(own_turn) = rows.get(&own).map(turn) else { return 0 };
    let earlier = rows.values().filter(|row| row.stage == Stage::Running && turn(row) < own_turn);
    earlier.filter(|row| reachability.reachable.contains(&row.origin)).count() as u64
}
