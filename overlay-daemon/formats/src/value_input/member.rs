//! One key of the input, with its content.

use std::borrow::Cow;

use overlay_client::{ObjectName, Topic};

/// The content type of a value that is given as JSON, without a type of its own.
pub(super) const JSON: &str = "application/json";

/// A key and its value. It borrows from the input where it can.
#[derive(Debug, PartialEq, Eq)]
pub struct Member<'a> {
    /// The key.
    pub key: Topic,
    /// It is empty if the value has none.
    pub content_type: Cow<'a, str>,
    /// The content.
    pub content: Content<'a>,
    /// The end that its writer has chosen, in milliseconds since 1970.
    pub(super) expires_ms: Option<u64>,
    /// Whether it is from a saved list.
    pub(super) is_listed: bool,
}

/// The content of a [`Member`].
#[derive(Debug, PartialEq, Eq)]
pub enum Content<'a> {
    /// The bytes themselves.
    Bytes(Cow<'a, [u8]>),
    /// An object that the mesh has.
    Object(ObjectName),
    /// An object that the mesh had when a list was saved.
    ListedObject(ObjectName),
    /// The key was unknown when a backup was made.
    Unknown,
}
