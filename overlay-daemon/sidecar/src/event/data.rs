//! The data of an event: JSON, text or base64, as its content type says.

use std::borrow::Cow;

use overlay_formats::content_type::{Form, essence};
use overlay_formats::json_line::{ObjectWriter, Syntax};
use overlay_formats::readable::{Readable, without_bom};
use serde_json::value::RawValue;

use super::attributes::Attributes;

pub(super) const CONTENT_TYPE: &str = "datacontenttype";

/// How subscribers get text that was published under a binary content type, and with that, the form of all messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum OctetStream {
    /// Whatever is UTF-8 arrives in data, and a CloudEvent is the data of another event
    Text,
    /// The content type decides between data and data_base64, and a CloudEvent arrives as itself
    #[value(alias = "")]
    Base64,
}

/// The members of an event that have its data. They borrow from the payload where they can.
///
/// CloudEvents allows only one of the two. JSON that was published with a byte order mark has both, since some programs read
/// its exact bytes.
#[derive(Debug)]
pub(super) struct Data<'a> {
    /// The member `data`.
    pub(super) readable: Option<(Syntax, Cow<'a, str>)>,
    /// The member `data_base64`, before it is encoded.
    pub(super) binary: Option<Cow<'a, [u8]>>,
}

impl<'a> Data<'a> {
    pub(super) fn json(json: &'a RawValue) -> Self {
        Self { readable: Some((Syntax::Json, json.get().into())), binary: None }
    }

    pub(super) fn text(text: impl Into<Cow<'a, str>>) -> Self {
        Self { readable: Some((Syntax::Text, text.into())), binary: None }
    }

    pub(super) fn base64(bytes: impl Into<Cow<'a, [u8]>>) -> Self {
        Self { readable: None, binary: Some(bytes.into()) }
    }

    pub(super) fn write_to(&self, event: &mut ObjectWriter<'_>) {
        match &self.readable {
            Some((Syntax::Json, json)) => event.json("data", json),
            Some((Syntax::Text, text)) => event.text("data", text),
            None => {}
        }
        if let Some(bytes) = &self.binary {
            event.base64("data_base64", bytes);
        }
    }

    /// The most that [`Self::write_to`] writes, besides the names.
    pub(super) fn max_written_bytes(&self) -> usize {
        let of_readable = self.readable.as_ref().map_or(0, |(syntax, text)| syntax.max_escaped_bytes(text));
        of_readable + self.binary.as_ref().map_or(0, |bytes| bytes.len().div_ceil(3) * 4)
    }

    /// What it takes beside the payload.
    pub(super) fn owned_bytes(&self) -> usize {
        let of_readable = if let Some((_, Cow::Owned(text))) = &self.readable { text.capacity() } else { 0 };
        of_readable + if let Some(Cow::Owned(bytes)) = &self.binary { bytes.capacity() } else { 0 }
    }

    pub(super) fn into_owned(self) -> Data<'static> {
        Data {
            readable: self.readable.map(|(syntax, text)| (syntax, text.into_owned().into())),
            binary: self.binary.map(|bytes| bytes.into_owned().into()),
        }
    }

    /// A payload in the form of its content type. Corrects that attribute where it would not describe the data.
    pub(super) fn of(payload: &'a [u8], attributes: &mut Attributes) -> Self {
        let Some(declared) = content_type(attributes) else {
            let Ok(text) = str::from_utf8(payload) else { return Self::base64(payload) };
            // Without a content type, `data` would be JSON.
            redeclare(attributes, "text/plain; charset=utf-8");
            return Self::text(text);
        };
        let form = Form::of(declared);
        if form == Some(Form::Binary) {
            return Self::base64(payload);
        }
        match form.and_then(|form| Readable::of(payload, form)) {
            Some(Readable::Json(json)) if without_bom(payload).len() < payload.len() => {
                Self { binary: Some(payload.into()), ..Self::json(json) }
            }
            Some(Readable::Json(json)) => Self::json(json),
            Some(Readable::Text(text)) => {
                if text.as_bytes() != payload {
                    redeclare(attributes, &format!("{}; charset=utf-8", essence(declared)));
                }
                Self::text(text)
            }
            None => Self::opaque(payload, attributes),
        }
    }

    /// A payload as [`OctetStream::Text`] has it: the bytes decide, and the content type only tells JSON from text.
    pub(super) fn by_content(payload: &'a [u8], content_type: Option<&str>) -> Self {
        let is_json = content_type.map(essence).is_some_and(|essence| {
            essence.split_once('/').is_some_and(|(_, subtype)| subtype == "json" || subtype.ends_with("+json"))
        });
        let data = match str::from_utf8(payload) {
            Ok(_) if is_json => {
                let line = String::from_utf8(payload.iter().map(space_for_line_end).collect()).unwrap_or_default();
                serde_json::from_str(&line).ok().map(|json| Data::json(json).into_owned())
            }
            Ok(text) => Some(Self::text(text)),
            Err(_) => None,
        };
        data.unwrap_or_else(|| Self::base64(payload))
    }

    /// A payload that can't be read as its content type says.
    pub(super) fn opaque(payload: &'a [u8], attributes: &mut Attributes) -> Self {
        redeclare(attributes, "application/octet-stream");
        Self::base64(payload)
    }
}

pub(super) fn content_type(attributes: &Attributes) -> Option<&str> {
    attributes.get(CONTENT_TYPE)?.as_str()
}

fn space_for_line_end(byte: &u8) -> u8 {
    if matches!(byte, b'\n' | b'\r') { b' ' } else { *byte }
}

/// Sets the content type, and keeps the publisher's beside it.
fn redeclare(attributes: &mut Attributes, content_type: &str) {
    if let Some(declared) = attributes.insert(CONTENT_TYPE.to_owned(), content_type.into()) {
        attributes.insert("declaredcontenttype".to_owned(), declared);
    }
}
