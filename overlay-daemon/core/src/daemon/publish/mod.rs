//! Assembles a published message, and answers its publisher.
//!
//! | Modules | Responsibility |
//! | --- | --- |
//! | `answers` | the answer to each message |
//! | `uploads`, `bottlenecks` | whether a message is admitted |
//! | `publishing` | the frames of a publish stream |

pub(super) mod answers;
pub(super) mod uploads;
mod bottlenecks;
pub(super) mod publishing;
