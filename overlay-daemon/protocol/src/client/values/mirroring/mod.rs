//! A *mirror* holds the keys that a client uses, and a daemon keeps it current.
//!
//! The client answers its application's reads and watches from the mirror, at once, and also while no daemon can be
//! reached. The keys and prefixes that the application has asked for lately are the mirror's *interests*. The client
//! names them to a daemon. The daemon sends their entries, and then every later change. An interest is *loaded* once a
//! daemon has sent all its entries.
//!
//! A *reader* is an open watch, or a list in progress. An interest is *watched* while a reader has it open. A mirror
//! serves one token, and the mirror of a renewed token *inherits* the values of the earlier one.
//!
//! Daemons keep values only in memory. So after a reconnect, the new daemon may lack an entry that the mirror has. The
//! key may have been deleted, the mesh may have lost it, or it may not have reached that daemon yet.
//!
//! This folder performs no I/O. `overlay-client` does that, and drives the mirror.
//!
//! | Module | Subject |
//! | --- | --- |
//! | `state` | The answers and changes that an application gets, and how far it can trust them |
//! | `interests` | Decides which interests a mirror holds, and which it evicts |
//! | `selection` | Tells the daemon about the interests, and tracks which are loaded |
//! | `positions`, `tagged_store` | Remember a fact about an entry in one bit |
//! | `mirror_entries` | Stores the entries, and decides what becomes of those that the daemon lacks |
//! | `mirror` | Combines these parts, and keeps them from one session and daemon to the next |

pub(super) mod state;
pub(super) mod interests;
pub(super) mod selection;
mod positions;
mod tagged_store;
mod mirror_entries;
pub(super) mod mirror;
