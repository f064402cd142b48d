//! What `overlay-daemon` and `overlay-operator` both need as long-running services: an HTTP server
//! with limits on connections, time and sizes ([`http`]) and a [`budget`] of memory,
//! sockets for IPv4 and IPv6 ([`listen`]), and signal handling ([`signals`]). Their commands read a [`duration`], format a
//! [`table`], quote an [`excerpt`] of wrong input, and write with [`stdout`] and [`stderr`], which protect the
//! [`terminal`], and shells get [`completion`]. They and the client library run [`blocking`] calls on other threads, and
//! [`restart`] tasks that panic.
//!
//! **This crate is internal:** any version may change it. Programs use `overlay-client`.

pub mod blocking;
pub mod budget;
pub mod completion;
pub mod duration;
pub mod excerpt;
pub mod http;
pub mod listen;
pub mod restart;
pub mod signals;
pub mod socket;
pub mod stderr;
pub mod stdout;
pub mod table;
pub mod terminal;
