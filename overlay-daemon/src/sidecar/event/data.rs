//! The data of an event: JSON, text or base64, as its content type says.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use encoding_rs::UTF_8;
use serde::Serialize;
use serde_json::value::RawValue;

use super::attributes::Attributes;
use super::portable_json;
use crate::content_type::{Form, essence};

pub(super) const CONTENT_TYPE: &str = "datacontenttype";

/// The member of an event that has its data.
#[derive(Debug, Serialize)]
pub(super) enum Data {
    #[serde(rename = "data")]
    Json(Box<RawValue>),
    #[serde(rename = "data")]
    Text(String),
    #[serde(rename = "data_base64")]
    Base64(String),
}

impl Data {
    /// A payload in the form of its content type. Corrects that attribute where it would not describe the data.
    pub(super) fn of(payload: &[u8], attributes: &mut Attributes) -> Self {
        let Some(declared) = content_type(attributes) else {
            let Ok(text) = str::from_utf8(payload) else { return Self::base64(payload) };
            // Without a content type, `data` would be JSON.
            redeclare(attributes, "text/plain; charset=utf-8");
            return Self::Text(text.to_owned());
        };
        let data = match Form::of(declared) {
            Some(Form::Json) => portable_json::parse(payload).map(Self::Json),
            Some(Form::Binary) => Some(Self::base64(payload)),
            Some(Form::Text(encoding)) if encoding == UTF_8 => {
                str::from_utf8(payload).ok().map(|text| Self::Text(text.to_owned()))
            }
            Some(Form::Text(encoding)) => {
                let (text, _, has_errors) = encoding.decode(payload);
                if !has_errors && text.as_bytes() != payload {
                    redeclare(attributes, &format!("{}; charset=utf-8", essence(declared)));
                }
                (!has_errors).then(|| Self::Text(text.into_owned()))
            }
            None => None,
        };
        data.unwrap_or_else(|| Self::opaque(payload, attributes))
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
