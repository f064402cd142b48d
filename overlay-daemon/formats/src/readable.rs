//! Decides whether a message or a value is JSON or text, and decodes it.

use std::borrow::Cow;

use encoding_rs::UTF_8;
use overlay_client::Value;
use overlay_client::content::{flag_warning, is_json};
use serde_json::value::RawValue;

use super::content_type::Form;
use super::portable_json;

/// Content that JSON can hold without base64.
#[derive(Debug)]
pub enum Readable<'a> {
    /// JSON, as it was written.
    Json(&'a RawValue),
    /// Text, in UTF-8.
    Text(Cow<'a, str>),
}

impl<'a> Readable<'a> {
    /// `None` if the content is binary, or is not what its form says.
    #[must_use]
    pub fn of(content: &'a [u8], form: Form) -> Option<Self> {
        match form {
            Form::Json => portable_json::parse(without_bom(content)).map(Self::Json),
            Form::Text(encoding) if encoding == UTF_8 => Some(Self::Text(str::from_utf8(content).ok()?.into())),
            Form::Text(encoding) => {
                let (text, _, has_errors) = encoding.decode(content);
                (!has_errors).then_some(Self::Text(text))
            }
            Form::Binary => None,
        }
    }
}

/// Removes the byte order mark of UTF-8, which .NET writes. A parser of JSON may ignore it (RFC 8259, 8.1).
pub fn without_bom(json: &[u8]) -> &[u8] {
    json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json)
}

/// The warning for a message whose type says JSON, if it is not. Every publish calls this, so it reads the content only
/// once, and builds nothing from it.
#[must_use]
pub fn json_warning(content_type: &str, content: &[u8]) -> Option<&'static str> {
    let is_invalid = is_json(content_type) && serde_json::from_slice::<&RawValue>(without_bom(content)).is_err();
    is_invalid.then_some("the content is not valid JSON, although its content type says so: readers cannot parse it")
}

/// The warning for a value that readers probably don't get as its writer meant it.
#[must_use]
pub fn value_warning(value: &Value) -> Option<&'static str> {
    flag_warning(value.content_type().unwrap_or_default(), &value.bytes()?)
}
