//! Protects the operator's targets from a client that replaces or deletes a wider prefix, such as `*`.
//!
//! Targets are the values under `.overlay/targets/`. They decide which files pods have, so a token that may write `*`
//! may not write them.
//!
//! A replace or deletion of a prefix spreads through the mesh as a cutoff. Without an exception, a cutoff for `*` would
//! delete the targets too.
//!
//! The exception holds even if the writer may write targets. Every daemon and client applies the cutoff by itself, and
//! does not know the writer's token.

use crate::grant::is_target;

/// Whether a replace or deletion of `prefix` leaves this key alone, although the key begins with it.
///
/// A request whose own prefix begins with `.overlay/targets/` does delete targets.
pub fn is_spared(key: &[u8], prefix: &str) -> bool {
    is_target(key) && !is_target(prefix)
}
