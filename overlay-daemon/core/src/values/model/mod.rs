//! The versions of keys, and the order in which readers get them.
//!
//! | Module | Subject |
//! | --- | --- |
//! | `targets` | Which keys of the operator a replace of a wider prefix spares |
//! | `entry` | One version of one key: a value or a tombstone |
//! | `filters` | Finds the filters that match a key |
//! | `store` | The newest entry of each key, ordered by key and by arrival |
//! | `cursor` | Reads a changing store for one watcher, piece by piece |
//! | `reports` | The values in which followers of files report their state |
//! | `wire` | Encodings that several records share |

pub(super) mod targets;
pub(super) mod entry;
pub(super) mod filters;
pub(super) mod store;
pub(super) mod cursor;
pub(super) mod reports;
pub(super) mod wire;
