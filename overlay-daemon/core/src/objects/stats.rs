//! The shell needs figures for its metrics and its memory budget, and must know when a drain may end. They are computed
//! from the copies each time, so that no counter can drift from the truth.

use overlay_protocol::report::ObjectStats;

use super::context::Context;
use super::copies::LocalCopy;
use super::copies::role::Role;
use super::model::key::ObjectKey;
use super::requests::open_requests::OpenRequests;
use super::retention::keepers;
use super::state::State;

pub(super) fn compute(state: &State, requests: &OpenRequests) -> ObjectStats {
    let State { cx, copies, .. } = state;
    let mut stats = ObjectStats {
        memory_bytes: copies.used_memory_bytes(),
        disk_bytes: copies.used_disk_bytes(),
        delays_drain: !requests.is_empty() || awaits_handover(state),
        ..cx.totals
    };
    for (key, copy) in copies.iter() {
        if copy.role.is_keeper() {
            stats.kept += 1;
            stats.kept_for_values += u64::from(copy.description.lease.is_some() && !cx.is_promised(&copy.description));
            stats.spare += u64::from(cx.is_spare(key, &copy.description));
        } else {
            stats.cached += 1;
        }
        if is_unpaired(cx, key, copy) {
            stats.unpaired += 1;
        }
    }
    stats
}

/// Whether an accepted object should be whole at two keepers, and is not.
fn is_unpaired(cx: &Context, key: ObjectKey, copy: &LocalCopy) -> bool {
    let lacks_second_copy = match copy.role {
        Role::Cached | Role::AwaitsKeeperCheck => false,
        Role::LoneKeeper(_) => !copy.is_provisional,
        Role::PairedKeeper(_) => !copy.is_whole(),
    };
    lacks_second_copy && cx.peer_streams.has_peers() && !cx.is_spare(key, &copy.description)
}

/// Whether this daemon keeps an object that a peer may still take over.
fn awaits_handover(state: &State) -> bool {
    let State { cx, copies, .. } = state;
    let keeps_any = copies.iter().any(|(key, copy)| copy.role.is_keeper() && !keepers::is_given_up(cx, key, copy));
    let is_last_to_leave = cx.is_draining && cx.peer_streams.matching(|stream| !stream.is_leaving()).is_empty();
    keeps_any && !is_last_to_leave
}
