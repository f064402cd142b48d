//! Reads a JSON object for each key, in the form in which a list has them.

use std::borrow::Cow;
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use encoding_rs::UTF_8;
use overlay_client::{ValueSet, Version};
use overlay_process::excerpt::excerpt;
use overlay_protocol::config;
use serde::de::{Error, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::member::{Content, JSON, Member};
use super::object;
use crate::content_type::Form;
use crate::time::parse_rfc3339;
use crate::value_json;

const EXPECTED: &str = r#"expected an object such as {"key": "flags/a", "data": true} on each line"#;
/// How long after its version a lifetime may begin. A replace takes the version before it reads its source.
const MAX_WRITE_MS: u64 = 3_600_000;

/// More than any key, content type, time or name of an object has.
const MAX_NAME_CHARS: usize = 300;

#[derive(Default)]
struct Line<'a> {
    key: Option<Name>,
    content_type: Option<Name>,
    /// `"data": null` is a value too.
    data: Option<&'a RawValue>,
    data_base64: Option<String>,
    object: Option<Name>,
    expires: Option<Name>,
    /// A list has these two. They describe the write that it has seen, and not the new one.
    version: Option<&'a RawValue>,
    size: Option<IgnoredAny>,
}

/// A string that is only valid if it is short. Of a long one, it keeps enough to be refused.
struct Name(String);

/// Unknown members are refused, since a misspelt `content_type` would change the value.
#[derive(Deserialize)]
#[serde(field_identifier, rename_all = "snake_case")]
enum Field {
    Key,
    ContentType,
    Data,
    DataBase64,
    Object,
    Version,
    Expires,
    Size,
    Unknown(Name),
}

impl<'a> Deserialize<'a> for Name {
    fn deserialize<D: Deserializer<'a>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(NameVisitor)
    }
}

struct NameVisitor;

impl Visitor<'_> for NameVisitor {
    type Value = Name;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E>(self, text: &str) -> Result<Name, E> {
        let is_short = text.len() <= MAX_NAME_CHARS;
        Ok(Name(if is_short { text.to_owned() } else { text.chars().take(MAX_NAME_CHARS).collect() }))
    }
}

/// A derived parser would quote a wrong name or string whole, which takes many times its length.
impl<'a> Deserialize<'a> for Line<'a> {
    fn deserialize<D: Deserializer<'a>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self::default())
    }
}

impl<'a> Visitor<'a> for Line<'a> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_str<E: Error>(self, _: &str) -> Result<Self, E> {
        Err(E::custom("a string"))
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(field) = map.next_key()? {
            match field {
                Field::Key => set_once(&mut self.key, Some(map.next_value()?), "key")?,
                Field::ContentType => set_once(&mut self.content_type, map.next_value()?, "content_type")?,
                Field::Data => set_once(&mut self.data, Some(map.next_value()?), "data")?,
                Field::DataBase64 => set_once(&mut self.data_base64, map.next_value()?, "data_base64")?,
                Field::Object => set_once(&mut self.object, map.next_value()?, "object")?,
                Field::Version => set_once(&mut self.version, map.next_value()?, "version")?,
                Field::Expires => set_once(&mut self.expires, map.next_value()?, "expires")?,
                Field::Size => set_once(&mut self.size, map.next_value()?, "size")?,
                Field::Unknown(Name(name)) => return Err(Error::custom(format_args!("unknown field `{name}`"))),
            }
        }
        if self.key.is_some() { Ok(self) } else { Err(Error::missing_field("key")) }
    }
}

fn set_once<T, E: Error>(field: &mut Option<T>, value: Option<T>, name: &'static str) -> Result<(), E> {
    if std::mem::replace(field, value).is_some() { Err(E::duplicate_field(name)) } else { Ok(()) }
}

pub(super) fn members(text: &str) -> impl Iterator<Item = Result<Member<'_>, String>> {
    serde_json::Deserializer::from_str(text).into_iter::<Line>().map(|line| match line {
        Ok(line) => line.into_member(),
        Err(error) => Err(explain(&error)),
    })
}

/// Whether the text begins like a line, and not like an object with a member for each key.
pub(super) fn has_key(text: &str) -> bool {
    let first = text.trim_ascii_start().lines().next().unwrap_or_default();
    object::Members::new(first).is_ok_and(|members| members.has("key"))
}

fn explain(error: &serde_json::Error) -> String {
    let message = error.to_string();
    let cause = message.rsplit_once(" at line ").map_or(&*message, |(cause, _)| cause);
    format!("{EXPECTED}, but line {} has: {}", error.line(), excerpt(cause))
}

impl<'a> Line<'a> {
    fn into_member(self) -> Result<Member<'a>, String> {
        let key = value_json::key(self.key.as_ref().map_or("", |Name(key)| key))?;
        let wrong = |rule: &str| format!("the value of {:?} {rule}", key.as_str());
        let is_json = self.data_base64.is_none() && self.data.is_some_and(|data| !data.get().starts_with('"'));
        let content_type = match self.content_type {
            Some(Name(content_type)) => Cow::Owned(content_type),
            None if is_json => JSON.into(),
            None => "".into(),
        };
        let form = if content_type.is_empty() { Some(Form::Text(UTF_8)) } else { Form::of(&content_type) };
        let content = match (self.object, self.data_base64, self.data) {
            (Some(Name(name)), None, None) => {
                let name = name.parse().map_err(|error| wrong(&format!("has an object whose name {error}")))?;
                match self.size {
                    Some(_) if name == ValueSet::NO_OBJECT => Content::Unknown,
                    Some(_) => Content::ListedObject(name),
                    None => Content::Object(name),
                }
            }
            (None, Some(base64), _) => {
                let bytes = STANDARD.decode(base64).map_err(|_| wrong("has data_base64 that is not base64"))?;
                Content::Bytes(bytes.into())
            }
            (None, None, Some(data)) => Content::Bytes(content_of(data, form).map_err(wrong)?),
            _ => return Err(wrong("must have one of data, data_base64 and object")),
        };
        let expires_ms = match &self.expires {
            Some(Name(expires)) => chosen_end(expires, self.version).map_err(wrong)?,
            None => None,
        };
        Ok(Member { key, content_type, content, expires_ms, is_listed: self.version.is_some() })
    }
}

/// The end of a value, unless nobody has chosen it. A list doesn't say which it is, but its version is the time of the
/// write, so the default lifetime shows.
fn chosen_end(expires: &str, version: Option<&RawValue>) -> Result<Option<u64>, &'static str> {
    let expires_ms = parse_rfc3339(expires).ok_or("must have a time such as 2030-01-31T12:00:00Z as its expires")?;
    let version = version.and_then(|version| version.get().trim_matches('"').parse::<Version>().ok());
    let default_end_ms = version.map(|version| version.unix_ms().saturating_add(config::Values::AMNESIA_MS));
    let is_default = default_end_ms.is_some_and(|end_ms| end_ms.abs_diff(expires_ms) <= MAX_WRITE_MS);
    Ok((!is_default).then_some(expires_ms))
}

/// The content that a list would show as this `data`.
fn content_of(data: &RawValue, form: Option<Form>) -> Result<Cow<'_, [u8]>, &'static str> {
    let form = form.ok_or("must have a media type as its content_type, such as text/plain")?;
    if form == Form::Json {
        return Ok(data.get().as_bytes().into());
    }
    let text: String =
        serde_json::from_str(data.get()).map_err(|_| "must have a string as its data, or a content_type of JSON")?;
    if let Form::Text(encoding) = form
        && encoding != UTF_8
        && !(text.is_ascii() && encoding.is_ascii_compatible())
    {
        return Err("has another charset than UTF-8: give its bytes as data_base64");
    }
    Ok(text.into_bytes().into())
}
