//! The JSON and text that people and applications exchange with the sidecar and the command line. Both use these formats,
//! so what one writes, the other can read. The binary formats of sessions are in `overlay-protocol`.
//!
//! **This crate is internal:** any version may change it. Programs use HTTP, or `overlay-client`.
//!
//! | Modules | Subject |
//! | --- | --- |
//! | [`time`], [`content_type`] | Times, durations and media types |
//! | [`portable_json`], [`readable`] | Whether a payload is shown as JSON, as text or as bytes |
//! | [`json_line`] | JSON on one line |
//! | [`doubt`] | Why a client is not current |
//! | [`value_json`], [`object_json`] | A value and an object, as they are printed |
//! | [`value_input`] | Many values, as they are loaded at once |

pub mod portable_json;
pub mod time;
pub mod content_type;
pub mod readable;
pub mod value_json;
pub mod value_input;
pub mod json_line;
pub mod doubt;
pub mod object_json;
