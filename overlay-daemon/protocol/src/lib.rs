//! What daemons, clients and the operator must agree on: formats, configuration, limits and the plan of a mesh. It also has
//! the state machines of a client. It has no sockets, clocks or randomness. What only a daemon needs is in `overlay-core`.
//!
//! **This crate is internal:** any version may change it. Programs use `overlay-client`, which exposes some of these
//! types. Their members that only the daemon needs are `#[doc(hidden)]`, and so no part of the library's interface.
//!
//! The modules, in the order in which they build on each other:
//!
//! | modules | what they have |
//! | --- | --- |
//! | [`time`], [`identity`], [`transport`], [`status`], [`rejection`], [`counts`] | values that all others use |
//! | [`frame`], [`limits`], [`codec`], [`message`], [`object`], [`record`], [`control`], [`compress`] | OAP/1: frames, and what is in their payloads |
//! | [`pack`] | several events in one message |
//! | [`grant`], [`application`] | what a capability token allows; the names of applications |
//! | [`footprint`] | the memory that a record takes |
//! | [`config`] | configuration files |
//! | [`token_bucket`], [`backoff`], [`flood`], [`quic_window`] | rates and windows |
//! | [`freshness`], [`doubt`], [`session`] | one session: its pings, whether its client is current, and its streams |
//! | [`topology`] | which daemons are peers |
//! | [`values`] | the entries of the key-value store, and their records |
//! | [`report`] | what a daemon says about itself |
//! | [`client`] | the state machines of clients |

pub mod time;
pub mod identity;
pub mod transport;
pub mod status;
pub mod rejection;
pub mod counts;

pub mod frame;
pub mod limits;
pub mod codec;
pub mod message;
pub mod object;
pub mod record;
pub mod control;
pub mod compress;
pub mod pack;

pub mod grant;
pub mod application;
pub mod footprint;
pub mod config;

pub mod token_bucket;
pub mod backoff;
pub mod flood;
pub mod quic_window;

pub mod freshness;
pub mod doubt;
pub mod session;
pub mod topology;
pub mod values;
pub mod report;
pub mod client;
