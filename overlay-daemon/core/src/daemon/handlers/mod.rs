//! The methods of [`Daemon`](super::Daemon) that handle frames and timeouts.
//!
//! | Modules | Responsibility |
//! | --- | --- |
//! | `pings` | answering a ping |
//! | `frames` | dispatching each incoming frame |
//! | `start` | opening a stream |
//! | `value_streams`, `object_streams` | connecting streams to the value and object engines |
//! | `timeouts` | the timers |

pub(super) mod pings;
mod frames;
mod start;
mod value_streams;
mod object_streams;
mod timeouts;
