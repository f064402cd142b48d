//! The data structures of the key-value store: the versions of keys, and the order in which readers get them.
//!
//! This is the lowest layer of `values`. Daemons use it for their tables, and clients for their local copies. Start
//! with `entry` and `store`.
//!
//! | Module | Subject |
//! | --- | --- |
//! | `targets` | Keeps a replace or deletion of a wide prefix, such as `*`, from deleting targets |
//! | `entry` | An entry and its encoding |
//! | `filters` | Finds the filters that match a key |
//! | `store` | The newest entry of each key, ordered by key and by arrival |
//! | `cursor` | Reads a changing store for one watcher, piece by piece |
//! | `reports` | Recognises reports, and limits their size |
//! | `wire` | Encodings that several messages of the protocol share |
//! | `horizon` | The time since which the mesh has lost no write, to tell a deleted key from a lost one |
//! | `marks` | Whether a prefix with a source is complete |
//! | `bounds` | The bounds on time that both sides rely on |
//! | `stats` | The figures of metrics and `status` |

pub mod targets;
pub mod entry;
pub mod filters;
pub mod store;
pub mod cursor;
pub mod reports;
pub mod wire;
pub mod horizon;
pub mod marks;
pub mod bounds;
pub mod stats;
