//! *Targets* are the values in which the operator tells followers which files to have.
//!
//! A request for a wider prefix, such as `*`, leaves them alone. That does not depend on the writer's token, since every
//! daemon and client applies the request's cutoff without knowing that token.

use crate::grant::is_target;

/// Whether a replace or deletion of `prefix` leaves this key alone, although the key begins with it.
pub(crate) fn is_spared(key: &[u8], prefix: &str) -> bool {
    is_target(key) && !is_target(prefix)
}
