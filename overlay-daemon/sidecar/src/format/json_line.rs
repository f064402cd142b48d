//! JSON that every line reader takes for one line.

use std::borrow::Cow;

use serde::Serialize;

/// Serializes a value without any character at which a line reader splits. Python's `splitlines` and Java's `Scanner`
/// also split at U+0085, U+2028 and U+2029.
pub fn to_string(value: &impl Serialize) -> String {
    with_capacity(128, value)
}

/// The same for a value of about so many bytes.
pub(crate) fn with_capacity(bytes: usize, value: &impl Serialize) -> String {
    let mut json = Vec::with_capacity(bytes);
    // Serialization can't fail: all keys are strings.
    let _ = serde_json::to_writer(&mut json, value);
    of_json(String::from_utf8(json).unwrap_or_default().into()).into_owned()
}

/// The same for a text that is JSON already.
pub(crate) fn of_json(mut json: Cow<'_, str>) -> Cow<'_, str> {
    if json.is_ascii() && memchr::memchr2(b'\n', b'\r', json.as_bytes()).is_none() {
        return json;
    }
    // JSON has the first two only outside of strings, and the others only inside.
    for (end, replacement) in
        [('\n', " "), ('\r', " "), ('\u{85}', "\\u0085"), ('\u{2028}', "\\u2028"), ('\u{2029}', "\\u2029")]
    {
        if json.contains(end) {
            json = json.replace(end, replacement).into();
        }
    }
    json
}
