//! Which settings a running daemon applies, and which need a restart. Every field is named here, so that a new one
//! does not compile until this is decided.

use super::{DaemonConfig, KeyExchange, Observability, Overlay, Profile, Tls, Tor};

impl DaemonConfig {
    /// Returns this configuration with the settings of `new` that don't need a restart: limits, timeouts, the Tor
    /// proxy, gossip, readiness, cache, values, applications, key exchange and log level.
    #[must_use]
    pub fn with_live_settings(&self, new: &Self) -> Self {
        let Self {
            format: _,
            overlay,
            tor,
            observability,
            tls,
            token: _,
            unix: _,
            gossip,
            readiness,
            drain: _,
            cache,
            storage: _,
            values,
            applications,
        } = new;
        let Observability { metrics: _, log_level, log_format: _ } = observability;
        let Tls { certificate: _, key: _, ca: _, key_exchange } = tls;
        Self {
            overlay: self.overlay.with_live_settings(overlay),
            tor: Tor { listen: self.tor.listen, ..tor.clone() },
            observability: Observability { log_level: *log_level, ..self.observability },
            tls: Tls { key_exchange: *key_exchange, ..self.tls.clone() },
            gossip: gossip.clone(),
            readiness: readiness.clone(),
            cache: *cache,
            values: values.clone(),
            applications: applications.clone(),
            ..self.clone()
        }
    }

    /// Lists the settings that differ in `other`, as `section.key = value`.
    #[must_use]
    pub fn differences(&self, other: &Self) -> Vec<String> {
        let applications = (self.applications != other.applications)
            .then(|| format!("application ({} entries)", other.applications.len()));
        let (Ok(mut own), Ok(mut other)) = (toml::Table::try_from(self), toml::Table::try_from(other)) else {
            return Vec::new();
        };
        for table in [&mut own, &mut other] {
            for optional in ["cache", "storage", "values"] {
                table.entry(optional).or_insert(toml::Table::new().into());
            }
        }
        let mut found = Vec::from_iter(applications);
        for (section, value) in &other {
            let sections = (value.as_table(), own.get(section).and_then(toml::Value::as_table));
            let (Some(keys), Some(own)) = sections else { continue };
            let differ = keys.iter().filter(|(key, value)| own.get(*key) != Some(*value));
            found.extend(differ.map(|(key, value)| format!("{section}.{key} = {value}")));
            let gone = own.keys().filter(|key| !keys.contains_key(*key));
            found.extend(gone.map(|key| format!("{section}.{key} (removed)")));
        }
        found
    }

    /// Identifies the settings that need a restart: the [`Self::hash`] of this configuration with all others at
    /// their defaults.
    ///
    /// # Errors
    /// As [`Self::to_toml`].
    pub fn restart_hash(&self) -> Result<String, toml::ser::Error> {
        let defaults = Self::with_defaults(
            Profile::Micronode,
            self.overlay.listen,
            self.observability.metrics,
            self.tls.clone(),
            self.token.clone(),
            self.unix.socket.clone(),
        );
        let defaults = Self { tls: Tls { key_exchange: KeyExchange::RequireHybrid, ..defaults.tls }, ..defaults };
        self.with_live_settings(&defaults).hash()
    }
}

impl Overlay {
    fn with_live_settings(&self, new: &Self) -> Self {
        let Self {
            profile: _,
            amnesia: _,
            listen: _,
            listen_quic: _,
            tenants: _,
            clients,
            max_sessions,
            max_handshakes_in_flight,
            max_pending,
            memory_bytes,
            inflight,
            rps,
            per_peer_inflight,
            per_peer_rps,
            decompression_ratio,
            handshake_timeout_ms,
            read_timeout_ms,
            write_timeout_ms,
            idle_timeout_ms,
        } = new;
        Self {
            clients: clients.clone(),
            max_sessions: *max_sessions,
            max_handshakes_in_flight: *max_handshakes_in_flight,
            max_pending: *max_pending,
            memory_bytes: *memory_bytes,
            inflight: *inflight,
            rps: *rps,
            per_peer_inflight: *per_peer_inflight,
            per_peer_rps: *per_peer_rps,
            decompression_ratio: *decompression_ratio,
            handshake_timeout_ms: *handshake_timeout_ms,
            read_timeout_ms: *read_timeout_ms,
            write_timeout_ms: *write_timeout_ms,
            idle_timeout_ms: *idle_timeout_ms,
            ..self.clone()
        }
    }
}
