//! Warns before this daemon's certificate or its token for peers expires. Whoever issues them replaces the files in
//! time, so a warning means that this has stopped working.

use overlay_client::UnverifiedClaims;
use overlay_core::daemon::CredentialExpiry;
use overlay_formats::time::{duration, rfc3339};
use overlay_process::expiry::ExpiryWarnings;
use overlay_transport::credentials::KeySet;

use crate::metrics::ReloadMetrics;

/// Follows when the credentials in use expire.
#[derive(Debug, Default)]
pub(crate) struct ExpiryMonitor {
    /// The key set that [`Self::expiry`] is of.
    generation: Option<u64>,
    expiry: CredentialExpiry,
    certificate: ExpiryWarnings,
    token: ExpiryWarnings,
}

impl ExpiryMonitor {
    /// Logs the warnings that are due at `unix_ms`. Returns when the credentials expire.
    pub(crate) fn check(&mut self, keys: &KeySet, metrics: &ReloadMetrics, unix_ms: u64) -> CredentialExpiry {
        if self.generation != Some(keys.generation()) {
            self.generation = Some(keys.generation());
            let token = UnverifiedClaims::of(&keys.peer_token().0).exp.map(|seconds| seconds.saturating_mul(1_000));
            self.expiry = CredentialExpiry { certificate: keys.not_after_ms(), token };
            metrics.set_token_expiry(token.unwrap_or_default());
        }
        if self.certificate.is_due(self.expiry.certificate, unix_ms) {
            warn("certificate (tls.certificate)", self.expiry.certificate, unix_ms);
        }
        if let Some(token) = self.expiry.token.filter(|token| self.token.is_due(*token, unix_ms)) {
            warn("token for peers (token.file)", token, unix_ms);
        }
        self.expiry
    }
}

fn warn(credential: &str, expires_ms: u64, unix_ms: u64) {
    let expires = rfc3339(expires_ms);
    match expires_ms.checked_sub(unix_ms) {
        Some(left @ 1..) => {
            let left = duration(left / 1_000);
            tracing::warn!(credential, expires, left, "a credential expires soon: replace its file");
        }
        _ => tracing::warn!(credential, expires, "a credential has expired: replace its file"),
    }
}
