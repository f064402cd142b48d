//! Refuses the reads and writes that a daemon can't serve correctly now, with a message that names the remedy.

use super::replica::Replica;
use crate::routine::LOADING;
use crate::status::Rejection;
use crate::values::records::client_record::Scope;
use crate::values::records::write_record::NO_REPLACE;

const OLDER_PEER: Rejection = Rejection::unavailable(
    "values need version 0.3 in every daemon, and one of this mesh is older: finish the upgrade",
);
const NO_PEER: Rejection = Rejection::unavailable("no peer is connected that could confirm it");
const WRONG_CLOCK: Rejection = Rejection::unavailable(
    "the daemon's clock differs by more than 30 s from those of most of its peers: set the nodes' clocks",
);
const FULL: Rejection =
    Rejection::unavailable("the daemon has more values than it can hold: raise values.memory and values.maxKeys");

/// Whether some daemon of the mesh is older than version 0.3, and so does not support values.
fn has_daemon_without_values(replica: &Replica) -> bool {
    replica.peers().situation.has_older
}

/// The answer to a token that lacks a right. The operator grants no rights for values while a daemon of version 0.1
/// runs, so during an upgrade that daemon is the real reason.
pub(crate) fn explain_missing_right(replica: &Replica, rejection: Rejection) -> Rejection {
    if has_daemon_without_values(replica) { OLDER_PEER } else { rejection }
}

/// Checks that the daemon can answer readers.
pub(crate) fn admit_read(replica: &Replica) -> Result<(), Rejection> {
    if replica.is_loaded() {
        Ok(())
    } else if has_daemon_without_values(replica) {
        Err(OLDER_PEER)
    } else {
        Err(LOADING)
    }
}

/// Checks that a write can get a version, and can be stored and confirmed.
pub(crate) fn admit_write(replica: &Replica, scope: &Scope) -> Result<(), Rejection> {
    admit_read(replica)?;
    if has_daemon_without_values(replica) {
        return Err(OLDER_PEER);
    }
    if scope.replaced_prefix().is_some() && replica.peers().older_daemon().is_on() {
        return Err(NO_REPLACE);
    }
    if replica.is_full() {
        return Err(FULL);
    }
    if !replica.peers().can_confirm() {
        return Err(NO_PEER);
    }
    if replica.clock().is_far_from_peers() {
        return Err(WRONG_CLOCK);
    }
    Ok(())
}
