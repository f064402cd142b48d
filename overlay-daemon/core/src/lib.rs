//! The state machines of overlay-daemon, without sockets, clocks and randomness.
//!
//! **This crate is internal:** any version may change it. Programs use `overlay-client`.
//!
//! Time is a parameter of every method that needs it, and what has to be done is returned as data. The shell in
//! `overlay-daemon/src` owns the sockets and the clock, and drives [`node::Node`], which uses everything else here.
//! So tests run whole meshes in virtual time.
//!
//! The modules, in the order in which they build on each other:
//!
//! | modules | what they have |
//! | --- | --- |
//! | [`time`], [`identity`], [`transport`], [`status`], [`counts`] | values that all others use |
//! | [`frame`], [`codec`], [`message`], [`object`], [`control`], [`record`], [`compress`] | OAP/1: frames, and what is in their payloads |
//! | [`grant`], [`application`] | what a capability token allows; the names of applications |
//! | [`percent`], [`memory`] | the memory budget |
//! | [`config`] | configuration files |
//! | [`admission`], [`backoff`], [`flood`], [`quic_window`] | limits |
//! | [`freshness`], [`session`], [`outbox`] | one session: its pings, its streams, and what it still has to send |
//! | [`topology`], [`failure_domain`], [`gossip`] | which daemons are peers, and which fail together; messages between them |
//! | [`transfer`] | objects between them |
//! | [`subscriber`] | the other end of a subscription: positions, repeats, gaps, and whether it is current |
//! | [`values`] | the current value of each key, in daemons and in clients |
//! | [`readiness`] | whether the daemon is ready, and whether it sheds writes |
//! | [`members`] | the mesh as one daemon sees it |
//! | [`node`] | a whole daemon |

pub mod time;
pub mod identity;
pub mod transport;
pub mod status;
mod routine;
mod limits;

pub mod counts;
pub mod frame;
pub mod codec;
pub mod message;
pub mod object;
pub mod control;
pub mod record;
pub mod compress;

pub mod grant;
pub mod application;
pub mod percent;
mod footprint;
pub mod memory;
pub mod config;

pub mod admission;
pub mod backoff;
pub mod flood;
pub mod quic_window;

pub mod freshness;
pub mod session;
pub mod outbox;
pub mod topology;
pub mod failure_domain;
pub mod gossip;
pub mod transfer;
pub mod subscriber;
pub mod values;
pub mod readiness;
pub mod members;
pub mod node;

#[cfg(test)]
mod seeds;
#[cfg(test)]
mod simulator;
