//! What a content type says about the form of a payload.

use std::collections::BTreeSet;

use encoding_rs::{Encoding, UTF_8};
use mime::Mime;

/// Subtypes and suffixes that are text, although their type isn't `text`.
const TEXT: [&str; 12] = [
    "xml",
    "yaml",
    "x-yaml",
    "toml",
    "javascript",
    "graphql",
    "sql",
    "jwt",
    "ndjson",
    "x-ndjson",
    "jsonl",
    "x-www-form-urlencoded",
];

/// A longer text is not parsed, which would take many times its length.
const MAX_BYTES: usize = 4 << 10;

/// The media types of JSON with one value on each line.
pub const JSON_LINES: [&str; 3] = ["application/x-ndjson", "application/ndjson", "application/jsonl"];

/// The form of a payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// JSON, which is always UTF-8 (RFC 8259, 8.1).
    Json,
    /// Text in this encoding.
    Text(&'static Encoding),
    /// Anything else.
    Binary,
}

impl Form {
    /// `None` if this is no media type, or its charset is unknown.
    pub fn of(content_type: &str) -> Option<Self> {
        // Most messages have this one, which is not worth parsing.
        if content_type == "application/json" {
            return Some(Self::Json);
        }
        if content_type.len() > MAX_BYTES {
            return None;
        }
        // HTTP allows spaces around a semicolon, and `Mime` doesn't.
        let media_type: Mime = content_type.split(';').map(str::trim).collect::<Vec<_>>().join(";").parse().ok()?;
        let mut names = BTreeSet::new();
        let syntax = media_type.suffix().unwrap_or(media_type.subtype()).as_str();
        if syntax.is_empty() || !media_type.params().all(|(name, value)| value != "" && names.insert(name)) {
            return None;
        }
        if syntax == "json" {
            return Some(Self::Json);
        }
        let is_text = media_type.type_() == mime::TEXT || TEXT.contains(&syntax);
        match media_type.get_param(mime::CHARSET) {
            // Some frameworks add a charset to every type.
            _ if !is_text => Some(Self::Binary),
            Some(charset) => Encoding::for_label(charset.as_str().as_bytes()).map(Self::Text),
            None => Some(Self::Text(UTF_8)),
        }
    }
}

/// A content type without its parameters, in lower case.
pub fn essence(content_type: &str) -> String {
    content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}
