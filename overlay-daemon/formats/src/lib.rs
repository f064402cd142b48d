//! How the sidecar writes and reads things. The command line uses the same forms.

pub(crate) mod portable_json;
pub mod time;
pub mod content_type;
pub mod readable;
pub mod value_json;
pub mod value_input;
pub mod json_line;
pub mod doubt;
pub mod object_json;
