//! What a process of `overlay-daemon` or `overlay-operator` needs, whatever its job. No library depends on it.
//!
//! | Modules | Subject |
//! | --- | --- |
//! | [`signals`], [`blocking`] | Signals, and calls that block |
//! | [`budget`] | A memory budget that follows the container's limit |
//! | [`http`] | An HTTP server with limits on connections, time and sizes |
//! | [`duration`], [`quantity`], [`completion`] | Arguments, and their completion in shells |
//! | [`stdout`], [`stderr`], [`terminal`] | Output, escaped so that it cannot control a terminal |
//! | [`table`], [`excerpt`] | Tables, and quotations of wrong input |
//! | [`expiry`] | When to warn that credentials expire |
//!
//! **This crate is internal:** any version may change it. Programs use `overlay-client`.

pub mod blocking;
pub mod budget;
pub mod completion;
pub mod duration;
pub mod excerpt;
pub mod expiry;
pub mod http;
pub mod quantity;
pub mod signals;
pub mod stderr;
pub mod stdout;
pub mod table;
pub mod terminal;
