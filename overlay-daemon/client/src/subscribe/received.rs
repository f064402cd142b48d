//! A message as a subscriber gets it.

use std::sync::Arc;

use bytes::Bytes;
use overlay_protocol::application::ApplicationName;
use overlay_protocol::identity::TenantId;
use overlay_protocol::message::{Envelope, Origin};
use overlay_protocol::pack::{self, PackEvents};

use crate::publish::message::Headers;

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

    /// The events of the message, as the other libraries deliver them.
    ///
    /// Their publishers send several events as one *pack*, whose payload is a JSON array. Any other message is one event.
    /// Save the subscription's position only after you have handled the last event.
    pub fn events(&self) -> impl Iterator<Item = ReceivedEvent<'_>> {
        let packed = self.packed_events();
        let whole =
            packed.is_none().then(|| ReceivedEvent { message: self, index: None, payload: self.payload.clone() });
        let packed = packed.into_iter().flatten().enumerate();
        packed.map(|(index, payload)| ReceivedEvent { message: self, index: Some(index), payload }).chain(whole)
    }

    fn packed_events(&self) -> Option<PackEvents> {
        let headers = Headers::decode(&self.envelope.headers);
        let is_pack = headers.get("content-type")?.eq_ignore_ascii_case(pack::CONTENT_TYPE);
        if !is_pack || headers.get("content-encoding").is_some() {
            return None;
        }
        PackEvents::of(&self.payload)
    }
}

/// One of [the events of a message](ReceivedMessage::events).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReceivedEvent<'a> {
    /// The message, which has the topic and the headers.
    pub message: &'a ReceivedMessage,
    /// Its place in a pack, from 0. None if the message is no pack.
    pub index: Option<usize>,
    /// Its content. In a pack, that is JSON.
    pub payload: Bytes,
}

impl ReceivedEvent<'_> {
    /// Its id, which a library's publisher was told. A repeated event has the same. It is not the `id` of a CloudEvent that
    /// the message may contain.
    #[must_use]
    pub fn id(&self, tenant: TenantId) -> String {
        let envelope = &self.message.envelope;
        let headers = Headers::decode(&envelope.headers);
        let of_message = headers.event_id().map_or_else(|| envelope.id(tenant).to_string(), str::to_owned);
        match self.index {
            Some(index) => format!("{of_message}.{index}"),
            None => of_message,
        }
    }
}
