//! Logs to standard error, as JSON or text, with a rate limit per log statement: a client that can
//! make the daemon log must not be able to keep it busy with that.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Mutex, PoisonError};

use overlay_process::stderr;
use overlay_protocol::config::{LogFormat, LogLevel, Observability};
use overlay_transport::system::clock::Clock;
use prometheus::IntCounter;
use tracing::callsite::Identifier;
use tracing::{Event, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Filter, SubscriberExt};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::{SubscriberInitExt, TryInitError};
use tracing_subscriber::{EnvFilter, Layer, fmt, registry, reload};

/// Lines per second that one log statement may write. Few statements can be triggered by a peer or
/// client, and what an administrator needs to see is logged once.
const LINES_PER_SECOND: u32 = 10;

/// Changes the log level while the daemon runs.
pub struct LevelHandle(Box<dyn Fn(EnvFilter) + Send + Sync>);

impl LevelHandle {
    /// Sets the level for all events from now on.
    pub fn set(&self, level: LogLevel) {
        (self.0)(EnvFilter::new(filter(level)));
    }
}

/// Starts logging. `suppressed` counts the lines over the rate limit.
///
/// Libraries log from level `warn` on only: what they log below that could quote a payload.
///
/// # Errors
/// Logging was started before.
pub fn start(config: &Observability, clock: Clock, suppressed: IntCounter) -> Result<LevelHandle, TryInitError> {
    let (level, handle) = reload::Layer::new(EnvFilter::new(filter(config.log_level)));
    let limit = RateLimit { clock, rates: Mutex::default(), suppressed };
    let lines = fmt::layer().with_writer(|| stderr::Escaped);
    let lines = match config.log_format {
        LogFormat::Json => {
            lines.json().flatten_event(true).with_current_span(true).with_span_list(false).with_filter(limit).boxed()
        }
        LogFormat::Text => lines.with_ansi(false).with_filter(limit).boxed(),
    };
    registry().with(level).with(lines).try_init()?;
    stderr::start_queue(|lines| tracing::warn!(lines, "{}", stderr::DROPPED_NOTICE));
    // Reloading fails only when the subscriber is gone.
    Ok(LevelHandle(Box::new(move |filter| drop(handle.reload(filter)))))
}

/// Drops the lines of a log statement beyond [`LINES_PER_SECOND`], and counts them.
struct RateLimit {
    clock: Clock,
    rates: Mutex<Rates<Identifier>>,
    suppressed: IntCounter,
}

/// The lines of each log statement in the current second. Bounded by the number of log statements in
/// the program.
struct Rates<K>(HashMap<K, Rate>);

#[derive(Default)]
struct Rate {
    second: u64,
    lines: u32,
}

impl<K> Default for Rates<K> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<K: Eq + Hash> Rates<K> {
    /// Counts a line of `statement`, and returns whether it is within the limit.
    fn admit(&mut self, statement: K, second: u64) -> bool {
        let rate = self.0.entry(statement).or_default();
        if rate.second != second {
            *rate = Rate { second, lines: 0 };
        }
        rate.lines = rate.lines.saturating_add(1);
        rate.lines <= LINES_PER_SECOND
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Filter<S> for RateLimit {
    fn enabled(&self, _: &Metadata<'_>, _: &Context<'_, S>) -> bool {
        true
    }

    fn event_enabled(&self, event: &Event<'_>, _: &Context<'_, S>) -> bool {
        let second = self.clock.now().0 / 1_000;
        let mut rates = self.rates.lock().unwrap_or_else(PoisonError::into_inner);
        let admitted = rates.admit(event.metadata().callsite(), second);
        if !admitted {
            self.suppressed.inc();
        }
        admitted
    }
}

/// The directives of a level: `level` for this program, at most `warn` for libraries.
fn filter(level: LogLevel) -> String {
    let (own, libraries) = match level {
        LogLevel::Error => ("error", "error"),
        LogLevel::Warn => ("warn", "warn"),
        LogLevel::Info => ("info", "warn"),
        LogLevel::Debug => ("debug", "warn"),
        LogLevel::Trace => ("trace", "warn"),
    };
    format!("{libraries},overlay_daemon={own},overlay_core={own}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// M1: the limit is per log statement and per second.
    #[test]
    fn m1_one_log_statement_cannot_flood_the_log() {
        let mut rates = Rates::default();
        let mut admitted = |statement, second| {
            let mut count = 0;
            for _ in 0..100 {
                if rates.admit(statement, second) {
                    count += 1;
                }
            }
            count
        };
        assert_eq!([admitted('a', 5), admitted('b', 5), admitted('a', 5), admitted('a', 6)], [10, 10, 0, 10]);
    }
}
