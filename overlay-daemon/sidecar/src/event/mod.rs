//! CloudEvents 1.0: how a request becomes a message, and a message an event in the JSON format.
//!
//! A message keeps the body of its request, and the headers that describe it. The subscriber's sidecar makes the event.
//! It checks everything again, because other clients of the mesh can publish any bytes.

mod attributes;
mod data;
mod structured;
mod headers;
mod request;
mod line;
mod unpack;
mod render;

pub(super) use attributes::{Notice, POSITION};
pub use data::OctetStream;
pub(super) use headers::{MAX_HEADERS_BYTES, MAX_NAMED_HEADERS_BYTES};
pub(super) use line::{Line, Unescaped};
pub(super) use render::{Renderer, notice};
pub(super) use request::Publication;
pub(super) use unpack::{EventData, Unpacked};

#[cfg(test)]
mod tests;
