//! A read-through cache whose keys are dropped by messages, with the guarantees of the other libraries' caches.
//!
//! - A read that begins after an invalidation has arrived gets nothing that was loaded before it.
//! - While the cache is not current, a read gets only what a load has read after its call.
//! - No read gets an older value than an earlier read has returned.
//! - A caller gets no error but its own, and hangs only if its own load does.
//!
//! | Files | Job |
//! | --- | --- |
//! | `message`, `flights`, `store`, `outbox`, `outage` | the decisions, without sockets, clocks or tasks |
//! | `locked_store` | gives the store its clock, and lets callers wait for it |
//! | `receiver`, `sender` | the tasks that receive and send invalidations |
//! | `loader`, `handle`, `builder` | what applications hold |

mod message;
mod flights;
mod store;
mod outbox;
mod outage;

mod locked_store;
mod receiver;
mod sender;

mod loader;
mod handle;
mod builder;

pub use builder::CacheBuilder;
pub use handle::Cache;
pub use store::CacheStats;

#[cfg(test)]
mod tests;
