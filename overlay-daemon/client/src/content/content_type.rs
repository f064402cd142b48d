//! Decides the content type of a value whose writer has named none.
//!
//! The libraries return such a value as bytes, and the bytes `false` count as true in Python and JavaScript.

/// The content type of JSON.
pub const JSON: &str = "application/json";
/// `curl -d` sends this type with any body.
const DEFAULT_OF_CURL: &str = "application/x-www-form-urlencoded";
/// Words that people write for a flag. Numbers are missing, since most of them are no flags.
const FLAG_WORDS: [&str; 4] = ["true", "false", "no", "off"];
/// Longer content is no flag, in any encoding.
const MAX_FLAG_BYTES: usize = 64;
const FLAG_WARNING: &str = "it looks like a flag, but is not stored as JSON, so Python and Node.js take it for true: \
                            write true or false, in lower case and without quotes or a byte order mark";

/// The content type with which a value is stored. It is JSON for `true` and `false` without a type, and otherwise
/// `named`. Nothing else is guessed: the version `1.10` must not become a number.
#[must_use]
pub fn stored_type<'a>(named: &'a str, content: &[u8]) -> &'a str {
    if is_boolean(content) && is_unnamed(named) { JSON } else { named }
}

/// The warning for content such as `False`, which is probably meant as a flag, and which [`stored_type`] leaves alone.
/// It quotes nothing, so it may be a header.
#[must_use]
pub fn flag_warning(named: &str, content: &[u8]) -> Option<&'static str> {
    if content.len() > MAX_FLAG_BYTES || !is_unnamed(named) || is_boolean(content) {
        return None;
    }
    // Text with a byte order mark is decoded. Other text must be UTF-8.
    let text = overlay_transport::system::text::decode(content.to_vec()).ok()?;
    let word = text.trim().trim_matches(['"', '\'']);
    FLAG_WORDS.iter().any(|flag| word.eq_ignore_ascii_case(flag)).then_some(FLAG_WARNING)
}

/// Whether a content type says that the content is one JSON value.
#[must_use]
pub fn is_json(content_type: &str) -> bool {
    essence(content_type).rsplit_once(['/', '+']).is_some_and(|(_, syntax)| syntax.eq_ignore_ascii_case("json"))
}

fn is_unnamed(content_type: &str) -> bool {
    content_type.is_empty() || essence(content_type).eq_ignore_ascii_case(DEFAULT_OF_CURL)
}

fn is_boolean(content: &[u8]) -> bool {
    // Unlike `trim_ascii`, JSON doesn't count a form feed as white space.
    matches!(content.trim_ascii(), b"true" | b"false") && !content.contains(&b'\x0c')
}

/// A content type without its parameters.
fn essence(content_type: &str) -> &str {
    content_type.split(';').next().unwrap_or_default().trim()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_true_and_false_without_a_type_become_json() {
        const BYTES: &str = "application/octet-stream";
        for (named, content, stored, warns) in [
            ("", &b"false"[..], JSON, false),
            ("", b" \ttrue\r\n", JSON, false),
            (DEFAULT_OF_CURL, b"false", JSON, false),
            ("application/x-www-form-urlencoded; charset=UTF-8", b"false", JSON, false),
            (BYTES, b"false", BYTES, false),
            ("text/plain", b"False", "text/plain", false),
            (DEFAULT_OF_CURL, b"False", DEFAULT_OF_CURL, true),
            ("", b"FALSE\n", "", true),
            ("", b"off", "", true),
            ("", b"\"false\"", "", true),
            ("", b"false\x0c", "", true),
            ("", b"\xef\xbb\xbffalse", "", true),
            ("", b"\xff\xfef\0a\0l\0s\0e\0\r\0\n\0", "", true),
            ("", b"1.10", "", false),
            ("", b"null", "", false),
            ("", b"false alarm", "", false),
            ("", b"", "", false),
        ] {
            assert_eq!(stored_type(named, content), stored, "{named:?} {content:?}");
            assert_eq!(flag_warning(named, content).is_some(), warns, "{named:?} {content:?}");
        }
    }
}
