//! Refuses the reads and writes that a daemon can't serve correctly now, with a message that names the remedy.

use overlay_protocol::rejection::Rejection;
use overlay_protocol::status::ErrorReason;

use super::replica::Replica;
use crate::routine::LOADING;

const NO_PEER: Rejection = Rejection::unavailable("no peer is connected that could confirm it");
const WRONG_CLOCK: Rejection = Rejection::unavailable(
    "the daemon's clock differs by more than 30 s from those of most of its peers: set the nodes' clocks",
);
const FULL: Rejection =
    Rejection::unavailable("the daemon has more values than it can hold: raise values.memory and values.maxKeys")
        .because(ErrorReason::NoRoom);

/// Checks that the daemon can answer readers.
///
/// A daemon starts without values. It is *loaded* once it has had the entries of all its connected peers, and stays so.
/// Before that, it would report existing keys as absent. A loaded daemon serves reads even if it is not current.
pub(crate) fn admit_read(replica: &Replica) -> Result<(), Rejection> {
    if replica.is_loaded() { Ok(()) } else { Err(LOADING) }
}

/// Checks that a write can get a version, and can be stored and confirmed.
pub(crate) fn admit_write(replica: &Replica) -> Result<(), Rejection> {
    admit_read(replica)?;
    // Whether this particular write fits is checked later, when it is stored.
    if replica.is_full() {
        return Err(FULL);
    }
    // A confirmation needs a connected peer that is neither full nor draining. A daemon without configured peers needs
    // no confirmation, and passes.
    if !replica.peers().can_confirm() {
        return Err(replica.peers().situation.exclusion().unwrap_or(NO_PEER));
    }
    // Versions and lifetimes are made from the time, and the later version of a key wins.
    if replica.clock().is_far_from_peers() {
        return Err(WRONG_CLOCK);
    }
    Ok(())
}
