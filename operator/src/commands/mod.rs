//! The commands that people and pipelines run.

pub mod local;
pub mod token;
pub mod keys;
pub mod inject;
pub mod check;
pub mod wait;
