//! Reads an event in structured mode: the payload has the attributes and the data.

use std::collections::BTreeMap;
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use overlay_formats::content_type::Form;
use overlay_formats::portable_json;
use overlay_formats::readable::without_bom;
use serde::Deserializer as _;
use serde::de::{MapAccess, Visitor};
use serde_json::value::RawValue;

use super::attributes::{self, Attribute, Attributes, InvalidEvent};
use super::data::{Data, content_type};

pub(super) const MEDIA_TYPE: &str = "application/cloudevents+json";
/// Each attribute takes many times its text, and several copies are made of that. CloudEvents only asks that whole events
/// of 64 KiB pass.
const MAX_ATTRIBUTES: usize = 1_024;
const MAX_ATTRIBUTE_BYTES: usize = 64 << 10;

type Members<'a> = BTreeMap<String, &'a RawValue>;

/// Collects the members of an event as raw text. The result is None if the attributes exceed their limits.
struct BoundedMembers;

impl<'a> Visitor<'a> for BoundedMembers {
    type Value = Option<Members<'a>>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut members = Some(Members::new());
        let mut attributes = 0;
        let mut bytes = 0;
        while let Some((name, value)) = map.next_entry::<&RawValue, &RawValue>()? {
            let name = (name.get().len() <= MAX_ATTRIBUTE_BYTES).then(|| serde_json::from_str::<String>(name.get()));
            let Some(name) = name.transpose().map_err(serde::de::Error::custom)? else {
                members = None;
                continue;
            };
            if name != "data" && name != "data_base64" {
                attributes += 1;
                bytes += name.len() + value.get().len();
            }
            members.take_if(|_| attributes > MAX_ATTRIBUTES || bytes > MAX_ATTRIBUTE_BYTES);
            if let Some(members) = &mut members {
                members.insert(name, value);
            }
        }
        Ok(members)
    }
}

fn members(json: &[u8]) -> Result<Members<'_>, InvalidEvent> {
    // The parser's own error would quote a whole string.
    if !json.trim_ascii_start().starts_with(b"{") {
        return Err(InvalidEvent::NoObject);
    }
    let mut parser = serde_json::Deserializer::from_slice(json);
    let members = parser.deserialize_map(BoundedMembers)?;
    parser.end()?;
    members.ok_or(InvalidEvent::TooManyAttributes)
}

pub(super) fn parse(payload: &[u8]) -> Result<(Attributes, Option<Data<'_>>), InvalidEvent> {
    let mut members = members(without_bom(payload))?;
    let data = members.remove("data");
    members.retain(|_, value| value.get() != "null");
    let base64 = members.remove("data_base64");
    let mut attributes = Attributes::new();
    for (name, value) in members {
        attributes.insert(name, Attribute::parse(value)?);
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
    Ok(if content_type(attributes).is_some() { Data::of(&bytes, attributes).into_owned() } else { Data::base64(bytes) })
}

fn from_json<'a>(json: &'a RawValue, form: Option<Form>, attributes: &mut Attributes) -> Data<'a> {
    let bytes = json.get().as_bytes();
    let text = || serde_json::from_str::<String>(json.get()).ok();
    let data = match form {
        Some(Form::Json) => portable_json::parse(bytes).map(Data::json),
        Some(Form::Text(_)) => text().map(Data::text),
        Some(Form::Binary) => text().map(|text| Data::base64(text.into_bytes())),
        None => None,
    };
    data.unwrap_or_else(|| Data::opaque(bytes, attributes))
}
