//! Messages to publish, and their headers.

use std::collections::BTreeMap;

use bytes::Bytes;
use overlay_protocol::client::publisher::Content;
use overlay_protocol::frame::MAX_MESSAGE_BYTES;
use overlay_protocol::identity::Topic;
use overlay_protocol::message::MAX_HEADERS_BYTES;

use crate::error::PublishError;

/// What an application says about a message, such as its `content-type`. Names are in lower case.
///
/// They travel as a JSON object whose values are strings, at most 1,024 bytes long.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Headers(BTreeMap<String, String>);

impl Headers {
    /// The header that names a message which its publisher may send twice: 64 hexadecimal digits. Publishers choose it, so
    /// another one who may publish on the topic can choose the same.
    pub const EVENT_ID: &str = "event-id";

    /// The header [`Self::EVENT_ID`], if it is valid. A sidecar sets it for a request with an `Idempotency-Key`.
    #[must_use]
    pub fn event_id(&self) -> Option<&str> {
        self.get(Self::EVENT_ID).filter(|id| id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
    }

    /// The value of a header.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// All names with their values, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Sets a header.
    pub fn insert(&mut self, name: &str, value: impl Into<String>) {
        self.0.insert(name.to_ascii_lowercase(), value.into());
    }

    /// Reads the headers of a message. Publishers may send any bytes: those that are no headers count as none.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Self {
        Self(serde_json::from_slice(bytes).unwrap_or_default())
    }

    fn encode(&self) -> Bytes {
        // Serialization can't fail: keys and values are strings.
        if self.0.is_empty() { Bytes::new() } else { serde_json::to_vec(&self.0).unwrap_or_default().into() }
    }
}

/// A message to publish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutgoingMessage {
    /// The topic.
    pub topic: Topic,
    /// The content, at most 1 MiB.
    pub payload: Bytes,
    /// What the application says about it.
    pub headers: Headers,
}

impl OutgoingMessage {
    /// A message without headers.
    #[must_use]
    pub fn new(topic: Topic, payload: impl Into<Bytes>) -> Self {
        Self { topic, payload: payload.into(), headers: Headers::default() }
    }

    /// Adds a header.
    #[must_use]
    pub fn with_header(mut self, name: &str, value: impl Into<String>) -> Self {
        self.headers.insert(name, value);
        self
    }

    pub(crate) fn content(&self) -> Result<Content, PublishError> {
        let headers = self.headers.encode();
        if self.payload.len() > MAX_MESSAGE_BYTES {
            return Err(PublishError::TooLarge(
                "a message has at most 1 MiB: put what is larger as an object, and publish its name",
            ));
        }
        if headers.len() > MAX_HEADERS_BYTES {
            return Err(PublishError::TooLarge("the headers of a message have at most 1,024 bytes"));
        }
        Ok(Content { headers, payload: self.payload.clone() })
    }
}

#[cfg(test)]
mod tests {
    use overlay_protocol::frame::CHUNK_BYTES;

    use super::*;

    #[test]
    fn the_size_decides_on_the_records() {
        let message = |size| OutgoingMessage::new("news".parse().unwrap(), vec![1; size]);
        let kinds = |size| message(size).content().unwrap().records(1).iter().map(|r| r.head[0]).collect::<Vec<_>>();
        assert_eq!(kinds(0), [0]);
        assert_eq!(kinds(CHUNK_BYTES), [0]);
        assert_eq!(kinds(CHUNK_BYTES + 1), [1, 2, 2]);
        assert_eq!(kinds(MAX_MESSAGE_BYTES).len(), 17);
        assert!(message(MAX_MESSAGE_BYTES + 1).content().is_err());
        assert!(message(0).with_header("x", "y".repeat(MAX_HEADERS_BYTES)).content().is_err());
    }

    #[test]
    fn headers_survive_the_way() {
        let message =
            OutgoingMessage::new("news".parse().unwrap(), "{}").with_header("Content-Type", "application/json");
        let sent = message.content().unwrap().headers;
        assert_eq!(sent, br#"{"content-type":"application/json"}"#[..]);
        assert_eq!(Headers::decode(&sent), message.headers);
        for other in [&b""[..], b"text/plain", b"[1]", b"{\"a\":1}", b"\xff"] {
            assert_eq!(Headers::decode(other), Headers::default());
        }
    }
}
