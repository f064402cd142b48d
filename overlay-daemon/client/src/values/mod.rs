//! Sets, gets and watches values by key.
//!
//! [`overlay_protocol::client::values`] decides what a client may show its application. This module gives it sessions,
//! timers and tasks, on two paths:
//!
//! - A *request* is one read or write. It borrows a session from the client's pool, and is retried at other daemons if need be.
//! - A *mirror* holds some keys in memory. A task keeps it current, in a session of its own. Watches read from a mirror.
//!
//! A token's *copy* is a mirror whose keys follow what is used with that token. It answers reads and lists too, if the
//! application has called [`Values::with_copy`].
//!
//! Both paths pass what they learn to the *view* of their tenant, which holds that tenant's mirrors and latest answers.
//! That is why a client sees its own writes, and never an older version after a newer one, although its sessions may be
//! with different daemons.
//!
//! | Files | Job |
//! | --- | --- |
//! | `types`, `error`, `set`, `token_snapshot` | what requests take and return |
//! | `shared_session`, `request_stream`, `sessions` | the sessions for requests |
//! | `mirror_spec`, `copy_tokens`, `shared_memory`, `views` | which mirrors exist, who may read them, and their memory |
//! | `mirror_task`, `copies`, `monitor`, `watch` | what fills a mirror, and what reads from it |
//! | `handle` | [`Values`] and its settings |
//! | `request`, `exchange` | the retries of a request, and what each attempt sends |
//! | `read`, `contents`, `write`, `lost` | the methods that applications call |

mod types;
mod error;
mod set;
mod token_snapshot;
mod shared_session;
mod request_stream;
mod sessions;
mod mirror_spec;
mod copy_tokens;
mod shared_memory;
mod views;
mod mirror_task;
mod copies;
mod monitor;
mod watch;
mod handle;
mod request;
mod exchange;
mod read;
mod contents;
mod write;
mod lost;

pub(crate) use copies::Copies;
pub use copies::CopyStats;
pub use error::ValueError;
pub use handle::Values;
pub use monitor::WatchMonitor;
pub(crate) use sessions::RequestSessions;
pub use set::ValueSet;
pub use types::{Change, SetOptions, Value, ValueState};
pub(crate) use views::ValueViews;
pub use watch::Watch;
