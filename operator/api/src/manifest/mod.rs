//! Reads `OverlayNode` manifests without an API server.
//!
//! The CRD's schema, defaults and rules apply here too, so a manifest that works with
//! `overlay-operator local` also works with `kubectl apply`, and the other way round. There are two
//! differences: objects of other API groups are passed over here, and errors in `spec.podOverrides` are found here, but in a
//! cluster by the operator. What kubectl reads with a silent loss, such as a key that is used twice, gets a warning.

mod error;
mod text;
mod scalar;
mod node;
mod dialect;
mod yaml;
mod untyped;
mod message;
mod schema;
mod document;
mod files;
mod write;

pub use document::{Manifest, Object, parse};
pub use error::ManifestError;
pub use files::{Loaded, Stamp, load, load_objects, stamp};
pub use message::suggestion;
pub use schema::metadata_fields;
pub(crate) use untyped::UntypedDocument;
pub use write::to_yaml;

#[cfg(test)]
mod tests;
#[cfg(test)]
mod manual_tests;
#[cfg(test)]
mod syntax_tests;
