//! Keeps each object on two daemons for as long as it is needed, and notices when one is lost.
//!
//! | Module | Subject |
//! | --- | --- |
//! | `leases` | Keeps the object of a value for as long as the value exists |
//! | `keepers` | Pairs two keepers, and replaces one that is gone |
//! | `keeper_check` | Makes this daemon a keeper if it has the last copy |
//! | `losses` | Finds the values whose objects no daemon has any more |

pub(super) mod leases;
pub(super) mod keepers;
pub(super) mod keeper_check;
pub(super) mod losses;
