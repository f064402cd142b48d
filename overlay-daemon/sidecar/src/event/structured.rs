//! Reads an event in structured mode: the payload has the attributes and the data.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::value::RawValue;

use super::attributes::{self, Attributes, InvalidEvent};
use super::data::{Data, content_type};
use crate::format::content_type::Form;
use crate::format::portable_json;
use crate::format::readable::without_bom;

pub(super) const MEDIA_TYPE: &str = "application/cloudevents+json";

pub(super) fn parse(payload: &[u8]) -> Result<(Attributes, Option<Data<'_>>), InvalidEvent> {
    let mut members: BTreeMap<String, &RawValue> = serde_json::from_slice(without_bom(payload))?;
    let data = members.remove("data");
    members.retain(|_, value| value.get() != "null");
    let base64 = members.remove("data_base64");
    let mut attributes = Attributes::new();
    for (name, value) in members {
        attributes.insert(name, serde_json::from_str(value.get())?);
    }
    attributes::check(&attributes)?;
    let form = content_type(&attributes).map_or(Some(Form::Json), Form::of);
    let data = match (data, base64) {
        (Some(data), Some(_)) if data.get() != "null" => {
            return Err(InvalidEvent::Member("data".to_owned(), "must not stand beside data_base64"));
        }
        (_, Some(base64)) => Some(from_base64(base64, &mut attributes)?),
        (Some(data), None) if data.get() != "null" || form == Some(Form::Json) => {
            Some(from_json(data, form, &mut attributes))
        }
        (_, None) => form.is_none().then(|| Data::opaque(&[], &mut attributes)),
    };
    Ok((attributes, data))
}

fn from_base64(json: &RawValue, attributes: &mut Attributes) -> Result<Data<'static>, InvalidEvent> {
    let bytes = serde_json::from_str::<String>(json.get()).ok().and_then(|text| STANDARD.decode(text).ok());
    let bytes = bytes.ok_or_else(|| InvalidEvent::Member("data_base64".to_owned(), "must be base64"))?;
    Ok(if content_type(attributes).is_some() {
        Data::of(&bytes, attributes).into_owned()
    } else {
        Data::base64(&bytes)
    })
}

fn from_json<'a>(json: &'a RawValue, form: Option<Form>, attributes: &mut Attributes) -> Data<'a> {
    let bytes = json.get().as_bytes();
    let text = || serde_json::from_str::<String>(json.get()).ok();
    let data = match form {
        Some(Form::Json) => portable_json::parse(bytes).map(Cow::Borrowed).map(Data::Json),
        Some(Form::Text(_)) => text().map(Cow::Owned).map(Data::Text),
        Some(Form::Binary) => text().map(|text| Data::base64(text.as_bytes())),
        None => None,
    };
    data.unwrap_or_else(|| Data::opaque(bytes, attributes))
}
