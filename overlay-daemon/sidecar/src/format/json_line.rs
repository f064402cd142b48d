//! JSON that every line reader takes for one line.

use std::borrow::Cow;

use serde::Serialize;
use serde_json::Value;

/// Serializes a value without any character at which a line reader splits. Python's `splitlines` and Java's `Scanner`
/// also split at U+0085, U+2028 and U+2029.
pub fn to_string(value: &impl Serialize) -> String {
    let mut json = Vec::with_capacity(128);
    // Serialization can't fail: all keys are strings.
    let _ = serde_json::to_writer(&mut json, value);
    of_json(String::from_utf8(json).unwrap_or_default().into()).into_owned()
}

/// Writes an object member by member, with the same result as [`to_string`]. It is faster for plain text.
pub(crate) struct ObjectWriter<'a> {
    line: &'a mut String,
}

impl<'a> ObjectWriter<'a> {
    /// Replaces the content of `line`.
    pub(crate) fn new(line: &'a mut String) -> Self {
        line.clear();
        line.push('{');
        Self { line }
    }

    pub(crate) fn text(&mut self, name: &str, text: &str) {
        self.push_name(name);
        self.push_string(text);
    }

    /// Adds a member whose value is JSON already.
    pub(crate) fn json(&mut self, name: &str, json: &str) {
        self.push_name(name);
        self.line.push_str(&of_json(json.into()));
    }

    pub(crate) fn value(&mut self, name: &str, value: &Value) {
        match value {
            Value::String(text) => self.text(name, text),
            other => self.json(name, &other.to_string()),
        }
    }

    /// Adds the members that another writer has written without finishing. There must be at least one.
    pub(crate) fn members(&mut self, unfinished: &str) {
        self.push_comma();
        self.line.push_str(unfinished.strip_prefix('{').unwrap_or(unfinished));
    }

    pub(crate) fn finish(self) {
        self.line.push('}');
    }

    fn push_comma(&mut self) {
        if self.line.len() > 1 {
            self.line.push(',');
        }
    }

    fn push_name(&mut self, name: &str) {
        self.push_comma();
        self.push_string(name);
        self.line.push(':');
    }

    fn push_string(&mut self, text: &str) {
        // The compiler checks many bytes at once only if the loop never ends early.
        let is_plain = |byte: u8| matches!(byte, b' '..=b'~') & (byte != b'"') & (byte != b'\\');
        if text.bytes().fold(true, |all, byte| all & is_plain(byte)) {
            self.line.extend(["\"", text, "\""]);
        } else {
            self.line.push_str(&to_string(&text));
        }
    }
}

/// Makes one line of a text that is JSON already.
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_object_is_written_as_serde_writes_it() {
        let mut line = String::new();
        for character in ('\0'..='\u{ff}').chain(['\u{2028}', '\u{2029}', '😀']) {
            let text = format!("a{character}b");
            let members = json!({ &text: text, "nested": [text, 1.5], "none": null });
            let mut object = ObjectWriter::new(&mut line);
            for (name, value) in members.as_object().unwrap() {
                object.value(name, value);
            }
            object.finish();
            assert_eq!(line, to_string(&members));
        }
    }
}
