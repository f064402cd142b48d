//! Durations in Go's syntax, such as `1m30s`, and the schema of a field that holds one.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;
use std::time;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

/// Characters of a duration's text.
const MAX_TEXT: usize = 24;
/// The part of Go's syntax that is accepted: no sign, and no unit below a millisecond.
const PATTERN: &str = "^([0-9]+([.][0-9]+)?(ms|s|m|h))+$";
/// The longest duration that can be parsed. The bounds of every field are far below it.
const MAX: time::Duration = time::Duration::from_secs(100 * 365 * 24 * 3600);
/// The leading bits of a result that survive the few roundings of a float.
const FLOAT_BITS: u32 = 51;

/// A day in the unit of [`within`].
pub(super) const DAY_MS: u64 = 24 * 3_600_000;

/// A duration, such as `1m30s`. Its text is rounded down to milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Duration(time::Duration);

/// The text is not a duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("must be a duration such as 500ms, 10s or 1m30s")]
pub struct DurationError;

impl Duration {
    /// A duration of `ms` milliseconds.
    #[must_use]
    pub const fn from_millis(ms: u64) -> Self {
        Self(time::Duration::from_millis(ms))
    }

    /// A duration of `s` seconds.
    #[must_use]
    pub const fn from_secs(s: u64) -> Self {
        Self(time::Duration::from_secs(s))
    }

    /// The duration in whole milliseconds, rounded down.
    #[must_use]
    pub fn as_millis(self) -> u64 {
        u64::try_from(self.0.as_millis()).unwrap_or(u64::MAX)
    }

    /// Converts to the standard library's type.
    #[must_use]
    pub const fn get(self) -> time::Duration {
        self.0
    }
}

impl FromStr for Duration {
    type Err = DurationError;
    fn from_str(s: &str) -> Result<Self, DurationError> {
        if !is_safe_to_parse(s) {
            return Err(DurationError);
        }
        let parsed: kube::core::Duration = s.parse().map_err(|_| DurationError)?;
        let nanos = time::Duration::from(parsed).as_nanos();
        // kube computes with floats, so weeks can come out as N.999999 ms instead of N+1. Adding the largest rounding
        // error, which is less than a microsecond for 70 years, keeps the division from losing that millisecond.
        let ms = (nanos + (nanos >> FLOAT_BITS)) / 1_000_000;
        let duration = Self::from_millis(u64::try_from(ms).map_err(|_| DurationError)?);
        if duration.0 <= MAX { Ok(duration) } else { Err(DurationError) }
    }
}

/// Whether the text has only the units of [`PATTERN`], and no sign or huge number, at which kube's parser panics.
fn is_safe_to_parse(text: &str) -> bool {
    let is_bounded = |number: &str| {
        number.starts_with(|c: char| c.is_ascii_digit())
            && number.ends_with(|c: char| c.is_ascii_digit())
            && number.parse::<f64>().is_ok_and(|number| number <= MAX.as_millis() as f64)
    };
    let mut numbers = text.split(['h', 'm', 's']).filter(|number| !number.is_empty());
    text.len() <= MAX_TEXT && text.ends_with(['h', 'm', 's']) && numbers.all(is_bounded)
}

impl fmt::Display for Duration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = self.as_millis();
        if ms == 0 {
            return f.write_str("0s");
        }
        for (unit, count) in
            [("h", ms / 3_600_000), ("m", ms / 60_000 % 60), ("s", ms / 1_000 % 60), ("ms", ms % 1_000)]
        {
            if count > 0 {
                write!(f, "{count}{unit}")?;
            }
        }
        Ok(())
    }
}

impl TryFrom<String> for Duration {
    type Error = DurationError;
    fn try_from(s: String) -> Result<Self, DurationError> {
        s.parse()
    }
}

impl From<Duration> for String {
    fn from(d: Duration) -> Self {
        d.to_string()
    }
}

impl JsonSchema for Duration {
    fn inline_schema() -> bool {
        true
    }
    fn schema_name() -> Cow<'static, str> {
        "Duration".into()
    }
    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "string", "maxLength": MAX_TEXT })
    }
}

/// The schema of a duration from `MIN` to `MAX` milliseconds.
pub(super) fn within<const MIN: u64, const MAX: u64>(generator: &mut SchemaGenerator) -> Schema {
    let mut schema = Duration::json_schema(generator);
    let low = Duration::from_millis(MIN);
    let high = Duration::from_millis(MAX);
    let examples = if MIN >= DAY_MS {
        "720h for 30 days"
    } else if MAX > DAY_MS {
        "90m or 168h"
    } else if MIN > 500 {
        "10s or 1m30s"
    } else {
        "500ms, 10s or 1m30s"
    };
    schema.insert(
        "x-kubernetes-validations".into(),
        serde_json::json!([{
            "rule": format!(
                "self.matches('{PATTERN}') && duration(self) >= duration('{low}') && duration(self) <= duration('{high}')"
            ),
            "message": format!("must be a duration from {low} to {high}, such as {examples}"),
        }]),
    );
    schema
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_and_printed() {
        for (text, ms, shown) in [
            ("0s", 0, "0s"),
            ("5s", 5_000, "5s"),
            ("500ms", 500, "500ms"),
            ("0.3s", 300, "300ms"),
            ("1.5m", 90_000, "1m30s"),
            ("1h1m1s1ms", 3_661_001, "1h1m1s1ms"),
            ("90s", 90_000, "1m30s"),
            ("2m", 120_000, "2m"),
            ("10s4m", 250_000, "4m10s"),
            ("30s1m", 90_000, "1m30s"),
            ("1s1s", 2_000, "2s"),
            ("1m1ms", 60_001, "1m1ms"),
            ("00000000000000000000007s", 7_000, "7s"),
            ("1.5ms", 1, "1ms"),
            ("0.5ms0.5ms", 1, "1ms"),
            ("0.9999999s", 999, "999ms"),
            ("1.001s", 1_001, "1s1ms"),
            ("0.3333h", 1_199_880, "19m59s880ms"),
            ("0.3333333333h", 1_199_999, "19m59s999ms"),
            ("0.3333h0.3333h", 2_399_760, "39m59s760ms"),
            ("1.000000000000000000001s", 1_000, "1s"),
            ("8759.3h", 31_533_480_000, "8759h18m"),
            ("31535999999ms", 31_535_999_999, "8759h59m59s999ms"),
            ("876000h", 3_153_600_000_000, "876000h"),
            ("3153600000000ms", 3_153_600_000_000, "876000h"),
        ] {
            let duration: Duration = text.parse().unwrap();
            assert_eq!((duration.as_millis(), duration.to_string().as_str()), (ms, shown), "{text}");
        }
    }

    #[test]
    fn other_forms_of_go_and_huge_numbers_are_refused() {
        let malformed = ["", "0", "5", "s", "5 s", "5S", "1d", "5.s", ".5s", "1..5s", "5s3", "5s0", "5hs", "1e3s"];
        let beyond_bounds = ["-5s", "+5s", "1s-1s", "5us", "5ns", "876000h1ms", "99999999999999999999h"];
        for bad in malformed.into_iter().chain(beyond_bounds) {
            assert_eq!(bad.parse::<Duration>(), Err(DurationError), "{bad}");
        }
    }

    #[test]
    fn no_millisecond_is_lost_to_floats() {
        for ms in (0..MAX.as_secs() * 1_000).step_by(314_159_263) {
            for text in [format!("{ms}ms"), format!("{}.{:03}s", ms / 1_000, ms % 1_000)] {
                assert_eq!(text.parse(), Ok(Duration::from_millis(ms)), "{text}");
            }
        }
    }
}
