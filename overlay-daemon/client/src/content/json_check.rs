//! Checks the syntax of JSON (RFC 8259) that arrives in pieces.
//!
//! A value may be larger than the memory of the sidecar through which it streams. `serde_json` can't check such a
//! stream: it blocks on its reader, and its memory grows with the nesting or with the longest string.

use std::io;

/// The deepest nesting that Go reads. It bounds the memory of a check.
const MAX_DEPTH: usize = 10_000;

/// Why content is not JSON. It quotes nothing, since the content may be a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidJson {
    /// A byte breaks the syntax, or is not UTF-8.
    #[error("not valid JSON at line {line}, column {column}")]
    Unexpected {
        /// Its line, from 1.
        line: u64,
        /// Its byte in that line, from 1.
        column: u64,
    },
    /// The content is empty, or was cut off.
    #[error("not valid JSON: it ends too early")]
    Incomplete,
    /// Arrays and objects are nested too deeply.
    #[error("not valid JSON: it has more than {MAX_DEPTH} levels")]
    TooDeep,
}

/// What the next byte may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Start,
    /// The rest of a byte order mark, which .NET writes and the readers ignore.
    Mark(&'static [u8]),
    Value,
    ValueOrBracket,
    Name,
    NameOrBrace,
    Colon,
    AfterValue,
    /// The rest of `true`, `false` or `null`.
    Literal(&'static [u8]),
    Number(Number),
    String(InString),
}

/// The last part of a number that was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Number {
    Minus,
    Zero,
    Integer,
    Point,
    Fraction,
    E,
    ExponentSign,
    Exponent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InString {
    Plain,
    Escape,
    /// So many digits of `\u` are left.
    Digits(u8),
    /// So many bytes of a character are left, and the next one is in this range (RFC 3629, section 4).
    Character {
        left: u8,
        min: u8,
        max: u8,
    },
}

/// A check of one content. Call [`Self::push`] with each piece, and then [`Self::finish`].
#[derive(Debug)]
pub struct JsonCheck {
    state: Result<State, InvalidJson>,
    /// What follows the present string: a colon if that is the name of a member.
    after_string: State,
    /// The bytes that close the open arrays and objects.
    closers: Vec<u8>,
    line: u64,
    column: u64,
}

impl Default for JsonCheck {
    fn default() -> Self {
        Self { state: Ok(State::Start), after_string: State::AfterValue, closers: Vec::new(), line: 1, column: 1 }
    }
}

impl JsonCheck {
    /// Checks a whole content.
    ///
    /// # Errors
    /// It is not JSON.
    pub fn whole(content: &[u8]) -> Result<(), InvalidJson> {
        let mut check = Self::default();
        check.push(content)?;
        check.finish()
    }

    /// Checks the next piece.
    ///
    /// # Errors
    /// No JSON begins with the pieces so far.
    pub fn push(&mut self, piece: &[u8]) -> Result<(), InvalidJson> {
        for &byte in piece {
            let next = self.step(self.state?, byte);
            self.state = match next {
                Some(_) if self.closers.len() > MAX_DEPTH => Err(InvalidJson::TooDeep),
                Some(state) => Ok(state),
                None => Err(InvalidJson::Unexpected { line: self.line, column: self.column }),
            };
            self.column += 1;
            if byte == b'\n' {
                self.line += 1;
                self.column = 1;
            }
        }
        self.state.map(drop)
    }

    /// Checks that the content may end here.
    ///
    /// # Errors
    /// The pieces are not JSON.
    pub fn finish(&self) -> Result<(), InvalidJson> {
        let is_after_value = match self.state? {
            State::Number(number) => number.is_complete(),
            state => state == State::AfterValue,
        };
        if is_after_value && self.closers.is_empty() { Ok(()) } else { Err(InvalidJson::Incomplete) }
    }

    /// The state after a byte. None if the byte is not allowed.
    fn step(&mut self, state: State, byte: u8) -> Option<State> {
        match (state, byte) {
            (State::String(InString::Plain), b'"') => Some(self.after_string),
            (State::String(within), _) => within.step(byte).map(State::String),
            (State::Number(number), _) => match number.step(byte) {
                Some(number) => Some(State::Number(number)),
                None if number.is_complete() => self.step(State::AfterValue, byte),
                None => None,
            },
            (State::Literal(rest), _) => {
                let rest = rest.strip_prefix(&[byte])?;
                Some(if rest.is_empty() { State::AfterValue } else { State::Literal(rest) })
            }
            (State::Mark(rest), _) => {
                let rest = rest.strip_prefix(&[byte])?;
                Some(if rest.is_empty() { State::Value } else { State::Mark(rest) })
            }
            (State::Start, 0xef) => Some(State::Mark(b"\xbb\xbf")),
            (State::Start, _) => self.step(State::Value, byte),
            (_, b' ' | b'\t' | b'\n' | b'\r') => Some(state),
            (State::AfterValue | State::ValueOrBracket | State::NameOrBrace, b']' | b'}') => {
                (self.closers.pop()? == byte).then_some(State::AfterValue)
            }
            (State::AfterValue, b',') => Some(if *self.closers.last()? == b'}' { State::Name } else { State::Value }),
            (State::Name | State::NameOrBrace, b'"') => Some(self.begin_string(State::Colon)),
            (State::Colon, b':') => Some(State::Value),
            (State::Value | State::ValueOrBracket, _) => self.begin_value(byte),
            (State::AfterValue | State::Name | State::NameOrBrace | State::Colon, _) => None,
        }
    }

    fn begin_value(&mut self, byte: u8) -> Option<State> {
        match byte {
            b'"' => Some(self.begin_string(State::AfterValue)),
            b'[' => {
                self.closers.push(b']');
                Some(State::ValueOrBracket)
            }
            b'{' => {
                self.closers.push(b'}');
                Some(State::NameOrBrace)
            }
            b't' => Some(State::Literal(b"rue")),
            b'f' => Some(State::Literal(b"alse")),
            b'n' => Some(State::Literal(b"ull")),
            b'-' => Some(State::Number(Number::Minus)),
            _ => Number::Minus.step(byte).map(State::Number),
        }
    }

    fn begin_string(&mut self, after_string: State) -> State {
        self.after_string = after_string;
        State::String(InString::Plain)
    }
}

/// Writing never fails. [`JsonCheck::finish`] has the result.
impl io::Write for JsonCheck {
    fn write(&mut self, piece: &[u8]) -> io::Result<usize> {
        let _is_remembered = self.push(piece);
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Number {
    fn step(self, byte: u8) -> Option<Self> {
        match (self, byte) {
            (Self::Minus, b'0') => Some(Self::Zero),
            (Self::Minus | Self::Integer, b'0'..=b'9') => Some(Self::Integer),
            (Self::Zero | Self::Integer, b'.') => Some(Self::Point),
            (Self::Point | Self::Fraction, b'0'..=b'9') => Some(Self::Fraction),
            (Self::Zero | Self::Integer | Self::Fraction, b'e' | b'E') => Some(Self::E),
            (Self::E, b'+' | b'-') => Some(Self::ExponentSign),
            (Self::E | Self::ExponentSign | Self::Exponent, b'0'..=b'9') => Some(Self::Exponent),
            _ => None,
        }
    }

    fn is_complete(self) -> bool {
        matches!(self, Self::Zero | Self::Integer | Self::Fraction | Self::Exponent)
    }
}

impl InString {
    fn step(self, byte: u8) -> Option<Self> {
        let character = |left, min, max| Some(Self::Character { left, min, max });
        match (self, byte) {
            (Self::Plain, b'\\') => Some(Self::Escape),
            (Self::Plain, 0x20..=0x7f) => Some(Self::Plain),
            (Self::Plain, 0xc2..=0xdf) => character(1, 0x80, 0xbf),
            (Self::Plain, 0xe0) => character(2, 0xa0, 0xbf),
            (Self::Plain, 0xed) => character(2, 0x80, 0x9f),
            (Self::Plain, 0xe1..=0xef) => character(2, 0x80, 0xbf),
            (Self::Plain, 0xf0) => character(3, 0x90, 0xbf),
            (Self::Plain, 0xf1..=0xf3) => character(3, 0x80, 0xbf),
            (Self::Plain, 0xf4) => character(3, 0x80, 0x8f),
            (Self::Character { left, min, max }, _) if (min..=max).contains(&byte) => {
                if left == 1 {
                    Some(Self::Plain)
                } else {
                    character(left - 1, 0x80, 0xbf)
                }
            }
            (Self::Escape, b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't') => Some(Self::Plain),
            (Self::Escape, b'u') => Some(Self::Digits(4)),
            (Self::Digits(left), _) if byte.is_ascii_hexdigit() => {
                Some(if left == 1 { Self::Plain } else { Self::Digits(left - 1) })
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde::de::IgnoredAny;

    use super::*;

    fn assert_agrees_with_serde(content: &[u8]) -> bool {
        let text = str::from_utf8(content).map(|text| text.strip_prefix('\u{feff}').unwrap_or(text));
        let is_json = text.is_ok_and(|text| serde_json::from_str::<IgnoredAny>(text).is_ok());
        let mut check = JsonCheck::default();
        let result = content.chunks(3).try_for_each(|piece| check.push(piece)).and_then(|()| check.finish());
        assert_eq!(result.is_ok(), is_json, "{}: {result:?}", content.escape_ascii());
        is_json
    }

    #[test]
    fn every_edit_of_one_byte_is_judged_as_serde_judges_it() {
        let mut valid = 0;
        for sample in [
            "\u{feff} {\"a\": [true, false, null, {}, []],\r\n\t\"\": {\"b\": \"c\"}} ",
            "[0, -0.5, 12e3, 1.25E-10, 7e+1]",
            "-10",
            "\"\\\"\\n\\u00eA é \u{800} \u{d7ff} € \u{10000} \u{40000} \u{10ffff}\"",
        ] {
            let sample = sample.as_bytes();
            for at in 0..sample.len() {
                let (before, after) = sample.split_at(at);
                assert_agrees_with_serde(before);
                assert_agrees_with_serde(&[before, &after[1..]].concat());
                for byte in 0..=u8::MAX {
                    valid += usize::from(assert_agrees_with_serde(&[before, &[byte], &after[1..]].concat()));
                    valid += usize::from(assert_agrees_with_serde(&[before, &[byte], after].concat()));
                }
            }
        }
        assert!(valid > 1_000, "only {valid} edits are valid");
    }

    #[test]
    fn an_error_says_where_it_is_and_nesting_is_bounded() {
        assert_eq!(JsonCheck::whole(b"{\n  // on\n}"), Err(InvalidJson::Unexpected { line: 2, column: 3 }));
        assert_eq!(JsonCheck::whole(b"[1, "), Err(InvalidJson::Incomplete));
        let nested = |depth| JsonCheck::whole(("[".repeat(depth) + &"]".repeat(depth)).as_bytes());
        assert_eq!(nested(MAX_DEPTH), Ok(()));
        assert_eq!(nested(MAX_DEPTH + 1), Err(InvalidJson::TooDeep));
    }
}
