//! Quotes wrong input in an error, which stays short however long the input is.

use std::borrow::Cow;

/// Enough to recognise a key or a name.
const MAX_CHARS: usize = 80;

/// The text, or its beginning followed by an ellipsis.
#[must_use]
pub fn excerpt(text: &str) -> Cow<'_, str> {
    match text.char_indices().nth(MAX_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]).into(),
        None => text.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_text_is_cut() {
        let longest = "ä".repeat(MAX_CHARS);
        assert_eq!(excerpt(&longest), longest);
        assert_eq!(excerpt(&format!("{longest}b")), format!("{longest}…"));
    }
}
