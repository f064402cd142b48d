//! What a daemon says about itself. The daemon writes these types, and the commands and the operator read them.
//!
//! | Modules | Responsibility |
//! | --- | --- |
//! | `volume`, `object_stats` | figures of messages and of objects |
//! | `readyz` | the answer of `/readyz` |
//! | `status` | the report that `overlay-daemon status` shows |
//! | [`metric_names`] | the metrics that the operator reads |
//!
//! Scripts read the JSON, so a member keeps its name and its type. A new member needs a default, because the daemons of
//! the last release don't send it.

mod volume;
mod object_stats;
mod readyz;
mod status;
pub mod metric_names;

pub use object_stats::ObjectStats;
pub use readyz::{Condition, PeerCount, Readyz};
pub use status::{
    ApplicationReport, CauseReport, DaemonReport, MemoryReport, MessagesReport, PeerReport, Report, SessionReport,
};
pub use volume::Volume;
