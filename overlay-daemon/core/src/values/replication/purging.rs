//! Decides when this daemon may take part in a purge.
//!
//! If A purged the tombstone of `a` while B still had the old value, B would bring `a` back. So a tombstone may go
//! early only when every daemon has it, and the daemons first agree on that by counting steps.
//!
//! A daemon that may lack entries must not count. It stays at step 0, which holds back all other daemons too.
//! `storage::purge` has the agreement itself.
//!
//! Each tenant has its own agreement.

use super::replica::Replica;
use crate::values::records::hop_countdown::max_hops;
use crate::values::storage::purge::{PurgeAgreement, Watermark};
use crate::values::storage::table::TableContext;

/// What each peer last said about a purge. None unless this daemon and all its peers can take part in one.
///
/// A step claims that this daemon has all entries of its peers. It can't claim that before it has loaded them after its
/// start, while it is not current, or while it is full.
fn peer_agreements(replica: &Replica) -> Option<Vec<PurgeAgreement>> {
    if !replica.is_loaded() || replica.is_full() || !replica.is_current() {
        return None;
    }
    replica.peers().purge_agreements()
}

/// Whether the daemons can agree on a purge, as far as this one sees.
pub(crate) fn is_possible(replica: &Replica) -> bool {
    peer_agreements(replica).is_some()
}

/// Whether an agreement is under way and can be expected to end. Writes that lack room wait while this is true.
pub(crate) fn is_progressing(replica: &Replica) -> bool {
    replica.table.purge().is_under_way() && is_possible(replica)
}

/// Begins an agreement to purge the tombstones up to the times in `watermark`, unless one is under way.
///
/// A write that lacks room causes this call. So do some writes of whole prefixes, which need only the fence and select
/// no further tombstones.
pub(crate) fn request(replica: &mut Replica, watermark: Watermark, cx: TableContext<'_>) {
    replica.table.change_purge(cx, |purge| purge.request(watermark));
}

/// Updates this daemon's step from those of its peers, and purges if that ends the agreement. The step is 0 while no
/// agreement is under way, or while this daemon or a peer can't take part.
///
/// The engine of values calls this whenever it has reviewed whether the replica is current.
pub(crate) fn advance(replica: &mut Replica, cx: TableContext<'_>) {
    let peers = if replica.table.purge().is_under_way() { peer_agreements(replica) } else { None };
    let max_hops = max_hops(replica.peers().situation.daemons);
    replica.table.change_purge(cx, |purge| match peers {
        Some(peers) => purge.advance(&peers, max_hops),
        None => purge.reset_steps(),
    });
}
