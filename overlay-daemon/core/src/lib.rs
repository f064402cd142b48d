//! The state machines of overlay-daemon, without sockets, clocks and randomness.
//!
//! **This crate is internal:** any version may change it. Programs use `overlay-client`.
//!
//! Time is a parameter of every method that needs it, and what has to be done is returned as data. The shell in
//! `overlay-daemon/src` owns the sockets and the clock, and drives [`daemon::Daemon`], which uses everything else here.
//! So tests run whole meshes in virtual time.
//!
//! It builds on `overlay-protocol`, which has what clients need too. These are its modules, in the order in which they
//! build on each other:
//!
//! | modules | what they have |
//! | --- | --- |
//! | [`route`] | the kinds of requests in metrics |
//! | [`memory`] | the memory budget |
//! | [`admission`] | quotas and bottlenecks |
//! | [`outbox`] | what a session still has to send |
//! | [`failure_domain`], [`gossip`] | which daemons fail together; messages between daemons |
//! | [`objects`] | large contents by their hash: where they are stored, and how they travel |
//! | [`values`] | the current value of each key |
//! | [`readiness`] | whether the daemon is ready, and whether it sheds writes |
//! | [`members`] | the mesh as one daemon sees it |
//! | [`dial_schedule`] | when to dial a peer |
//! | [`daemon`] | sessions and their requests, which it passes to the modules above |

#![cfg_attr(test, allow(clippy::single_range_in_vec_init, reason = "tests compare lists of ranges"))]

pub mod route;
pub mod memory;
mod routine;
pub mod admission;
pub mod outbox;
pub mod failure_domain;
pub mod gossip;
pub mod objects;
pub mod values;
pub mod readiness;
pub mod members;
pub mod dial_schedule;
pub mod daemon;

#[cfg(test)]
mod seeds;
#[cfg(test)]
mod simulator;
