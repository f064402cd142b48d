//! When to warn that a certificate or a token expires.

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// The first warning comes this long before the end, or when a quarter is left of the time for which the credential was
/// valid when the process read it. The shorter time counts: many credentials live for a day. In the last hour there is
/// always a warning.
const FIRST_WARNING_MS: u64 = 7 * DAY_MS;

/// Decides when to warn of one credential: once a day, when an hour is left, and when it has expired.
#[derive(Debug, Default)]
pub struct ExpiryWarnings {
    expires_ms: u64,
    /// When the next warning is due.
    next_ms: Option<u64>,
}

impl ExpiryWarnings {
    /// The warnings for a credential that is valid from `since_ms`, or was first seen then.
    pub fn new(since_ms: u64, expires_ms: u64) -> Self {
        let notice = (expires_ms.saturating_sub(since_ms) / 4).clamp(HOUR_MS, FIRST_WARNING_MS);
        Self { expires_ms, next_ms: Some(expires_ms.saturating_sub(notice)) }
    }

    /// Whether a warning is due at `unix_ms`. The next one is due later.
    pub fn is_due(&mut self, expires_ms: u64, unix_ms: u64) -> bool {
        if self.expires_ms != expires_ms {
            *self = Self::new(unix_ms, expires_ms);
        }
        if self.next_ms.is_none_or(|next| unix_ms < next) {
            return false;
        }
        let last_hour = expires_ms.saturating_sub(HOUR_MS);
        let later = [unix_ms.saturating_add(DAY_MS), last_hour, expires_ms].into_iter().filter(|at| *at > unix_ms);
        self.next_ms = if unix_ms < expires_ms { later.min() } else { Some(unix_ms.saturating_add(DAY_MS)) };
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The times of all warnings, in hours before the end, for a credential that is read `read` hours before it.
    fn warnings(read: u64) -> Vec<i64> {
        let mut warnings = ExpiryWarnings::default();
        let end = 1_000_000 * HOUR_MS;
        let times = (end - read * HOUR_MS..=end + 30 * HOUR_MS).step_by(HOUR_MS as usize / 4);
        let due = times.filter(|now| warnings.is_due(end, *now));
        due.map(|now| (end as i64 - now as i64) / HOUR_MS as i64).collect()
    }

    #[test]
    fn warnings_come_daily_in_the_last_hour_and_at_the_end() {
        assert_eq!(warnings(24), [6, 1, 0, -24], "a token of a day");
        assert_eq!(warnings(90 * 24), [168, 144, 120, 96, 72, 48, 24, 1, 0, -24], "a certificate of a public CA");
        assert_eq!(warnings(0), [0, -24], "it has expired already");
    }

    /// Certificates of the operator live for a day, and are replaced after a third of it.
    #[test]
    fn credentials_that_are_replaced_in_time_cause_no_warning() {
        let mut warnings = ExpiryWarnings::default();
        for hour in 0..1_000 {
            let expires = (hour / 8 * 8 + 24) * HOUR_MS;
            assert!(!warnings.is_due(expires, hour * HOUR_MS), "after {hour} hours");
        }
    }
}
