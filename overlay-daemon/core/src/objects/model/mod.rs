//! The types that all parts of the engine use.
//!
//! | Module | Subject |
//! | --- | --- |
//! | `events` | The engine's inputs and outputs |
//! | `key` | An object's tenant and name |
//! | `pieces` | A set of an object's pieces |

pub(super) mod events;
pub(super) mod key;
pub(super) mod pieces;
