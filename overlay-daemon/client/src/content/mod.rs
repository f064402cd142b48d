//! What a value's content and its content type say about each other. All writers share these rules.
//!
//! This module is for the other crates of the project, and any version may change it.

mod content_type;
mod json_check;
mod checked_reader;

pub(crate) use checked_reader::CheckedReader;
pub use content_type::{JSON, flag_warning, is_json, stored_type};
pub use json_check::{InvalidJson, JsonCheck};
