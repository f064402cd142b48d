//! Credentials: the certificate and token that this daemon presents, and the CAs and
//! token keys that it trusts.
//!
//! [`Keys`] loads a [`KeySet`] from the files that the configuration names, and replaces it as a whole
//! when they change. TLS sessions use the set's rustls configurations. A [`TokenVerifier`] follows the
//! current set. All cryptography is rustls's, jsonwebtoken's and aws-lc's.
//!
//! These are zeroed when they are freed: the content of every key file, the parsed private key, and the
//! token for peers. aws-lc cleanses the signing key that it holds. Copies of a token in a socket's
//! buffers are not zeroed.

mod files;
mod pem;
mod leaf;
mod validity;
mod key_exchange;
mod trust;
mod own_chain;
mod tls;
mod token;
mod verifier;
mod key_set;
mod client_keys;
mod peer_token;
mod keys;

#[cfg(test)]
mod tests;

pub use client_keys::{CertificateInUse, ClientKeyReader, ClientKeys};
pub use files::{KmsError, parse_token, read_problem, read_token};
pub use key_exchange::KeyExchangeGroup;
pub use key_set::KeySet;
pub use keys::{Keys, Reload};
pub use leaf::{IdentityError, Leaf};
pub use tls::{ALPN, QuicKeys};
pub use token::{MAX_TOKEN_KEYS, TokenKeys, verify_signature};
pub use validity::Validity;
pub use verifier::TokenVerifier;
