//! Metrics of the running configuration and keys.

use overlay_protocol::report::metric_names;
use prometheus::{Error, IntCounter, IntCounterVec, IntGauge, IntGaugeVec};

use super::registry::MetricsRegistry;

/// Metrics of configuration and keys.
pub struct ReloadMetrics {
    config: IntGaugeVec,
    config_reloads: Results,
    key_reloads: Results,
    certificate_expiry: IntGauge,
    token_expiry: IntGauge,
}

struct Results {
    ok: IntCounter,
    failed: IntCounter,
}

impl Results {
    fn new(counters: &IntCounterVec) -> Self {
        Self { ok: counters.with_label_values(&["ok"]), failed: counters.with_label_values(&["failed"]) }
    }

    fn count(&self, ok: bool) {
        if ok { self.ok.inc() } else { self.failed.inc() }
    }
}

impl ReloadMetrics {
    pub(super) fn new(registry: &MetricsRegistry, config_hash: &str) -> Result<Self, Error> {
        let config_reloads = registry.counters(
            "overlay_config_reloads_total",
            "Changed configurations, by result. failed: at least one setting was not applied.",
            "result",
        )?;
        let key_reloads = registry.counters(
            "overlay_key_reloads_total",
            "Changed keys, certificates and tokens, by result. failed: the old ones stay in use.",
            "result",
        )?;
        Ok(Self {
            config: registry.info(
                "overlay_config_info",
                "The hash of the running configuration, as in /readyz.",
                "hash",
                config_hash,
            )?,
            config_reloads: Results::new(&config_reloads),
            key_reloads: Results::new(&key_reloads),
            certificate_expiry: registry.gauge(
                metric_names::CERTIFICATE_EXPIRY_TIMESTAMP_SECONDS,
                "When this daemon's certificate expires, in seconds since 1970.",
            )?,
            token_expiry: registry.gauge(
                metric_names::TOKEN_EXPIRY_TIMESTAMP_SECONDS,
                "When this daemon's token for its peers expires, in seconds since 1970.",
            )?,
        })
    }

    /// Replaces the hash of the running configuration.
    pub fn set_config(&self, old_hash: &str, new_hash: &str) {
        if old_hash != new_hash {
            self.config.with_label_values(&[new_hash]).set(1);
            let _ = self.config.remove_label_values(&[old_hash]);
        }
    }

    /// Counts a changed configuration.
    pub fn count_config(&self, ok: bool) {
        self.config_reloads.count(ok);
    }

    /// Counts changed key files.
    pub fn count_keys(&self, ok: bool) {
        self.key_reloads.count(ok);
    }

    /// Sets when this daemon's certificate expires, in milliseconds since 1970.
    pub fn set_certificate_expiry(&self, not_after_ms: u64) {
        self.certificate_expiry.set(i64::try_from(not_after_ms / 1_000).unwrap_or(i64::MAX));
    }

    /// Sets when this daemon's token for its peers expires, in milliseconds since 1970.
    pub fn set_token_expiry(&self, expires_ms: u64) {
        self.token_expiry.set(i64::try_from(expires_ms / 1_000).unwrap_or(i64::MAX));
    }
}
