//! Packs: messages whose payload is a JSON array of separate events. The libraries' publishers send them.

use overlay_client::{Headers, ReceivedMessage};
use overlay_formats::content_type::Form;
use overlay_formats::readable::Readable;
use serde_json::value::RawValue;

/// The libraries compare it exactly, so a type with parameters marks no pack.
const CONTENT_TYPE: &str = "application/vnd.rustyonions.overlay.pack+json";

/// The events of a pack, as they were written. `None` for any other message.
pub(super) fn events(message: &ReceivedMessage) -> Option<Vec<&RawValue>> {
    if Headers::decode(&message.envelope.headers).get("content-type") != Some(CONTENT_TYPE) {
        return None;
    }
    let Readable::Json(array) = Readable::of(&message.payload, Form::Json)? else { return None };
    serde_json::from_str(array.get()).ok()
}
