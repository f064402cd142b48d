//! A message as a subscriber gets it.

use std::sync::Arc;

use bytes::Bytes;
use overlay_protocol::application::ApplicationName;
use overlay_protocol::message::{Envelope, Origin};

/// A message with its payload, which matches the envelope's size and hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceivedMessage {
    /// Which daemon accepted it, and when.
    pub origin: Origin,
    /// Who published it, on which topic, and more.
    pub envelope: Arc<Envelope>,
    /// Its content.
    pub payload: Bytes,
}

impl ReceivedMessage {
    /// The application that published it, as the mesh has verified. None if the publisher has no name.
    #[must_use]
    pub fn application(&self) -> Option<ApplicationName> {
        ApplicationName::of(&self.envelope)
    }
}
