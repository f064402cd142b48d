//! The option `--json` of `pub` and `value set`, and the hint for content that probably needs it.

use overlay_formats::content_type::Form;
use overlay_formats::readable::Readable;
use serde::de::IgnoredAny;

/// The content type that `--json` sets.
pub(super) const CONTENT_TYPE: &str = "application/json";

/// Why `--json` refuses some content.
#[derive(Debug, thiserror::Error)]
pub(super) enum JsonError {
    /// It is not text.
    #[error("not valid UTF-8: save it as UTF-8")]
    Encoding,
    /// It is not JSON.
    #[error("not valid JSON: {0}. A string needs double quotes, as in '\"on\"'")]
    Syntax(serde_json::Error),
    /// The sidecar would deliver it as bytes.
    #[error(
        "not every reader can parse this JSON: it must be Unicode with at most 63 levels, and its numbers must fit \
         into a double"
    )]
    NotPortable,
}

/// Checks that readers get this content as parsed JSON.
pub(super) fn check(content: &[u8]) -> Result<(), JsonError> {
    if Readable::of(content, Form::Json).is_some() {
        return Ok(());
    }
    let text = str::from_utf8(content).map_err(|_| JsonError::Encoding)?;
    Err(serde_json::from_str::<IgnoredAny>(text).map_or_else(JsonError::Syntax, |_| JsonError::NotPortable))
}

/// Whether the content is `true`, `false`, `null`, an object or an array. A number or a quoted word may well be text.
pub(super) fn is_likely(content: &[u8]) -> bool {
    matches!(Readable::of(content, Form::Json), Some(Readable::Json(json)) if json.get().starts_with(['t', 'f', 'n', '{', '[']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_literals_objects_and_arrays_look_like_json() {
        for content in ["true", "false\n", " null", "{}", "[1, 2]", "\u{feff}{}"] {
            assert!(is_likely(content.as_bytes()), "{content}");
        }
        for content in ["", "on", "7", "\"on\"", "False", "no", "[section]", "{} {}"] {
            assert!(!is_likely(content.as_bytes()), "{content}");
        }
    }

    #[test]
    fn json_that_would_arrive_as_bytes_is_refused() {
        for content in ["7", "\"on\"", "false\n"] {
            assert!(check(content.as_bytes()).is_ok(), "{content}");
        }
        for content in ["", "on", "{} {}"] {
            assert!(matches!(check(content.as_bytes()), Err(JsonError::Syntax(_))), "{content}");
        }
        assert!(matches!(check(b"\"caf\xe9\""), Err(JsonError::Encoding)));
        for content in ["[".repeat(64) + &"]".repeat(64), "1e999".to_owned()] {
            assert!(matches!(check(content.as_bytes()), Err(JsonError::NotPortable)), "{content}");
        }
    }
}
