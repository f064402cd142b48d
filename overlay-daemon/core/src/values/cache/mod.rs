//! A client's copy of the keys that it uses.
//!
//! | Module | Subject |
//! | --- | --- |
//! | `state` | The answers and changes that an application gets |
//! | `interests` | Decides which keys and prefixes a mirror holds |
//! | `selection` | Tells the daemon about these keys, and tracks which are loaded |
//! | `mirror_entries` | A mirror's entries, including those that its daemon lacks |
//! | `mirror` | The copy itself, called a *mirror*, which outlasts sessions and daemons |

pub(super) mod state;
pub(super) mod interests;
pub(super) mod selection;
mod mirror_entries;
pub(super) mod mirror;
