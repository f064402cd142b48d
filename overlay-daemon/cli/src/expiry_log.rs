//! Warns before the credentials of a sidecar, a follower or a source expire, and when their renewal is left half done.
//! Outside the cluster, nothing renews them by itself.

use std::convert::Infallible;
use std::time::Duration;

use overlay_client::Tls;
use overlay_formats::time::{duration, rfc3339};
use overlay_process::expiry::ExpiryWarnings;
use overlay_process::stderr;
use overlay_sidecar::CredentialFiles;
use overlay_transport::credentials::{CertificateInUse, Validity};
use overlay_transport::system::clock::Clock;
use tokio::time::sleep;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Logs each warning when it is due. Unreadable files are left to whatever needs them to connect.
pub(super) async fn run(files: Option<CredentialFiles>) -> Infallible {
    let Some(files) = files else { std::future::pending::<!>().await };
    let clock = Clock::start();
    let mut log = Log::default();
    let mut pair = PairState::Matching;
    loop {
        if let Some(certificate) = files.certificate()
            && let Some(line) = pair.handle_certificate(certificate, &files.tls)
        {
            stderr::print_line(line);
        }
        if let Some(validity) = files.validity()
            && let Some(line) = log.handle_validity(validity, clock.unix_ms())
        {
            stderr::print_line(line);
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Whether the certificate and the key in the files belong together.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PairState {
    Matching,
    /// One check has seen a mismatch. That is normal while a tool replaces one file after the other.
    MismatchSeen,
    MismatchReported,
}

impl PairState {
    /// The line that is due, if any.
    fn handle_certificate(&mut self, in_use: CertificateInUse, tls: &Tls) -> Option<String> {
        let before = *self;
        *self = match before {
            _ if !in_use.is_fallback => Self::Matching,
            Self::Matching => Self::MismatchSeen,
            Self::MismatchSeen | Self::MismatchReported => Self::MismatchReported,
        };
        match (before, *self) {
            (Self::MismatchSeen, Self::MismatchReported) => Some(format!(
                "warning: {} is not the private key of {}: replace both. The previous pair stays in use, and is valid until {}",
                tls.key.display(),
                tls.certificate.display(),
                rfc3339(in_use.validity.not_after_ms)?
            )),
            (Self::MismatchReported, Self::Matching) => Some("the certificate and its key match again".to_owned()),
            _ => None,
        }
    }
}

#[derive(Default)]
struct Log {
    validity: Option<Validity>,
    warnings: ExpiryWarnings,
    has_warned: bool,
}

impl Log {
    /// The line that is due, if any.
    fn handle_validity(&mut self, validity: Validity, unix_ms: u64) -> Option<String> {
        let Validity { not_before_ms, not_after_ms } = validity;
        let expiry = rfc3339(not_after_ms)?;
        let mut ends_warning = false;
        if self.validity != Some(validity) {
            ends_warning = self.has_warned;
            // Counted from the start of the validity, so that a restart doesn't postpone the first warning.
            let warnings = ExpiryWarnings::new(not_before_ms, not_after_ms);
            *self = Self { validity: Some(validity), warnings, has_warned: false };
        }
        if !self.warnings.is_due(not_after_ms, unix_ms) {
            return ends_warning.then(|| format!("the new credentials are valid until {expiry}"));
        }
        self.has_warned = true;
        let state = match not_after_ms.saturating_sub(unix_ms) {
            0 => "have expired".to_owned(),
            left_ms => format!("expire in {}", duration(left_ms / 1_000)),
        };
        Some(format!(
            "warning: the credentials {state} ({expiry}): replace their files. If those are a copy of a Secret, copy it again"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    #[test]
    fn warnings_begin_a_week_ahead_and_end_with_a_new_copy() {
        let mut log = Log::default();
        for (day, issued, expected) in [
            (82, 0, None),
            (83, 0, Some("expire in 7d0h")),
            (83, 0, None),
            (84, 0, Some("expire in 6d0h")),
            (90, 0, Some("have expired")),
            (91, 90, Some("are valid until 1970-06-30")),
            (92, 90, None),
            (120, 120, None),
        ] {
            let validity = Validity { not_before_ms: issued * DAY_MS, not_after_ms: (issued + 90) * DAY_MS };
            match (log.handle_validity(validity, day * DAY_MS), expected) {
                (Some(line), Some(part)) => assert!(line.contains(part), "day {day}: {line}"),
                (line, _) => assert_eq!(line.as_deref(), expected, "day {day}"),
            }
        }
    }
}
