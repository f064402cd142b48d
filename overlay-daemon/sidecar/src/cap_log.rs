//! Logs that a cap holds requests back. They are repeated, so the application at first only finds them slow.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use overlay_client::{Client, ReachedCap};
use overlay_process::stderr;
use tokio::time::Instant;

/// How long one cap holds requests back in all before that is logged. A cap is meant to smooth a short burst.
const WARN_AFTER: Duration = Duration::from_secs(1);
/// Waits that are further apart belong to different bursts.
const MAX_GAP: Duration = Duration::from_secs(5);
/// A cap is logged again only if it has held nothing back for this long.
const FORGET_AFTER: Duration = Duration::from_secs(600);
/// A daemon has fewer caps. Any further ones are not logged.
const MAX_CAPS: usize = 16;

/// Logs each cap once, with the daemon's words, which name the setting.
pub(super) async fn run(client: &Client) -> Infallible {
    let mut caps = client.reached_caps();
    let mut log = Log::default();
    while caps.changed().await.is_ok() {
        let cap = caps.borrow_and_update().clone();
        if let Some(ReachedCap { setting, message, wait }) = cap
            && log.handle_wait(&setting, wait, Instant::now()) == Verdict::Warn
        {
            stderr::print_line(format_args!("warning: a cap of the mesh holds requests back: {message}"));
        }
    }
    std::future::pending().await
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Warn,
    Quiet,
}

/// The waits for one cap.
#[derive(Clone, Copy, Debug)]
struct Waits {
    /// When the last one ends.
    until: Instant,
    /// For how long any request has waited in this burst.
    total: Duration,
    is_logged: bool,
}

#[derive(Debug, Default)]
struct Log {
    by_setting: BTreeMap<String, Waits>,
}

impl Log {
    fn handle_wait(&mut self, setting: &str, wait: Duration, now: Instant) -> Verdict {
        self.by_setting.retain(|_, waits| now < waits.until + FORGET_AFTER);
        let has_room = self.by_setting.len() < MAX_CAPS || self.by_setting.contains_key(setting);
        if !has_room {
            return Verdict::Quiet;
        }
        let first = Waits { until: now, total: Duration::ZERO, is_logged: false };
        let waits = self.by_setting.entry(setting.to_owned()).or_insert(first);
        if now > waits.until + MAX_GAP {
            waits.total = Duration::ZERO;
        }
        // After a single rejection, the client may just have gone to another daemon.
        let is_first_of_burst = waits.total.is_zero();
        // Waits that overlap count once.
        let counted_until = waits.until.max(now);
        waits.until = counted_until.max(now + wait);
        waits.total += waits.until - counted_until;

        if is_first_of_burst || waits.total < WARN_AFTER || waits.is_logged {
            return Verdict::Quiet;
        }
        waits.is_logged = true;
        Verdict::Warn
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_single_rejection_is_not_logged_however_long_its_wait() {
        let mut log = Log::default();
        let verdicts = [(); 2].map(|()| log.handle_wait("overlay.max_sessions", WARN_AFTER, Instant::now()));
        assert_eq!(verdicts, [Verdict::Quiet, Verdict::Warn]);
    }

    #[test]
    fn each_cap_that_lasts_is_logged_once_until_it_has_long_been_quiet() {
        const SESSION: &str = "overlay.per_peer_rps";
        const DAEMON: &str = "overlay.rps";
        let began = Instant::now();
        let mut log = Log::default();
        let mut warnings = |setting, ms: std::ops::Range<u64>, step| {
            let mut warned_at = Vec::new();
            for at in ms.step_by(step) {
                let now = began + Duration::from_millis(at);
                if log.handle_wait(setting, Duration::from_millis(5), now) == Verdict::Warn {
                    warned_at.push(at);
                }
            }
            warned_at
        };
        assert_eq!(warnings(SESSION, 0..900, 1), [0; 0], "a short burst of waits that overlap");
        assert_eq!(warnings(DAEMON, 900..1_800, 5), [0; 0], "a short burst at another cap");
        assert_eq!(warnings(SESSION, 10_000..50_000, 2_000), [0; 0], "rare and short waits");
        assert_eq!(warnings(SESSION, 60_000..900_000, 5), [60_995]);
        assert_eq!(warnings(DAEMON, 900_000..910_000, 5), [900_995], "another cap");
        assert_eq!(warnings(SESSION, 1_000_000..1_010_000, 5), [0; 0]);
        assert_eq!(warnings(SESSION, 2_000_000..2_010_000, 5), [2_000_995]);
    }
}
