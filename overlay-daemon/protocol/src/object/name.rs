//! The name of an object.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The BLAKE3-256 of an object's bytes, written `b3:<hex>`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct ObjectName(pub [u8; 32]);

/// A text is not the name of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("must be 'b3:' and 64 hexadecimal digits, as put returns it")]
pub struct InvalidObjectName;

impl ObjectName {
    /// The name of an object with these bytes.
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        Self(blake3::hash(bytes).into())
    }
}

/// Ignores case, and white space around the name.
impl FromStr for ObjectName {
    type Err = InvalidObjectName;

    fn from_str(text: &str) -> Result<Self, InvalidObjectName> {
        let hex = text.trim().split_once(':').filter(|(prefix, _)| prefix.eq_ignore_ascii_case("b3"));
        let hash = hex.and_then(|(_, hex)| blake3::Hash::from_hex(hex).ok());
        hash.map(|hash| Self(hash.into())).ok_or(InvalidObjectName)
    }
}

impl TryFrom<String> for ObjectName {
    type Error = InvalidObjectName;

    fn try_from(text: String) -> Result<Self, InvalidObjectName> {
        text.parse()
    }
}

impl From<ObjectName> for String {
    fn from(name: ObjectName) -> Self {
        name.to_string()
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "b3:{}", blake3::Hash::from(self.0))
    }
}

impl fmt::Debug for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_as_people_paste_them() {
        let text = "b3:ea8f163db38682925e4491c5e58d4bb3506ef8c14eb78a86e908c5624a67200f";
        assert_eq!(ObjectName::of(b"hello").to_string(), text);
        for variant in [text.to_uppercase(), format!(" {text}\r\n")] {
            assert_eq!(variant.parse(), Ok(ObjectName::of(b"hello")));
        }
        for wrong in [&text[3..], &text[..66], "b3:", "sha256:00"] {
            assert_eq!(wrong.parse::<ObjectName>(), Err(InvalidObjectName));
        }
    }
}
