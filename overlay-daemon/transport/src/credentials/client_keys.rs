//! The keys of a client, which it reads for each connection.

use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use overlay_protocol::config;
use overlay_protocol::identity::SpiffeId;
use quinn::crypto::rustls::QuicClientConfig;
use rustls::{ClientConfig, Side};

use super::files::{Contents, KeyFiles, KmsError};
use super::tls::{KEY_MISMATCH, QuicKeys, TlsMaterial};

/// What a client needs to dial a daemon.
#[derive(Clone)]
pub struct ClientKeys {
    /// The client's own identity.
    pub identity: SpiffeId,
    /// The TLS configuration for TCP.
    pub tls: Arc<ClientConfig>,
    /// The TLS configuration for QUIC. None unless the policy requires the hybrid key exchange.
    pub quic: Option<Arc<QuicClientConfig>>,
}

impl ClientKeys {
    /// Reads the files that `tls` names.
    ///
    /// # Errors
    /// Every file that cannot be read or used.
    pub fn read(tls: &config::Tls, unix_ms: u64) -> Result<Self, Vec<KmsError>> {
        ClientKeyReader::default().read(tls, unix_ms)
    }

    fn parse(files: &KeyFiles<'_>, contents: &Contents, unix_ms: u64) -> Result<Self, Vec<KmsError>> {
        let material = TlsMaterial::parse(files, contents, Side::Client, unix_ms)?;
        let tls = material.command_config().map_err(|e| vec![files.certificate.invalid(e)])?;
        let quic = QuicKeys::client_config(files.key_exchange, &tls).map_err(|e| vec![files.certificate.invalid(e)])?;
        Ok(Self { identity: material.leaf.identity, tls, quic })
    }
}

/// Reads [`ClientKeys`] again and again. Many tools replace a certificate and its key one after the other, so while these
/// don't match, it uses the last pair that did.
#[derive(Default)]
pub struct ClientKeyReader {
    last_good: Mutex<Option<Contents>>,
}

impl ClientKeyReader {
    /// Reads the files that `tls` names. The CA bundle is always the present one.
    ///
    /// # Errors
    /// Every file that cannot be read or used.
    pub fn read(&self, tls: &config::Tls, unix_ms: u64) -> Result<ClientKeys, Vec<KmsError>> {
        let no_token = config::Token { keys: PathBuf::new(), file: PathBuf::new() };
        let files = KeyFiles::new(tls, &no_token);
        let contents = Contents::read_tls(&files)?;
        let parsed = ClientKeys::parse(&files, &contents, unix_ms);
        let mut last_good = self.last_good.lock().unwrap_or_else(PoisonError::into_inner);
        match (parsed, last_good.as_mut()) {
            (Ok(keys), _) => {
                *last_good = Some(contents);
                Ok(keys)
            }
            (Err(errors), Some(last_good)) if is_mismatch(&errors) => {
                last_good.ca = contents.ca;
                ClientKeys::parse(&files, last_good, unix_ms).or(Err(errors))
            }
            (Err(errors), _) => Err(errors),
        }
    }
}

impl fmt::Debug for ClientKeyReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientKeyReader").finish_non_exhaustive()
    }
}

fn is_mismatch(errors: &[KmsError]) -> bool {
    matches!(errors, [KmsError::Invalid { message, .. }] if message == KEY_MISMATCH)
}
