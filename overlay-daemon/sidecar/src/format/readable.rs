//! Decides whether a message or a value is JSON or text, and decodes it.

use std::borrow::Cow;

use encoding_rs::UTF_8;
use overlay_client::Value;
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

/// The warning for content whose type says JSON, if it is not. Every publish calls this, so it reads the content only
/// once, and builds nothing from it.
#[must_use]
pub fn json_warning(content_type: &str, content: &[u8]) -> Option<&'static str> {
    let media_type = content_type.split(';').next()?;
    let (_, syntax) = media_type.trim_end().rsplit_once(['/', '+'])?;
    let is_invalid =
        syntax.eq_ignore_ascii_case("json") && serde_json::from_slice::<&RawValue>(without_bom(content)).is_err();
    is_invalid.then_some("the content is not valid JSON, although its content type says so: readers cannot parse it")
}

/// The same for a value. The content of a large one only streams through, and is not checked.
#[must_use]
pub fn value_warning(value: &Value) -> Option<&'static str> {
    json_warning(value.content_type()?, &value.bytes()?)
}
