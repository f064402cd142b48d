//! Packs: messages whose payload is a JSON array of separate events. The libraries' publishers send them.

use bytes::{Buf, Bytes};
use serde_json::value::RawValue;

/// The content type of a pack. With a parameter such as `charset`, it marks no pack.
pub const CONTENT_TYPE: &str = "application/vnd.rustyonions.overlay.pack+json";
/// The content type of each of its events.
pub const EVENT_CONTENT_TYPE: &str = "application/json";

/// The events of a pack, as they were written. It reads one at a time, since a pack can have half a million.
#[derive(Clone, Debug)]
pub struct PackEvents {
    /// Begins with the next event, or with the array's closing bracket.
    rest: Bytes,
}

impl PackEvents {
    /// None unless `payload` is a JSON array. It may begin with the byte order mark of UTF-8.
    #[must_use]
    pub fn of(payload: &Bytes) -> Option<Self> {
        let json = payload.strip_prefix("\u{feff}".as_bytes()).unwrap_or(payload);
        let json: &RawValue = serde_json::from_slice(json).ok()?;
        json.get().starts_with('[').then(|| Self::of_checked(payload.slice_ref(json.get().as_bytes())))
    }

    /// The events of the valid JSON array that `json` begins with.
    #[must_use]
    pub fn of_checked(json: Bytes) -> Self {
        let mut events = Self { rest: json };
        events.skip_past(b'[');
        events
    }

    /// Whether no event is left.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.rest.first().is_none_or(|byte| *byte == b']')
    }

    /// Skips `separator` if it comes next, and the white space around it.
    fn skip_past(&mut self, separator: u8) {
        let text = self.rest.trim_ascii_start();
        let text = text.strip_prefix(&[separator]).unwrap_or(text).trim_ascii_start();
        self.rest.advance(self.rest.len() - text.len());
    }
}

impl Iterator for PackEvents {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if self.is_finished() {
            return None;
        }
        let mut values = serde_json::Deserializer::from_slice(&self.rest).into_iter::<&RawValue>();
        let Some(Ok(event)) = values.next() else {
            self.rest.clear();
            return None;
        };
        let event = self.rest.split_to(event.get().len());
        self.skip_past(b',');
        Some(event)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_item_of_an_array_is_an_event_as_it_was_written() {
        for (payload, want) in [
            ("[]", Some(vec![])),
            (" [ \n] ", Some(vec![])),
            ("[1.50,true,null]", Some(vec!["1.50", "true", "null"])),
            ("\u{feff} [ \"],\" ,\r\n[[], 2] , {\"a\": 1} ]\n", Some(vec![r#""],""#, "[[], 2]", r#"{"a": 1}"#])),
            (r#"{"no":"array"}"#, None),
            ("[1,", None),
            ("[1] 2", None),
        ] {
            let events = PackEvents::of(&payload.into()).map(Vec::from_iter);
            assert_eq!(events, want.map(|events| events.into_iter().map(Bytes::from).collect()), "{payload}");
        }
    }
}
