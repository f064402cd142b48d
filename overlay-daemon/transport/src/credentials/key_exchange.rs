//! The key exchange of a TLS handshake: what a policy allows, and what a handshake agreed on.

use overlay_protocol::config::KeyExchange;
use rustls::crypto::aws_lc_rs::{self, kx_group};
use rustls::crypto::{CryptoProvider, SupportedKxGroup};
use rustls::{CommonState, NamedGroup};

/// The key exchange group of a handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum KeyExchangeGroup {
    /// X25519MLKEM768 (I-11).
    Hybrid,
    /// X25519.
    Classical,
}

impl KeyExchangeGroup {
    /// All groups, in the order of declaration.
    pub const ALL: [Self; 2] = [Self::Hybrid, Self::Classical];

    /// The value of the metric label `group`.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Hybrid => "hybrid",
            Self::Classical => "classical",
        }
    }

    /// The group of `connection`, or `None` before its handshake is complete.
    #[must_use]
    pub fn of(connection: &CommonState) -> Option<Self> {
        let hybrid = connection.negotiated_key_exchange_group()?.name() == NamedGroup::X25519MLKEM768;
        Some(if hybrid { Self::Hybrid } else { Self::Classical })
    }
}

/// The cryptography of aws-lc, restricted to TLS 1.3 and the key exchanges that `policy` allows.
pub(super) fn provider(policy: KeyExchange) -> CryptoProvider {
    let kx_groups: Vec<&'static dyn SupportedKxGroup> = match policy {
        KeyExchange::RequireHybrid => vec![kx_group::X25519MLKEM768],
        KeyExchange::PreferHybrid => vec![kx_group::X25519MLKEM768, kx_group::X25519],
        KeyExchange::Classical => vec![kx_group::X25519],
    };
    let mut provider = aws_lc_rs::default_provider();
    provider.cipher_suites.retain(|suite| suite.tls13().is_some());
    CryptoProvider { kx_groups, ..provider }
}
