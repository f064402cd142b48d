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
    #[error("must be at least 1ms, and at most a year")]
    Bounds,
}

/// Parses a duration from 0 to a century. Adding a much longer one to an `Instant` would panic.
///
/// # Errors
/// It is malformed.
pub fn parse_any(text: &str) -> Result<Duration, DurationError> {
    // Whoever writes 10M probably means minutes, and would get months.
    let parsed = humantime::parse_duration(text).ok().filter(|it| *it <= 100 * YEAR && !text.contains('M'));
    parsed.ok_or(DurationError::Syntax)
}

/// Parses a duration from a millisecond to a year.
///
/// # Errors
/// It is malformed, or out of these bounds.
pub fn parse(text: &str) -> Result<Duration, DurationError> {
    Some(parse_any(text)?).filter(|it| (Duration::from_millis(1)..=YEAR).contains(it)).ok_or(DurationError::Bounds)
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
}
