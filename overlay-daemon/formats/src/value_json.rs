//! Values, their changes and their state as JSON, for the sidecar and the command line. Programs depend on the member names.

use std::io::Write;

use base64::engine::general_purpose::STANDARD;
use base64::write::EncoderWriter;
use encoding_rs::UTF_8;
use overlay_process::excerpt::excerpt;
use overlay_protocol::client::values::{Change, State};
use overlay_protocol::values::{Entry, Kind, NEVER};
use serde_json::{Value, json};

use super::content_type::Form;
use super::readable::{Readable, without_bom};
use super::time::rfc3339;
use super::{doubt, json_line};

/// Writes objects that are one line each. It remembers what many values in a row have in common.
#[derive(Debug, Default)]
pub struct Encoder {
    /// The last content type, and its form.
    form: Option<(String, Option<Form>)>,
    /// The last end of a lifetime, and its text.
    expires: (u64, Option<String>),
}

/// Writing to a vector cannot fail.
fn string(to: &mut Vec<u8>, text: &str) {
    if text.is_ascii() { drop(serde_json::to_writer(to, text)) } else { to.extend(json_line::to_string(&text).bytes()) }
}

impl Encoder {
    /// Appends an event of a watch. Its `type` is `set`, `delete`, `expire`, `synced` or `unsynced`.
    pub fn change(&mut self, change: &Change, to: &mut Vec<u8>) {
        match change {
            Change::Entry(entry) => {
                to.extend_from_slice(match entry.kind() {
                    Kind::Bytes | Kind::Object => br#"{"type":"set","#,
                    Kind::Deleted | Kind::Forgotten => br#"{"type":"delete","#,
                    Kind::Expired => br#"{"type":"expire","#,
                });
                self.members(entry, true, to);
            }
            Change::State(own) => {
                let name = if own.is_synced() { "synced" } else { "unsynced" };
                let members = json_line::to_string(&state(own));
                let _ = write!(to, r#"{{"type":"{name}",{}"#, members.trim_start_matches('{'));
            }
        }
    }

    /// Appends a value, with its content or without.
    pub fn value(&mut self, entry: &Entry, has_content: bool, to: &mut Vec<u8>) {
        to.push(b'{');
        self.members(entry, has_content, to);
    }

    fn members(&mut self, entry: &Entry, has_content: bool, to: &mut Vec<u8>) {
        to.extend_from_slice(br#""key":"#);
        string(to, entry.key());
        to.extend_from_slice(br#","version":""#);
        to.extend_from_slice(&entry.version().digits());
        to.push(b'"');
        if !entry.is_tombstone() {
            self.description(entry, to);
            match entry.object() {
                Some((name, size)) => drop(write!(to, r#","object":"{name}","size":{size}"#)),
                None if has_content => self.content(entry, to),
                None => {}
            }
        }
        to.push(b'}');
    }

    fn description(&mut self, entry: &Entry, to: &mut Vec<u8>) {
        let at_ms = entry.stamp().at_ms;
        let content_type = entry.content_type();
        if self.expires.0 != at_ms {
            let text = if at_ms == NEVER { None } else { rfc3339(at_ms) };
            self.expires = (at_ms, text);
        }
        for (name, text) in
            [(r#","expires":"#, self.expires.1.as_deref().unwrap_or("")), (r#","content_type":"#, content_type)]
        {
            if !text.is_empty() {
                to.extend_from_slice(name.as_bytes());
                string(to, text);
            }
        }
    }

    /// The content type decides between JSON, text and base64. Without one, UTF-8 is text.
    fn content(&mut self, entry: &Entry, to: &mut Vec<u8>) {
        let content_type = entry.content_type();
        let content = entry.content();
        self.form.take_if(|(known, _)| known != content_type);
        let form = || if content_type.is_empty() { Some(Form::Text(UTF_8)) } else { Form::of(content_type) };
        let (_, form) = self.form.get_or_insert_with(|| (content_type.to_owned(), form()));
        let readable = form.and_then(|form| Readable::of(content, form));
        // Content that had to be converted also comes as it was set.
        let is_exact = match &readable {
            Some(Readable::Json(_)) => without_bom(content).len() == content.len(),
            Some(Readable::Text(_)) => *form == Some(Form::Text(UTF_8)),
            None => false,
        };
        if let Some(readable) = readable {
            to.extend_from_slice(br#","data":"#);
            match readable {
                Readable::Json(json) => to.extend_from_slice(json_line::of_json(json.get().into()).as_bytes()),
                Readable::Text(text) => string(to, &text),
            }
        }
        if !is_exact {
            to.extend_from_slice(br#","data_base64":""#);
            let _ = EncoderWriter::new(&mut *to, &STANDARD).write_all(content);
            to.push(b'"');
        }
    }
}

/// Whether values are current and complete, and why not.
#[must_use]
pub fn state(state: &State) -> Value {
    let mut members = json!(doubt::State::from(state.doubt));
    members["complete"] = (state.unknown.is_none() && state.remembers_since_ms.is_some()).into();
    if let Some(unknown) = state.explain_unknown() {
        members["unknown"] = unknown.into();
    }
    if let Some(since) = state.remembers_since_ms.and_then(rfc3339) {
        members["remembers_since"] = since.into();
    }
    members
}

/// Parses a key.
///
/// # Errors
/// Says what a key looks like.
pub fn key(text: &str) -> Result<overlay_client::Topic, String> {
    let rule = "must have 1 to 255 bytes, without control characters and '*'";
    text.parse().map_err(|_| format!("the key {:?} {rule}", excerpt(text)))
}

/// Parses a key or a prefix.
///
/// # Errors
/// Says what these look like.
pub fn keys(text: &str) -> Result<overlay_client::TopicFilter, String> {
    let advice = "must be a key, or the beginning of keys followed by '*', such as flags/*";
    overlay_client::TopicFilter::from_input(text).map_err(|_| format!("{:?} {advice}", excerpt(text)))
}

/// Advice for a key that looks as if all keys below it were meant. It quotes nothing, so it may be a header.
#[must_use]
pub fn folder_hint(key: &str) -> Option<&'static str> {
    let hint = "a key that ends with '/' is one key. All keys that begin with it are a prefix, such as flags/*";
    key.ends_with('/').then_some(hint)
}

/// Parses a prefix.
///
/// # Errors
/// Says what a prefix looks like.
pub fn prefix(text: &str) -> Result<overlay_client::TopicFilter, String> {
    let prefix = keys(text).ok().filter(|keys| keys.prefix().is_some());
    prefix.ok_or_else(|| format!("{:?} must be the beginning of keys followed by '*', such as flags/*", excerpt(text)))
}
