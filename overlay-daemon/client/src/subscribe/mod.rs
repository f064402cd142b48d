//! How a client receives the messages of topics, across sessions.
//!
//! | Modules | Responsibility |
//! | --- | --- |
//! | `received`, `position` | a message as a subscriber gets it, and where a subscription is |
//! | `driver` | the sessions and timers of a subscription |
//! | `subscription` | what applications hold |

pub(super) mod received;
pub(super) mod position;
pub(super) mod driver;
pub(super) mod subscription;
