//! The data of an event: JSON, text or base64, as its content type says.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::value::RawValue;

use super::attributes::Attributes;
use crate::format::content_type::{Form, essence};
use crate::format::json_line::ObjectWriter;
use crate::format::readable::{Readable, without_bom};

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
#[derive(Debug)]
pub(super) enum Data<'a> {
    Json(Cow<'a, RawValue>),
    /// JSON that was published with a byte order mark, and its exact bytes. CloudEvents allows only one of the two members,
    /// but some programs read the second.
    JsonAndBase64(Cow<'a, RawValue>, String),
    Text(Cow<'a, str>),
    Base64(String),
}

impl<'a> Data<'a> {
    pub(super) fn write_to(&self, event: &mut ObjectWriter<'_>) {
        match self {
            Self::Json(json) | Self::JsonAndBase64(json, _) => event.json("data", json.get()),
            Self::Text(text) => event.text("data", text),
            Self::Base64(_) => {}
        }
        if let Self::Base64(encoded) | Self::JsonAndBase64(_, encoded) = self {
            event.text("data_base64", encoded);
        }
    }

    pub(super) fn into_owned(self) -> Data<'static> {
        match self {
            Self::Json(json) => Data::Json(Cow::Owned(json.into_owned())),
            Self::JsonAndBase64(json, encoded) => Data::JsonAndBase64(Cow::Owned(json.into_owned()), encoded),
            Self::Text(text) => Data::Text(text.into_owned().into()),
            Self::Base64(encoded) => Data::Base64(encoded),
        }
    }

    /// A payload in the form of its content type. Corrects that attribute where it would not describe the data.
    pub(super) fn of(payload: &'a [u8], attributes: &mut Attributes) -> Self {
        let Some(declared) = content_type(attributes) else {
            let Ok(text) = str::from_utf8(payload) else { return Self::base64(payload) };
            // Without a content type, `data` would be JSON.
            redeclare(attributes, "text/plain; charset=utf-8");
            return Self::Text(text.into());
        };
        let form = Form::of(declared);
        if form == Some(Form::Binary) {
            return Self::base64(payload);
        }
        match form.and_then(|form| Readable::of(payload, form)) {
            Some(Readable::Json(json)) if without_bom(payload).len() < payload.len() => {
                Self::JsonAndBase64(Cow::Borrowed(json), STANDARD.encode(payload))
            }
            Some(Readable::Json(json)) => Self::Json(Cow::Borrowed(json)),
            Some(Readable::Text(text)) => {
                if text.as_bytes() != payload {
                    redeclare(attributes, &format!("{}; charset=utf-8", essence(declared)));
                }
                Self::Text(text)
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
            Ok(text) if is_json => {
                RawValue::from_string(text.replace(['\n', '\r'], " ")).ok().map(Cow::Owned).map(Self::Json)
            }
            Ok(text) => Some(Self::Text(text.into())),
            Err(_) => None,
        };
        data.unwrap_or_else(|| Self::base64(payload))
    }

    /// A payload that can't be read as its content type says.
    pub(super) fn opaque(payload: &[u8], attributes: &mut Attributes) -> Self {
        redeclare(attributes, "application/octet-stream");
        Self::base64(payload)
    }

    pub(super) fn base64(payload: &[u8]) -> Self {
        Self::Base64(STANDARD.encode(payload))
    }
}

pub(super) fn content_type(attributes: &Attributes) -> Option<&str> {
    attributes.get(CONTENT_TYPE)?.as_str()
}

/// Sets the content type, and keeps the publisher's beside it.
fn redeclare(attributes: &mut Attributes, content_type: &str) {
    if let Some(declared) = attributes.insert(CONTENT_TYPE.to_owned(), content_type.into()) {
        attributes.insert("declaredcontenttype".to_owned(), declared);
    }
}
