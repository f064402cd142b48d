//! The errors of certificates and tokens.

use overlay_protocol::frame::MAX_TOKEN_BYTES;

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
