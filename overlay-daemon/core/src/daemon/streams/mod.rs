//! The tables that refer to open streams.
//!
//! | Modules | Responsibility |
//! | --- | --- |
//! | `topic_table`, `subscriptions` | the delivery of messages to subscribers |
//! | `token_expiry` | the streams whose token is no longer valid |
//! | `object_queue`, `downloads` | the input of the object engine |
//! | `tables` | all of these together, and the end of a stream |

mod topic_table;
pub(super) mod subscriptions;
pub(super) mod token_expiry;
pub(super) mod object_queue;
mod downloads;
pub(super) mod tables;
