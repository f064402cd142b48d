//! The encodings in which people and Windows save text files.

use zeroize::Zeroizing;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// Returns the content of a file as UTF-8 without a byte-order mark, if it begins with one. Anything else is
/// returned as it is. PowerShell writes UTF-16, and Notepad can write a mark.
#[must_use]
pub fn decode_text(file: Zeroizing<Vec<u8>>) -> Zeroizing<Vec<u8>> {
    let unit: fn([u8; 2]) -> u16 = match file[..] {
        [0xef, 0xbb, 0xbf, ..] => return Zeroizing::new(file[3..].to_vec()),
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return file,
    };
    let units = file.chunks_exact(2).map(|pair| unit([pair[0], pair[1]]));
    // Allocated at full size, as a buffer that grows leaves copies behind: two bytes become three at most.
    let mut text = Zeroizing::new(String::with_capacity(file.len() / 2 * 3));
    let chars = char::decode_utf16(units).map(|char| char.unwrap_or(char::REPLACEMENT_CHARACTER));
    text.extend(chars.skip_while(|char| *char == BYTE_ORDER_MARK));
    Zeroizing::new(std::mem::take(&mut *text).into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_encoding_with_a_mark_is_read() {
        let utf16 = |bytes: fn(u16) -> [u8; 2]| "\u{feff}né\n".encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
        for file in ["né\n".into(), "\u{feff}né\n".into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(decode_text(Zeroizing::new(file)).as_slice(), "né\n".as_bytes());
        }
        assert_eq!(decode_text(Zeroizing::new(vec![0x30, 0xff, 0xfe])).as_slice(), [0x30, 0xff, 0xfe]);
    }
}
