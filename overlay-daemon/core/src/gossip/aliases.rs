//! One message can have numbers of several origins. For example, its publisher gets no answer from daemon A and repeats
//! it at daemon B, so that it is both A7 and B3. It is delivered once, but neither count may have a hole. So the
//! further numbers become *aliases* of its entry in the log.

use std::sync::Arc;

use super::context::Context;
use super::ledger::Stored;
use crate::counts::Serial;
use crate::identity::{Incarnation, TenantId};
use crate::message::MessageId;
use crate::record::{Label, MAX_RANGES, Range};
use crate::time::Millis;

/// The most aliases that peers can give to one entry. For a further number, the message is logged again as a hidden
/// entry, so that the size of the log bounds the numbers.
const MAX_ALIASES: usize = 8;

/// Gives a message one more number, which must be free. Returns false if the message is not here, or has too many.
pub(super) fn add_alias(cx: &mut Context, tenant: TenantId, id: MessageId, label: Label, now: Millis) -> bool {
    let position = cx.log.position(&id);
    let Some(entry) = cx.log.get_mut(&id) else { return false };
    let Some(message) = entry.message() else { return false };
    let Some(ledger) = cx.ledgers.get_mut(&tenant) else { return false };
    if entry.aliases.len() >= MAX_ALIASES && label.serial.origin != cx.daemon {
        return false;
    }
    ledger.insert(label.serial, Stored { message: Arc::clone(message), continues: label.continues, position });
    entry.aliases.push(label.serial);
    cx.announcements.handle_changed_count(now);
    true
}

/// Gives numbers of this daemon's own origin to the messages of another origin that are ahead of a hole. Call it when
/// nothing more may come from that origin.
///
/// For example, the small A8 overtakes the large A7, this daemon confirms A8, and A crashes. A7 will never come, so no
/// count of A can ever cover A8. Under this daemon's number, A8 still reaches the mesh.
pub(super) fn adopt(cx: &mut Context, tenant: TenantId, origin: Incarnation, now: Millis) {
    let Some(sequence) = cx.ledger(tenant).and_then(|ledger| ledger.sequence(origin)) else { return };
    let ahead: Vec<MessageId> = sequence.ahead().map(|(_, stored)| stored.message.id).collect();
    for id in ahead {
        let Some(entry) = cx.log.get(&id) else { continue };
        if entry.serials().any(|serial| serial.origin == cx.daemon) {
            continue;
        }
        let Some(serial) = cx.ledger(tenant).map(|ledger| ledger.next_serial()) else { return };
        let is_added = add_alias(cx, tenant, id, Label { serial, continues: false }, now);
        if is_added && let Some(ledger) = cx.ledgers.get_mut(&tenant) {
            ledger.declare_accepted(serial.number);
            add_to_ranges(cx.adopted.entry(tenant).or_default(), serial);
        }
    }
}

fn add_to_ranges(ranges: &mut Vec<Range>, Serial { origin, number }: Serial) {
    let after = number - 1;
    if let Some(range) = ranges.last_mut().filter(|range| range.last == after) {
        range.last = number;
    } else if ranges.len() < MAX_RANGES {
        ranges.push(Range { origin, after, last: number });
    }
}
