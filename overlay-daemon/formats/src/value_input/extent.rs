//! Finds out what a parser of JSON will take, before it runs.

use super::Layout;

/// The most that the parser and a member take at any time.
///
/// The parser keeps a byte for each level, and a copy of a number, or of a string that has escapes. That buffer doubles as
/// it grows. A member copies a string once more, and may decode it. In an object, only names are read as strings.
pub(super) fn bytes_to_parse(text: &[u8], layout: Layout) -> usize {
    let mut depth = 0_usize;
    let mut max_depth = 0;
    let mut max_buffered = 0;
    let mut max_copied = 0;
    let mut rest = text;
    while let Some(first) = rest.first() {
        let mut length = 1;
        match first {
            b'[' | b'{' => {
                depth += 1;
                max_depth = max_depth.max(depth);
            }
            b']' | b'}' => depth = depth.saturating_sub(1),
            b'0'..=b'9' => {
                length = rest.iter().take_while(|byte| matches!(byte, b'0'..=b'9' | b'.')).count();
                max_buffered = max_buffered.max(length);
            }
            b'"' => {
                length = string_length(rest);
                let (string, after) = rest.split_at(length);
                if layout == Layout::Lines || after.trim_ascii_start().starts_with(b":") {
                    max_copied = max_copied.max(length);
                    if length > max_buffered && string.contains(&b'\\') {
                        max_buffered = length;
                    }
                }
            }
            _ => {}
        }
        rest = &rest[length..];
    }
    3 * (max_depth + max_buffered) + 2 * max_copied
}

/// The length of the string that `text` begins with, or of all if the string has no end.
fn string_length(text: &[u8]) -> usize {
    let mut at = 1;
    while let Some(offset) = text.get(at..).and_then(|rest| memchr::memchr2(b'"', b'\\', rest)) {
        if text[at + offset] == b'"' {
            return at + offset + 1;
        }
        at += offset + 2;
    }
    text.len()
}
