//! The quotas and bottlenecks, for which a request gets 429. A request passes these rules in order, and its rejection
//! names the one that has failed.
//!
//! | Rule | A request is rejected if | Where |
//! | --- | --- | --- |
//! | 1. In flight | its session, its application or the daemon has too many unanswered requests | `quota`, `shares` |
//! | 2. Rate | one of those three has no token left | `quota`, `shares` |
//! | 3. Mesh | it is a new message, and too many daemons have fallen behind | `throttle` |
//! | 4. Links | it is a new message, and this daemon's unconfirmed messages fill their window | `window`, `throttle` |
//!
//! `request_kind` says which kinds of requests the first two rules bind. A request takes one token. Once a large message
//! is published, its application also pays one for each further 64 KiB, and goes into debt if need be. So with one
//! request a second, 1 MiB passes at once, and the application's next message 16 s later. Debt blocks only messages.
//!
//! The last two rules are the *bottlenecks*, at which **the heaviest senders wait first.** Each has a reserve, and a
//! message still passes if its sender has recently published less than is left of that reserve. "Recently" means the
//! last eight seconds, and the time for which the mesh has been congested. An application's other topics and pods count
//! too, up to half of the reserve.
//!
//! A large message meets the first two rules at its Begin. After its last chunk, it meets the bottlenecks, and any debt
//! that has arisen meanwhile. After a 429, a client asks with the Begin alone whether the message would pass, and uploads
//! it only then.
//!
//! `daemon/limits/admission.rs` applies the quotas, together with the limits on sessions and memory.
//! `daemon/publish/bottlenecks.rs` calls the throttle. `docs/design/flow-control.md` says how gossip finds out that
//! daemons have fallen behind.
//!
//! Other modules answer 429 when a resource of their own is used up:
//!
//! | Resource | Where |
//! | --- | --- |
//! | sessions, and memory for unread answers | `daemon/limits/admission.rs` |
//! | a session's useless frames, and its streams | `daemon/limits/flow_control.rs`, `session.rs` |
//! | requests for objects, and capacity for them | `objects/requests/request.rs`, `objects/copies/capacity.rs` |
//! | capacity for values, and their pending writes | `values/storage/capacity.rs`, `values/writes/` |

pub(crate) mod request_kind;
mod quota;
pub(crate) mod volume;
pub(crate) mod shares;
pub(crate) mod usage;
pub(crate) mod window;
pub(crate) mod throttle;

pub use quota::{Quota, Scope};
