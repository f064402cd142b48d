//! Issues certificates and signs capability tokens.
//!
//! A [`Ca`] issues certificates, and a [`TokenRoot`] signs tokens. Callers store them. Types with a private
//! key never print it, and overwrite it in memory when they are dropped.

mod error;
mod lifetime;
mod ca;
mod trial;
mod request;
mod token;
mod token_pair;
mod client_token;
mod rotation;

pub use ca::{Ca, CaPem, Leaf, LeafCertificate, LeafInfo};
pub use client_token::{Client, ClientToken};
pub use error::TrustError;
pub use lifetime::{CA_LIFETIME, LEAF_LIFETIME, Lifetime, TOKEN_LIFETIME, renew_at};
pub use request::{RequestError, RequestedKey};
pub use rotation::{PublicKey, Rotation, RotationInput};
pub use token::{TokenRoot, key_set};
pub use token_pair::TokenPair;
pub use trial::try_ca;
pub use zeroize::Zeroizing;

#[cfg(test)]
mod tests;
