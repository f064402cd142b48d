//! The name of an application, and how a daemon writes it into the messages that the application publishes.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;

use crate::message::{Envelope, MAX_HEADERS_BYTES};
use crate::rejection::Rejection;
use crate::status::Status;

/// The header with the name. Anyone can send it: it counts only together with [`NAMED`].
pub const HEADER: &str = "overlay-application";
/// The bit of [`Envelope::attributes`] that says that a daemon has set [`HEADER`]. No client can set it, at a daemon of
/// any version.
pub const NAMED: u8 = 1 << 1;
/// Bytes of a name, at most: two DNS labels and a slash.
const MAX_NAME_BYTES: usize = 127;
/// Bytes that the name adds to the headers of a message, at most: with four quotes, a colon and a comma.
pub const MAX_HEADER_BYTES: usize = HEADER.len() + MAX_NAME_BYTES + 6;

/// A text is not the name of an application.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("must be {}", ApplicationName::SHAPE)]
pub struct InvalidName;

/// The name of an application. Clones share the text.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(into = "String")]
pub struct ApplicationName(Arc<str>);

impl ApplicationName {
    pub(crate) const SHAPE: &str = "1 to 127 of a-z, 0-9, '.', '-' and '/'";

    /// The application that published a message, as the daemon that accepted it has verified.
    #[must_use]
    pub fn of(envelope: &Envelope) -> Option<Self> {
        if envelope.attributes & NAMED == 0 {
            return None;
        }
        decode(&envelope.headers)?.get(HEADER)?.parse().ok()
    }

    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// `headers` with this name. Every daemon writes the same bytes, so a repeated message keeps its id.
    #[doc(hidden)]
    pub fn add_to(&self, headers: &[u8]) -> Result<Bytes, Rejection> {
        let invalid = "the headers of an application's message must be empty, or a JSON object of strings";
        let too_large = "the headers of a message have at most 1,024 bytes, with the name of its application";
        let mut headers = decode(headers).ok_or(Rejection::new(Status::BadRequest, invalid))?;
        headers.insert(HEADER.to_owned(), self.to_string());
        let encoded = serde_json::to_vec(&headers).ok().filter(|encoded| encoded.len() <= MAX_HEADERS_BYTES);
        encoded
            .map(|encoded| Bytes::copy_from_slice(&encoded))
            .ok_or(Rejection::new(Status::PayloadTooLarge, too_large))
    }
}

fn decode(headers: &[u8]) -> Option<BTreeMap<String, String>> {
    if headers.is_empty() { Some(BTreeMap::new()) } else { serde_json::from_slice(headers).ok() }
}

impl FromStr for ApplicationName {
    type Err = InvalidName;
    fn from_str(s: &str) -> Result<Self, InvalidName> {
        let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b".-/".contains(&byte);
        let is_valid = (1..=MAX_NAME_BYTES).contains(&s.len()) && s.bytes().all(is_allowed);
        if is_valid { Ok(Self(s.into())) } else { Err(InvalidName) }
    }
}

impl From<ApplicationName> for String {
    fn from(name: ApplicationName) -> Self {
        name.to_string()
    }
}

impl fmt::Display for ApplicationName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
