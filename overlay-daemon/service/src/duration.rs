//! Durations as people write them in flags and queries.

use std::time::Duration;

const YEAR: Duration = Duration::from_secs(365 * 86_400);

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
    let parsed = humantime::parse_duration(text).ok().or_else(|| parse_with_any_fraction(text));
    // Whoever writes 10M probably means minutes, and would get months.
    parsed.filter(|it| *it <= 100 * YEAR && !text.contains('M')).ok_or(DurationError::Syntax)
}

/// Parses a duration whose last number has a fraction. humantime refuses one that it can't represent exactly, and a
/// computed number has many decimals.
fn parse_with_any_fraction(text: &str) -> Option<Duration> {
    let (before, after) = text.split_once('.')?;
    let (decimals, unit) = after.split_at(after.find(|c: char| !c.is_ascii_digit())?);
    if decimals.is_empty() || !unit.trim().chars().all(char::is_alphabetic) {
        return None;
    }
    let whole = humantime::parse_duration(&format!("{before}{unit}")).ok()?;
    let one = humantime::parse_duration(&format!("1{unit}")).ok()?;
    whole.checked_add(one.mul_f64(format!("0.{decimals}").parse().ok()?))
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
    fn every_unit_is_read_in_each_spelling_but_m_for_months() {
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
            ("month months", 2_630_016 * second),
            ("y yr yrs year years", 31_557_600 * second),
        ] {
            for unit in units.split(' ') {
                assert_eq!(parse_any(&format!("2{unit}")), Ok(2 * one), "{unit}");
                assert_eq!(parse_any(&format!(" 1 {unit} 1h ")), Ok(one + 3_600 * second), "{unit}");
            }
        }
        assert_eq!(parse_any("0"), Ok(Duration::ZERO));
        assert_eq!(parse_any("10M"), Err(DurationError::Syntax));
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
            ("0.1234567 d", 10_666_659),
            (&thirds, 334),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for text in ["1.s", ".5s", "1.2.3s", "1.5", "0.5 ", "1.00000000001M", "-1.00000000001s", "1.00000000001s1"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
