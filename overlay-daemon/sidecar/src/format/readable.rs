//! Decides whether a message or a value is JSON or text, and decodes it.

use std::borrow::Cow;

use encoding_rs::UTF_8;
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
pub(crate) fn without_bom(json: &[u8]) -> &[u8] {
    json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json)
}
