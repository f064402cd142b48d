//! Turns a file, as people and tools save it, into text.

use encoding_rs::{Encoding, UTF_16BE, UTF_16LE};

use crate::format::readable::without_bom;

/// How archives and compressed files begin.
const PACKED: [(&[u8], &str); 5] = [
    (b"\x1f\x8b", "gzip"),
    (b"\x28\xb5\x2f\xfd", "zstd"),
    (b"\xfd7zXZ", "xz"),
    (b"BZh", "bzip2"),
    (b"PK\x03\x04", "zip"),
];

/// Decodes JSON in UTF-8 or UTF-16, with a byte order mark or without.
pub(super) fn decode(mut bytes: Vec<u8>) -> Result<String, String> {
    if let Some((_, name)) = PACKED.iter().find(|(magic, _)| bytes.starts_with(magic)) {
        return Err(format!("the values are compressed with {name}: unpack them first"));
    }
    // JSON begins with a character of ASCII, so the zeros around it tell the encoding (RFC 4627, 3).
    match bytes[..] {
        [0, 0, ..] | [_, _, 0, 0, ..] => Err("the values are in UTF-32 or are no text: save them as UTF-8".to_owned()),
        [0xff, 0xfe, ..] | [_, 0, ..] => utf16(&bytes, UTF_16LE),
        [0xfe, 0xff, ..] | [0, ..] => utf16(&bytes, UTF_16BE),
        _ => {
            let bom_bytes = bytes.len() - without_bom(&bytes).len();
            bytes.drain(..bom_bytes);
            utf8(bytes)
        }
    }
}

fn utf16(bytes: &[u8], encoding: &'static Encoding) -> Result<String, String> {
    let (text, has_errors) = encoding.decode_with_bom_removal(bytes);
    if has_errors {
        return Err("the values begin as UTF-16, but are not valid in it: save them as UTF-8".to_owned());
    }
    Ok(text.into_owned())
}

fn utf8(bytes: Vec<u8>) -> Result<String, String> {
    String::from_utf8(bytes).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = 1 + memchr::memchr_iter(b'\n', valid).count();
        format!("line {line} of the values is not UTF-8: save them as UTF-8")
    })
}
