//! Reads one JSON object with a member for each key.

use serde::Deserialize;
use serde_json::Deserializer;
use serde_json::value::RawValue;

use super::member::{Content, JSON, Member};
use crate::value_json;

const EXPECTED: &str = r#"expected a JSON object with a member for each key, such as {"flags/a": true}"#;

/// Yields the members one by one, so that no map of them takes memory.
pub(super) struct Members<'a> {
    /// What follows the last member that was read. It is part of a valid object.
    rest: &'a str,
}

impl<'a> Members<'a> {
    /// Checks that the text is one JSON object.
    pub(super) fn new(text: &'a str) -> Result<Self, String> {
        let mut parser = Deserializer::from_str(text);
        let json = <&RawValue>::deserialize(&mut parser).map_err(|error| format!("{EXPECTED}: {error}"))?;
        let found = match json.get().as_bytes().first() {
            Some(b'{') => None,
            Some(b'"') => Some("a string. Was the JSON encoded twice?"),
            Some(b'[') => Some("an array"),
            _ => Some("a single value"),
        };
        if let Some(found) = found {
            return Err(format!("{EXPECTED}, but found {found}"));
        }
        let lines = "A value on each line needs --lines, or Content-Type: application/x-ndjson";
        parser.end().map_err(|error| format!("{EXPECTED}: {error}. {lines}"))?;
        Ok(Self { rest: json.get() })
    }

    /// Skips the brace, comma or colon before a name or value, and reads that. `None` at the end of the object.
    fn read<T: Deserialize<'a>>(&mut self) -> Option<Result<T, String>> {
        let rest = self.rest.trim_ascii_start().strip_prefix(['{', ',', ':'])?.trim_ascii_start();
        if rest.starts_with('}') {
            return None;
        }
        let mut values = Deserializer::from_str(rest).into_iter();
        let value = values.next()?;
        self.rest = rest.get(values.byte_offset()..)?;
        // The syntax was checked, so only the decoding of a name can fail.
        Some(value.map_err(|_| "a key has half a surrogate pair, and so is not Unicode".to_owned()))
    }

    /// Whether a member has this name.
    pub(super) fn has(mut self, wanted: &str) -> bool {
        while let Some(Ok(name)) = self.read::<String>() {
            if name == wanted {
                return true;
            }
            self.read::<&RawValue>();
        }
        false
    }

    fn read_member(&mut self, name: &str) -> Result<Member<'a>, String> {
        let key = value_json::key(name)?;
        let json: &RawValue = self.read().ok_or(EXPECTED)??;
        Ok(Member {
            key,
            content_type: JSON.into(),
            content: Content::Bytes(json.get().as_bytes().into()),
            expires_ms: None,
            is_listed: false,
        })
    }
}

impl<'a> Iterator for Members<'a> {
    type Item = Result<Member<'a>, String>;

    fn next(&mut self) -> Option<Self::Item> {
        let name: Result<String, _> = self.read()?;
        Some(name.and_then(|name| self.read_member(&name)))
    }
}
