//! What `overlay-daemon` and `overlay-operator` both need as programs. No library depends on it.
//!
//! As services, they have an HTTP server with limits on connections, time and sizes ([`http`]), a [`budget`] of memory,
//! [`signals`] and [`blocking`] calls. Their commands read a [`duration`] or a [`quantity`], format a [`table`], quote an
//! [`excerpt`] of wrong input, and write with [`stdout`] and [`stderr`], which protect the [`terminal`]. Shells get
//! [`completion`].
//!
//! **This crate is internal:** any version may change it. Programs use `overlay-client`.

pub mod blocking;
pub mod budget;
pub mod completion;
pub mod duration;
pub mod excerpt;
pub mod http;
pub mod quantity;
pub mod signals;
pub mod stderr;
pub mod stdout;
pub mod table;
pub mod terminal;
