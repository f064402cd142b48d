//! Issues certificates and signs capability tokens.
//!
//! A [`Ca`] issues certificates, and a [`TokenRoot`] signs tokens. Callers store them. Types with a private
//! key never print it, and overwrite it in memory when they are dropped.

mod ca;
mod trial;
mod request;
mod token;
mod token_pair;
mod client_token;
mod rotation;

use std::time::{Duration, SystemTime};

use overlay_core::frame::MAX_TOKEN_BYTES;

pub use ca::{Ca, CaPem, Leaf, LeafCertificate, LeafInfo};
pub use client_token::{Client, ClientToken};
pub use request::{RequestError, RequestedKey};
pub use rotation::{PublicKey, Rotation, RotationInput};
pub use token::{TokenRoot, key_set};
pub use token_pair::{TokenPair, allows_objects, token_version};
pub use trial::try_ca;
pub use zeroize::Zeroizing;

/// Lifetime of a daemon's certificate.
pub const LEAF_LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// Lifetime of a daemon's token.
pub const TOKEN_LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// Lifetime of a CA.
pub const CA_LIFETIME: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// A certificate or token cannot be created or parsed.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    /// A key or certificate cannot be created or parsed.
    #[error("{what}: {source}")]
    Certificate {
        /// What failed.
        what: &'static str,
        /// The library's error. It contains no part of a key.
        source: rcgen::Error,
    },
    /// A certificate is not what it should be.
    #[error("{0}")]
    Parse(&'static str),
    /// Daemons would refuse the certificates of a CA.
    #[error("daemons would refuse the certificates of this CA ({error}): use an intermediate CA {advice}")]
    UselessCa {
        /// Why the verification fails.
        error: String,
        /// What kind of CA works.
        advice: &'static str,
    },
    /// A token lists too much.
    #[error(
        "the token of {client} would have {length} bytes, but at most {MAX_TOKEN_BYTES} are allowed: list fewer topics, or prefixes such as orders.*"
    )]
    TokenTooLong {
        /// The client's SPIFFE ID.
        client: String,
        /// The token's length in bytes.
        length: usize,
    },
    /// A token cannot be signed or verified.
    #[error("token: {0}")]
    Token(#[from] jsonwebtoken::errors::Error),
}

/// When to renew a certificate or token that is valid from `not_before` to `not_after`: after a third of its
/// lifetime. Renewal can then fail for the other two thirds before anything expires.
#[must_use]
pub fn renew_at(not_before: SystemTime, not_after: SystemTime) -> SystemTime {
    not_before + not_after.duration_since(not_before).unwrap_or_default() / 3
}

#[cfg(test)]
mod tests;
