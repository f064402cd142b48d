//! Metrics by application. The configuration names them, so no client can add a series.

use overlay_core::daemon::ApplicationStats;
use overlay_protocol::status::Reason;
use prometheus::{Error, IntCounter, IntCounterVec};

use super::registry::MetricsRegistry;

/// The label of all clients without a name. No application can have it.
const UNNAMED: &str = "(unnamed)";

/// Metrics by application.
pub struct ApplicationMetrics {
    requests: IntCounterVec,
    published_bytes: IntCounterVec,
    published_messages: IntCounterVec,
    rejected: IntCounterVec,
}

impl ApplicationMetrics {
    pub(super) fn new(registry: &MetricsRegistry) -> Result<Self, Error> {
        let metrics = Self {
            requests: registry.counters(
                "overlay_application_requests_total",
                "Requests of clients that the quotas admitted, by application.",
                "application",
            )?,
            published_bytes: registry.counters(
                "overlay_application_published_bytes_total",
                "Payload of the messages that clients have published at this daemon, by application.",
                "application",
            )?,
            published_messages: registry.counters(
                "overlay_application_published_messages_total",
                "Messages that clients have published at this daemon, by application.",
                "application",
            )?,
            rejected: registry.counters_by(
                "overlay_application_rejected_total",
                "Rejected sessions, streams and messages of clients, by application and reason.",
                &["application", "reason"],
            )?,
        };
        metrics.update(&[], &[ApplicationStats::default()]);
        Ok(metrics)
    }

    /// Raises the counters from `old` to `new`, and removes the series of applications that are gone.
    pub fn update(&self, old: &[ApplicationStats], new: &[ApplicationStats]) {
        let raise = |counter: IntCounter, to: u64| counter.inc_by(to.saturating_sub(counter.get()));
        for gone in old.iter().filter(|old| new.iter().all(|new| new.name != old.name)) {
            for counters in [&self.requests, &self.published_bytes, &self.published_messages] {
                let _exists = counters.remove_label_values(&[label(gone)]);
            }
            for reason in Reason::ALL {
                let _may_not_exist = self.rejected.remove_label_values(&[label(gone), reason.label()]);
            }
        }
        for stats in new.iter().filter(|stats| !old.contains(stats)) {
            raise(self.requests.with_label_values(&[label(stats)]), stats.requests);
            raise(self.published_bytes.with_label_values(&[label(stats)]), stats.published.bytes);
            raise(self.published_messages.with_label_values(&[label(stats)]), stats.published.messages);
            for (reason, count) in Reason::ALL.into_iter().zip(stats.rejected) {
                raise(self.rejected.with_label_values(&[label(stats), reason.label()]), count);
            }
        }
    }
}

fn label(stats: &ApplicationStats) -> &str {
    stats.name.as_ref().map_or(UNNAMED, |name| name.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_series_of_an_application_come_and_go_with_it() {
        let registry = MetricsRegistry::new(true).unwrap();
        let metrics = ApplicationMetrics::new(&registry).unwrap();
        let text = || String::from_utf8(registry.render().unwrap()).unwrap();
        let cart = |count| [ApplicationStats { name: "cart".parse().ok(), rejected: [count; _], ..Default::default() }];
        metrics.update(&[], &cart(0));
        assert_eq!(text().matches("cart").count(), 3 + Reason::ALL.len());
        metrics.update(&cart(0), &cart(2));
        metrics.update(&cart(2), &cart(5));
        assert!(text().contains(r#"rejected_total{application="cart",reason="size",amnesia="on"} 5"#), "{}", text());
        metrics.update(&cart(5), &[]);
        assert!(!text().contains("cart"));
    }
}
