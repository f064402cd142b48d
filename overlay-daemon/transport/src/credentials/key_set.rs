//! One consistent set of keys, built from the content of all key files.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use overlay_protocol::grant::{PeerToken, TokenKey};
use overlay_protocol::identity::SpiffeId;
use overlay_protocol::rejection::Rejection;
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, ServerConfig, Side};

use super::files::{Contents, KeyFiles, KmsError, parse_token};
use super::leaf::Leaf;
use super::tls::{KeyGuard, QuicKeys, TlsMaterial};
use super::token::{SignedClaims, TokenKeys};
use super::trust::TrustBundle;

/// Certificate, private key, CAs, token keys and the token for peers. They are checked against each
/// other, and the TLS configurations are ready to use.
pub struct KeySet {
    generation: u64,
    leaf: Leaf,
    dial_problem: Option<String>,
    audience: SpiffeId,
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    quic: Option<QuicKeys>,
    _key_guard: KeyGuard,
    trust: TrustBundle,
    trust_digest: blake3::Hash,
    token_keys: TokenKeys,
    peer_token: PeerToken,
}

impl fmt::Debug for KeySet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { leaf, generation, .. } = self;
        f.debug_struct("KeySet").field("leaf", leaf).field("generation", generation).finish_non_exhaustive()
    }
}

impl KeySet {
    /// Builds a set, and reports every file that is wrong.
    pub(super) fn build(
        files: &KeyFiles<'_>,
        contents: &Contents,
        generation: u64,
        unix_ms: u64,
    ) -> Result<Self, Vec<KmsError>> {
        let tls = TlsMaterial::parse(files, contents, Side::Server, unix_ms).map_err(Vec::from);
        let keys = TokenKeys::parse(&contents.token_keys).map_err(|message| vec![files.token_keys.invalid(message)]);
        let token = parse_token(&contents.peer_token).map_err(|message| vec![files.peer_token.invalid(message)]);
        let (tls, token_keys, peer_token) = match (tls, keys, token) {
            (Ok(tls), Ok(keys), Ok(token)) => (tls, keys, PeerToken(token)),
            (tls, keys, token) => {
                return Err([tls.err(), keys.err(), token.err()].into_iter().flatten().flatten().collect());
            }
        };
        let (server, client, key_guard) = tls.configs().map_err(|e| vec![files.certificate.invalid(e)])?;
        let quic =
            QuicKeys::new(files.key_exchange, &server, &client).map_err(|e| vec![files.certificate.invalid(e)])?;
        Ok(Self {
            generation,
            audience: tls.leaf.identity.without_pod(),
            leaf: tls.leaf,
            dial_problem: tls.dial_problem,
            server,
            client,
            quic,
            _key_guard: key_guard,
            trust: tls.trust,
            trust_digest: blake3::hash(&contents.ca),
            token_keys,
            peer_token,
        })
    }

    /// The number of this set. Each new set has a higher one.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// This daemon's identity.
    #[must_use]
    pub fn identity(&self) -> &SpiffeId {
        &self.leaf.identity
    }

    /// The audience of tokens for this daemon: its identity without the pod.
    #[must_use]
    pub fn audience(&self) -> &SpiffeId {
        &self.audience
    }

    /// When this daemon's certificate expires, in milliseconds since 1970.
    #[must_use]
    pub fn not_after_ms(&self) -> u64 {
        self.leaf.not_after_ms
    }

    /// Why peers reject this daemon's certificate when it dials them, if they do. A certificate may be for
    /// servers only.
    #[must_use]
    pub fn dial_problem(&self) -> Option<&str> {
        self.dial_problem.as_deref()
    }

    /// The TLS configuration for accepting.
    #[must_use]
    pub fn server(&self) -> &Arc<ServerConfig> {
        &self.server
    }

    /// The TLS configuration for dialing.
    #[must_use]
    pub fn client(&self) -> &Arc<ClientConfig> {
        &self.client
    }

    /// The TLS configurations for QUIC, or `None` unless the policy requires the hybrid key exchange.
    #[must_use]
    pub fn quic(&self) -> Option<&QuicKeys> {
        self.quic.as_ref()
    }

    /// Whether the trust bundle verifies a chain at `unix_ms`. `side` is the side of the handshake that
    /// presented it.
    #[must_use]
    pub fn trusts(&self, chain: &[CertificateDer<'_>], side: Side, unix_ms: u64) -> bool {
        self.trust.verify(chain, side, unix_ms).is_ok()
    }

    /// The digest of the trust bundle. Sets with the same digest trust the same CAs.
    #[must_use]
    pub fn trust_digest(&self) -> blake3::Hash {
        self.trust_digest
    }

    /// The token that this daemon presents to peers.
    #[must_use]
    pub fn peer_token(&self) -> PeerToken {
        self.peer_token.clone()
    }

    /// The keys whose tokens are trusted.
    #[must_use]
    pub fn token_keys(&self) -> BTreeSet<TokenKey> {
        self.token_keys.all()
    }

    pub(super) fn verify_token(&self, token: &[u8]) -> Result<SignedClaims, Rejection> {
        self.token_keys.verify(token)
    }
}
