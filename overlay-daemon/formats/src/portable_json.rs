//! JSON that the parsers of common languages read. RFC 8259 lets them limit nesting and numbers, and leaves open what
//! half a surrogate pair means.

use serde_json::value::RawValue;

/// .NET reads 64 levels, and the event is one of them.
const MAX_DEPTH: usize = 63;
/// Jackson reads numbers of 1,000 characters, Python integers of 4,300.
const MAX_NUMBER_BYTES: usize = 1_000;

/// The JSON as it was written, if it is portable.
pub fn parse(payload: &[u8]) -> Option<&RawValue> {
    let json: &RawValue = serde_json::from_slice(payload).ok()?;
    let mut rest = json.get();
    let mut depth = 0;
    while let Some(first) = rest.bytes().next() {
        let length = match first {
            b'"' => string_length(rest)?,
            b'-' | b'0'..=b'9' => number_length(rest)?,
            b'[' | b'{' if depth == MAX_DEPTH => return None,
            b'[' | b'{' => {
                depth += 1;
                1
            }
            b']' | b'}' => {
                depth -= 1;
                1
            }
            _ => 1,
        };
        rest = rest.get(length..)?;
    }
    Some(json)
}

/// The length of the string that `json` begins with, if it is Unicode.
fn string_length(json: &str) -> Option<usize> {
    // Only an escape can be half a surrogate pair.
    if let Some(end) =
        memchr::memchr2(b'"', b'\\', json.as_bytes().get(1..)?).filter(|at| json.as_bytes()[at + 1] == b'"')
    {
        return Some(end + 2);
    }
    let mut strings = serde_json::Deserializer::from_str(json).into_iter::<String>();
    strings.next()?.ok().map(|_| strings.byte_offset())
}

/// The length of the number that `json` begins with, if it is in the range of a double.
fn number_length(json: &str) -> Option<usize> {
    let number = json.split(|c| !matches!(c, '0'..='9' | '-' | '+' | '.' | 'e' | 'E')).next()?;
    (number.len() <= MAX_NUMBER_BYTES && number.parse().is_ok_and(f64::is_finite)).then_some(number.len())
}
