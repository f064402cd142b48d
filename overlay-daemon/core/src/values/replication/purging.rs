//! A replica's part in a purge. A tombstone may go early only if every daemon has it, so a daemon takes part only while
//! it is current and all its peers take part too. `purge` has the agreement itself.

use super::replica::Replica;
use crate::values::records::hop_countdown::max_hops;
use crate::values::storage::purge::{PurgeAgreement, Watermark};
use crate::values::storage::table::TableContext;

/// What each peer last said about a purge. None unless this daemon and all its peers can take part in one.
fn peer_agreements(replica: &Replica) -> Option<Vec<PurgeAgreement>> {
    if !replica.is_loaded() || replica.is_full() || !replica.is_current() {
        return None;
    }
    replica.peers().purge_agreements()
}

/// Whether the daemons can agree on a purge, as far as this one sees.
pub(crate) fn is_possible(replica: &Replica) -> bool {
    peer_agreements(replica).is_some() && !replica.peers().older_daemon().is_on()
}

/// Whether an agreement is under way and can be expected to end.
pub(crate) fn is_progressing(replica: &Replica) -> bool {
    replica.table.purge().is_under_way() && is_possible(replica)
}

/// Begins an agreement to purge the tombstones up to `watermark`, unless one is under way.
pub(crate) fn request(replica: &mut Replica, watermark: Watermark, cx: TableContext<'_>) {
    replica.table.change_purge(cx, |purge| purge.request(watermark));
}

/// Takes the next step in the agreement, if one is under way.
pub(crate) fn advance(replica: &mut Replica, cx: TableContext<'_>) {
    let peers = if replica.table.purge().is_under_way() { peer_agreements(replica) } else { None };
    let max_hops = max_hops(replica.peers().situation.daemons);
    replica.table.change_purge(cx, |purge| match peers {
        Some(peers) => purge.advance(&peers, max_hops),
        None => purge.reset_steps(),
    });
}
