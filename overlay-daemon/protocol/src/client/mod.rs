//! The state machines of clients. `overlay-client` and the sidecar add sessions, timers and tasks to them, and the
//! simulator adds its own.
//!
//! | Module | Subject |
//! | --- | --- |
//! | [`publisher`] | How messages are numbered and repeated until the mesh accepts them |
//! | [`subscriber`] | One subscription: its position, repeats and gaps, and whether it is current |
//! | [`feeds`] | How a sidecar shares subscriptions among applications |
//! | [`values`] | How a client reads, watches and writes values |

pub mod publisher;
pub mod subscriber;
pub mod feeds;
pub mod values;
