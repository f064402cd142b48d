//! Records the additional numbers of a message that several origins have numbered.
//!
//! For example, a publisher gets no answer from daemon A and repeats its message at daemon B. The message is then both
//! number 7 of A and number 3 of B. It must be delivered only once, but both numbers must be recorded, or one origin's
//! count would stop at a hole. So the message has one entry in the log, and each additional number is an *alias* of it.

use std::sync::Arc;

use overlay_protocol::identity::TenantId;
use overlay_protocol::message::MessageId;
use overlay_protocol::record::Label;
use overlay_protocol::time::Millis;

use crate::gossip::ledger::Stored;
use crate::gossip::state::context::Context;

/// The most aliases that peers can give to one entry. This daemon's own number is always added.
///
/// Beyond this limit, `receive` logs the message again as a hidden entry, which subscriptions skip. Additional numbers
/// thus take up space in the log, whose size bounds how many are stored.
const MAX_ALIASES: usize = 8;

/// Adds the number in `label` as an alias of the message `id`. The caller must ensure that the number is not in use.
///
/// Returns false if the log lacks the message, the tenant is unknown, or [`MAX_ALIASES`] forbids another alias.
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
