//! Decodes the bytes of a file, and splits the text into documents where kubectl does.

use overlay_transport::system::text::{self, TextError};
use serde::de::IgnoredAny;

use super::error::Remark;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// The text of one document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RawDocument<'a> {
    pub(super) text: &'a str,
    /// The number of its first line in the file, from 1.
    pub(super) first_line: usize,
}

/// Decodes a file by its byte order mark. All lines of the result end with LF.
pub(super) fn decode(bytes: &[u8], warnings: &mut Vec<Remark>) -> Result<String, Remark> {
    let text =
        text::decode(bytes.to_vec()).map_err(|TextError { line, fault }| Remark::new(line, fault.to_string()))?;
    let text = text.replace("\r\n", "\n");
    let Some(at) = text.find('\r') else { return Ok(text) };
    let message = "the line ends with a carriage return (CR) alone, after which kubectl misses further documents: \
        save the file with LF or CRLF line ends";
    warnings.push(Remark::new(1 + line_feeds(&text.as_bytes()[..at]), message));
    Ok(text.replace('\r', "\n"))
}

/// Splits `text` into its documents: JSON objects in a row, then YAML between lines of `---`. Skips documents without
/// content.
pub(super) fn split(text: &str) -> Vec<RawDocument<'_>> {
    let mut documents = Vec::new();
    let mut first_line = 1;
    let mut rest = text.trim_start_matches(BYTE_ORDER_MARK);
    while let Some(length) = json_object_length(rest) {
        let (object, after) = rest.split_at(length);
        let text = object.trim_start();
        let last_line = first_line + line_feeds(object.as_bytes());
        documents.push(RawDocument { text, first_line: last_line - line_feeds(text.as_bytes()) });
        rest = after;
        first_line = last_line;
    }
    let mut start = 0;
    let mut at = 0;
    for (number, line) in (first_line..).zip(rest.split_inclusive('\n')) {
        let end = at + line.len();
        if is_separator(line) {
            documents.push(RawDocument { text: &rest[start..at], first_line });
            start = end;
            first_line = number + 1;
        }
        at = end;
    }
    documents.push(RawDocument { text: &rest[start..], first_line });
    documents.retain(|document| document.text.lines().any(has_content));
    documents
}

/// The bytes up to the end of the JSON object with which `text` begins.
fn json_object_length(text: &str) -> Option<usize> {
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    (text.trim_start().starts_with('{') && values.next()?.is_ok()).then(|| values.byte_offset())
}

/// Files that were joined with `cat` keep their byte order marks.
fn is_separator(line: &str) -> bool {
    line.trim_start_matches(BYTE_ORDER_MARK).strip_prefix("---").is_some_and(|rest| {
        let rest = rest.trim();
        rest.is_empty() || rest.starts_with('#')
    })
}

fn has_content(line: &str) -> bool {
    let line = line.trim_start_matches(BYTE_ORDER_MARK).trim();
    !line.is_empty() && !line.starts_with('#') && line != "..."
}

fn line_feeds(bytes: &[u8]) -> usize {
    bytes.iter().filter(|byte| **byte == b'\n').count()
}

/// Whether a character looks like a space, or like nothing, but is text for YAML. Web pages and chats contain them.
pub(super) fn is_false_space(c: char) -> bool {
    !c.is_ascii() && c.is_whitespace() || matches!(c, '\u{200b}' | BYTE_ORDER_MARK)
}

/// Names a false space that stands where YAML gives a space meaning: at either end of `text`, after `:` or `-`, or
/// before `#`.
pub(super) fn false_space(text: &str) -> Option<String> {
    let text = text.trim_matches(' ');
    let (_, found) = text.char_indices().find(|&(at, c)| {
        let before = &text[..at];
        let after = &text[at + c.len_utf8()..];
        let is_after_indicator = before.ends_with(':') || before.ends_with(": ") || before == "-";
        is_false_space(c) && (at == 0 || after.is_empty() || is_after_indicator || after.starts_with('#'))
    })?;
    let name = match found {
        '\u{a0}' | '\u{2007}' | '\u{202f}' => "a no-break space",
        BYTE_ORDER_MARK => "a byte order mark",
        _ => "an invisible character",
    };
    Some(format!("{name} (U+{:04X}), which YAML reads as text: replace it with an ordinary space", u32::from(found)))
}

impl RawDocument<'_> {
    /// An invisible character that explains why the parser stopped at the line `stopped`.
    pub(super) fn invisible_cause(&self, stopped: usize) -> Option<Remark> {
        let lines = (self.first_line..).zip(self.text.trim_start_matches(BYTE_ORDER_MARK).lines());
        // The parser stops up to a line early or late. Elsewhere, these characters can be part of a text.
        let mut near =
            lines.filter(|(number, line)| number.abs_diff(stopped) <= 1 && !line.trim_ascii().starts_with('#'));
        near.find_map(|(number, line)| {
            let message = if line.trim_start_matches(' ').starts_with('\t') {
                "a tab: YAML does not allow tabs for indentation, use spaces".to_owned()
            } else {
                false_space(line)?
            };
            Some(Remark::new(number, message))
        })
    }
}
