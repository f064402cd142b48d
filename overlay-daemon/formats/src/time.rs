//! Times and durations as people write them.

use std::time::Duration;

use overlay_process::duration::DurationError;
pub use overlay_process::duration::parse as parse_duration;
use overlay_protocol::object::TTL_MS;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Formats milliseconds since 1970 as RFC 3339, in UTC. None after the year 9999.
pub fn rfc3339(unix_ms: u64) -> Option<String> {
    let time = OffsetDateTime::from_unix_timestamp_nanos(i128::from(unix_ms) * 1_000_000).ok()?;
    time.format(&Rfc3339).ok()
}

/// Parses RFC 3339 into milliseconds since 1970. An earlier time gives 0.
pub fn parse_rfc3339(text: &str) -> Option<u64> {
    let time = OffsetDateTime::parse(text, &Rfc3339).ok()?;
    Some(u64::try_from(time.unix_timestamp_nanos() / 1_000_000).unwrap_or(0))
}

/// Formats a duration in its two largest units, such as `2h1m`.
pub fn duration(seconds: u64) -> String {
    match seconds {
        0..=59 => format!("{seconds}s"),
        60..=3_599 => format!("{}m{}s", seconds / 60, seconds % 60),
        3_600..=86_399 => format!("{}h{}m", seconds / 3_600, seconds / 60 % 60),
        _ => format!("{}d{}h", seconds / 86_400, seconds / 3_600 % 24),
    }
}

/// Parses the lifetime of a value. Only the daemons know the mesh's limit.
pub fn parse_value_ttl(text: &str) -> Result<Duration, &'static str> {
    parse_duration(text).map_err(|error| match error {
        DurationError::Syntax => "must be a number with a unit, such as 60s or 7d",
        DurationError::Bounds => "must be at least 1ms, and exceed neither the mesh's values.maxLifetime nor 365d",
    })
}

/// Parses the lifetime of an object.
pub fn parse_ttl(text: &str) -> Result<Duration, &'static str> {
    let is_allowed = |ttl: &Duration| u64::try_from(ttl.as_millis()).is_ok_and(|ms| TTL_MS.contains(&ms));
    parse_duration(text).ok().filter(is_allowed).ok_or("must be 1s to 30d, such as 90m, 1h30m or 7d")
}
