//! JSON that every line reader takes for one line.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use serde_json::Value;

/// A long text is escaped in pieces of this size, so that no second copy of it is made.
const PIECE_BYTES: usize = 8 << 10;

/// What a text is to the line in which it stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syntax {
    /// A value that is JSON already.
    Json,
    /// The content of a string.
    Text,
}

impl Syntax {
    /// What stands before and after such a text.
    pub fn quote(self) -> &'static str {
        if self == Self::Text { "\"" } else { "" }
    }

    /// Any piece of such a text, as it stands in the line.
    pub fn escape(self, piece: &str) -> Cow<'_, str> {
        // The compiler checks many bytes at once only if the loop never ends early.
        let is_plain = |byte: u8| matches!(byte, b' '..=b'~') & (byte != b'"') & (byte != b'\\');
        match self {
            Self::Json => of_json(piece.into()),
            Self::Text if piece.bytes().fold(true, |all, byte| all & is_plain(byte)) => piece.into(),
            Self::Text => {
                let mut string = to_string(&piece);
                string.pop();
                string.remove(0);
                string.into()
            }
        }
    }

    /// An upper bound for the length of a text once it is escaped.
    pub fn max_escaped_bytes(self, text: &str) -> usize {
        let is_text = self == Self::Text;
        let added_bytes = |byte: u8| {
            let is_short = matches!(byte, b'"' | b'\\' | b'\n' | b'\r' | b'\t');
            // These are the last bytes of the three characters at which some readers split.
            let may_split = matches!(byte, 0x85 | 0xa8 | 0xa9);
            let of_string = u8::from(is_short) + 5 * u8::from((byte < b' ') & !is_short);
            usize::from(u8::from(is_text) * of_string + 4 * u8::from(may_split))
        };
        text.len() + text.bytes().fold(0, |sum: usize, byte| sum.wrapping_add(added_bytes(byte)))
    }
}

/// Serializes a value without any character at which a line reader splits. Python's `splitlines` and Java's `Scanner`
/// also split at U+0085, U+2028 and U+2029.
pub fn to_string(value: &impl Serialize) -> String {
    let mut json = Vec::with_capacity(128);
    // Serialization can't fail: all keys are strings.
    let _ = serde_json::to_writer(&mut json, value);
    of_json(String::from_utf8(json).unwrap_or_default().into()).into_owned()
}

/// Writes an object member by member, with the same result as [`to_string`]. It is faster for plain text.
pub struct ObjectWriter<'a> {
    line: &'a mut String,
}

impl<'a> ObjectWriter<'a> {
    /// Replaces the content of `line`.
    pub fn new(line: &'a mut String) -> Self {
        line.clear();
        line.push('{');
        Self { line }
    }

    /// Adds a member whose value is a string.
    pub fn text(&mut self, name: &str, text: &str) {
        self.push_name(name);
        self.push(Syntax::Text, text);
    }

    /// Adds a member whose value is JSON already.
    pub fn json(&mut self, name: &str, json: &str) {
        self.push_name(name);
        self.push(Syntax::Json, json);
    }

    /// Adds a member whose value is these bytes in base64.
    pub fn base64(&mut self, name: &str, bytes: &[u8]) {
        self.begin(name, Syntax::Text);
        STANDARD.encode_string(bytes, self.line);
        self.line.push('"');
    }

    /// Begins a member whose value somebody else writes.
    pub fn begin(&mut self, name: &str, syntax: Syntax) {
        self.push_name(name);
        self.line.push_str(syntax.quote());
    }

    /// Makes room for so many more bytes. A line that grows step by step is copied, and takes up to twice its length.
    pub fn reserve(&mut self, bytes: usize) {
        self.line.reserve_exact(bytes);
    }

    /// Adds a member with any value.
    pub fn value(&mut self, name: &str, value: &Value) {
        match value {
            Value::String(text) => self.text(name, text),
            other => self.json(name, &other.to_string()),
        }
    }

    /// Adds the members that another writer has written without finishing. There must be at least one.
    pub fn members(&mut self, unfinished: &str) {
        self.push_comma();
        self.line.push_str(unfinished.strip_prefix('{').unwrap_or(unfinished));
    }

    /// The bytes that are written so far.
    #[must_use]
    pub fn written_bytes(&self) -> usize {
        self.line.len()
    }

    /// Closes the object.
    pub fn finish(self) {
        self.line.push('}');
    }

    fn push_comma(&mut self) {
        if self.line.len() > 1 {
            self.line.push(',');
        }
    }

    fn push_name(&mut self, name: &str) {
        self.push_comma();
        self.push(Syntax::Text, name);
        self.line.push(':');
    }

    fn push(&mut self, syntax: Syntax, mut text: &str) {
        self.line.push_str(syntax.quote());
        while !text.is_empty() {
            let end = (PIECE_BYTES..text.len()).find(|end| text.is_char_boundary(*end)).unwrap_or(text.len());
            let (piece, rest) = text.split_at(end);
            self.line.push_str(&syntax.escape(piece));
            text = rest;
        }
        self.line.push_str(syntax.quote());
    }
}

/// Makes one line of a text that is JSON already.
#[must_use]
pub fn of_json(mut json: Cow<'_, str>) -> Cow<'_, str> {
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
            assert!(Syntax::Text.escape(&text).len() <= Syntax::Text.max_escaped_bytes(&text), "{text:?}");
        }
    }
}
