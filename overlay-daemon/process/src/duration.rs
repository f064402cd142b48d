//! Durations as people write them in flags and queries.

use std::time::Duration;

use jiff::SpanRelativeTo;
use jiff::fmt::friendly::SpanParser;

const YEAR: Duration = Duration::from_secs(365 * 86_400);
/// The decimals of a number that jiff accepts.
const MAX_DECIMALS: usize = 9;

/// Why a text is not the duration that is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    /// It is malformed.
    #[error("must be a duration such as 500ms, 10s, 1h30m or 7d")]
    Syntax,
    /// It is too short or too long.
    #[error("must be from 1ms to 365d")]
    Bounds,
}

/// Parses a duration from 0 to a century. Adding a much longer one to an `Instant` would panic.
///
/// # Errors
/// It is malformed.
pub fn parse_any(text: &str) -> Result<Duration, DurationError> {
    let text = text.trim();
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    if text.is_empty() {
        return Err(DurationError::Syntax);
    }
    // jiff wants the largest unit first, but the chart's `trustPropagation` may have any order, as in `30s5m`.
    let terms = text.as_bytes().chunk_by(|left, right| !(left.is_ascii_alphabetic() && right.is_ascii_digit()));
    let mut total = Duration::ZERO;
    for term in terms {
        let term = parse_term(&without_excess_decimals(term)).map_err(|_| DurationError::Syntax)?;
        total = total.saturating_add(term);
    }
    if total <= 100 * YEAR { Ok(total) } else { Err(DurationError::Syntax) }
}

/// Parses a number with its unit. Months and years have no fixed length, and are errors.
fn parse_term(term: &[u8]) -> Result<Duration, jiff::Error> {
    let span = SpanParser::new().parse_span(term)?;
    span.to_duration(SpanRelativeTo::days_are_24_hours())?.try_into()
}

/// Drops the decimals that jiff would refuse. A lifetime that a program has computed has a dozen.
fn without_excess_decimals(term: &[u8]) -> Vec<u8> {
    let Some(point) = term.iter().position(|byte| *byte == b'.') else { return term.to_vec() };
    let (whole, rest) = term.split_at(point + 1);
    let decimals = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
    [whole, &rest[..decimals.min(MAX_DECIMALS)], &rest[decimals..]].concat()
}

/// Parses a duration from a millisecond to 365 days. It is rounded up to milliseconds, so that no lifetime ends early.
///
/// # Errors
/// It is malformed, or out of these bounds.
pub fn parse(text: &str) -> Result<Duration, DurationError> {
    let ms = parse_any(text)?.as_nanos().div_ceil(1_000_000);
    let rounded = u64::try_from(ms).ok().map(Duration::from_millis);
    rounded.filter(|it| !it.is_zero() && *it <= YEAR).ok_or(DurationError::Bounds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_fractions_and_several_units_are_read() {
        for (text, ms) in [("500ms", 500), ("1d", 86_400_000), ("1h30m", 5_400_000), ("1.5h", 5_400_000), ("0.3s", 300)]
        {
            assert_eq!(parse(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for text in ["", "10", "0s", "-1s", "10M", "366d", "1x", "99999999999999999999s"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn every_unit_is_read_in_each_spelling_but_months_and_years() {
        let second = Duration::from_secs(1);
        for (units, one) in [
            ("ns nsec nanos", Duration::from_nanos(1)),
            ("us µs usec", Duration::from_micros(1)),
            ("ms msec millis", Duration::from_millis(1)),
            ("s sec secs second seconds", second),
            ("m min mins minute minutes", 60 * second),
            ("h hr hrs hour hours", 3_600 * second),
            ("d day days", 86_400 * second),
            ("w wk wks week weeks", 604_800 * second),
        ] {
            for unit in units.split(' ') {
                assert_eq!(parse_any(&format!("2{unit}")), Ok(2 * one), "{unit}");
                assert_eq!(parse_any(&format!(" 1 {unit}1h ")), Ok(one + 3_600 * second), "{unit}");
            }
        }
        assert_eq!(parse_any("0"), Ok(Duration::ZERO));
        for text in ["10M", "1month", "1y"] {
            assert_eq!(parse_any(text), Err(DurationError::Syntax), "{text}");
        }
    }

    #[test]
    fn a_sum_that_overflows_is_an_error() {
        for text in ["18446744073709551615s1000ms", "18446744073709551615s", &"5000000d".repeat(1_000)] {
            assert_eq!(parse_any(text), Err(DurationError::Syntax), "{text}");
        }
    }

    #[test]
    fn all_that_the_charts_schema_allows_is_read() {
        for (text, seconds) in [("30s5m", 330), ("5m5m", 600), ("1s1m1h", 3_661), ("9999h", 35_996_400), ("0005m", 300)]
        {
            assert_eq!(parse_any(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
    }

    #[test]
    fn any_number_of_decimals_is_rounded_up() {
        let thirds = format!("0.{}s", "3".repeat(400));
        for (text, ms) in [
            ("3599.5385706424713s", 3_599_539),
            ("0.0001s", 1),
            ("1.0001s", 1_001),
            ("1h0.30000000000000004m", 3_618_000),
            ("0.3333h", 1_199_880),
            ("0.1234567 h", 444_445),
            (&thirds, 334),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for text in ["1.s", ".5s", "1.2.3s", "1.5", "0.5 ", "1.00000000001M", "-1.00000000001s", "1.00000000001s1"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
