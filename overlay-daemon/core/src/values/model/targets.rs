//! Protects the operator's targets from a client that replaces or deletes a wider prefix, such as `*`.
//!
//! *Targets* are the values under `.overlay/targets/`. In them, the operator tells *followers*, the processes that
//! write values to a pod's files, which version to use. A token that may write `*` may therefore not write targets.
//!
//! A *replace* writes a new set of values for a prefix, and deletes all other keys under that prefix. The deletion of a
//! prefix is a replace without values. Both spread through the mesh as a *cutoff*: the prefix, and a time before which
//! its entries count as deleted. Without an exception, a cutoff for `*` would delete the targets too.
//!
//! The exception holds even if the writer may write targets. Every daemon and client applies the cutoff by itself, and
//! does not know the writer's token.

use crate::grant::is_target;

/// Whether a replace or deletion of `prefix` leaves this key alone, although the key begins with it.
///
/// `is_target` says whether a key or prefix begins with `.overlay/targets/`. So a request whose own prefix begins like
/// that does delete targets.
pub(crate) fn is_spared(key: &[u8], prefix: &str) -> bool {
    is_target(key) && !is_target(prefix)
}
