//! Turns a saved file into text, by its byte order mark. PowerShell writes UTF-16, and Notepad can write a mark before
//! UTF-8. Nothing is guessed, and nothing invalid is replaced.

use std::io;

use encoding_rs::{DecoderResult, Encoding, UTF_8};
use zeroize::Zeroizing;

/// The length of the longest byte order mark.
pub const MAX_MARK_BYTES: usize = 3;

/// A file is not text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {fault}")]
pub struct TextError {
    /// The line of the first fault, from 1.
    pub line: usize,
    /// What is wrong there.
    pub fault: TextFault,
}

/// Why bytes are not text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TextFault {
    /// They are not valid in the encoding with this name, such as `UTF-16LE`.
    #[error("not valid {0}: save the file as UTF-8")]
    Invalid(&'static str),
    /// YAML, TOML and JSON all forbid this character, but their parsers would blame the syntax.
    #[error("a NUL character, as in UTF-32 or in UTF-16 without a byte order mark: save the file as UTF-8")]
    Nul,
}

impl From<TextError> for io::Error {
    fn from(error: TextError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// The text of a file, without its mark. A file without a mark is UTF-8, and is not copied.
///
/// # Errors
/// The file is not valid in its encoding, or has a NUL character.
pub fn decode(file: Vec<u8>) -> Result<String, TextError> {
    let text = decode_by_mark(file)?;
    match text.split_once('\0') {
        Some((before, _)) => Err(TextError { line: 1 + line_feeds(before.as_bytes()), fault: TextFault::Nul }),
        None => Ok(text),
    }
}

fn decode_by_mark(file: Vec<u8>) -> Result<String, TextError> {
    let Some(mut decoder) = Decoder::for_mark(&file) else {
        return String::from_utf8(file).map_err(|error| {
            let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
            TextError { line: 1 + line_feeds(valid), fault: TextFault::Invalid(UTF_8.name()) }
        });
    };
    let mut text = String::new();
    decoder.decode(&file, Part::Last, &mut text)?;
    Ok(text)
}

/// Like [`decode`], but leaves no copy in memory. A file without a mark stays as it is, since a key may be binary.
///
/// # Errors
/// The file has a mark, and is not valid in that encoding.
pub fn decode_secret(file: Zeroizing<Vec<u8>>) -> Result<Zeroizing<Vec<u8>>, TextError> {
    let Some(mut decoder) = Decoder::for_mark(&file) else { return Ok(file) };
    let mut text = Zeroizing::new(String::new());
    decoder.decode(&file, Part::Last, &mut text)?;
    Ok(Zeroizing::new(std::mem::take(&mut *text).into_bytes()))
}

/// Whether more of a file follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The file goes on, perhaps in the middle of a character.
    NotLast,
    /// The file ends here.
    Last,
}

/// Decodes a file that begins with a byte order mark, in parts of any size.
pub struct Decoder {
    inner: encoding_rs::Decoder,
    line: usize,
}

impl Decoder {
    /// The decoder for a file that begins with `start`. None if that has no mark.
    #[must_use]
    pub fn for_mark(start: &[u8]) -> Option<Self> {
        let (encoding, _) = Encoding::for_bom(start)?;
        Some(Self { inner: encoding.new_decoder_with_bom_removal(), line: 1 })
    }

    /// Adds the text of the next `bytes` to `text`. The first part includes the mark. No call may follow the last part
    /// or an error.
    ///
    /// # Errors
    /// The bytes are not valid. `text` then has all that precedes the invalid ones.
    pub fn decode(&mut self, bytes: &[u8], part: Part, text: &mut String) -> Result<(), TextError> {
        let before = text.len();
        // One allocation: a buffer that grows would leave copies of a secret behind.
        text.reserve_exact(self.inner.max_utf8_buffer_length_without_replacement(bytes.len()).unwrap_or(0));
        let (result, _) = self.inner.decode_to_string_without_replacement(bytes, text, part == Part::Last);
        self.line += line_feeds(&text.as_bytes()[before..]);
        match result {
            DecoderResult::InputEmpty => Ok(()),
            _ => Err(TextError { line: self.line, fault: TextFault::Invalid(self.inner.encoding().name()) }),
        }
    }
}

fn line_feeds(text: &[u8]) -> usize {
    memchr::memchr_iter(b'\n', text).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_encoding_with_a_mark_is_read() {
        let text = "né €😀\r\n";
        let marked = format!("\u{feff}{text}");
        let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
        for file in [text.into(), marked.clone().into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(decode(file.clone()).as_deref(), Ok(text));
            assert_eq!(decode_secret(Zeroizing::new(file)).unwrap().as_slice(), text.as_bytes());
        }
    }

    #[test]
    fn invalid_text_is_an_error_that_names_its_line() {
        let table: [(&[u8], usize, &str); 5] = [
            (b"a\ncaf\xe9\n", 2, "UTF-8"),
            (b"\xef\xbb\xbfa\n\ncaf\xc3", 3, "UTF-8"),
            (b"\xff\xfe\n\0\x00\xd8a\0", 2, "UTF-16LE"),
            (b"\xff\xfea\0b", 1, "UTF-16LE"),
            (b"\xfe\xff\xdc\x00", 1, "UTF-16BE"),
        ];
        for (file, line, encoding) in table {
            assert_eq!(decode(file.to_vec()), Err(TextError { line, fault: TextFault::Invalid(encoding) }), "{file:?}");
        }
    }

    #[test]
    fn a_secret_is_checked_only_if_it_has_a_mark() {
        assert_eq!(decode_secret(Zeroizing::new(vec![0x30, 0xff, 0xfe])).unwrap().as_slice(), [0x30, 0xff, 0xfe]);
        assert!(decode_secret(Zeroizing::new(vec![0xff, 0xfe, 0x30])).is_err());
    }
}
