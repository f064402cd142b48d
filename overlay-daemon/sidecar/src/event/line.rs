//! A message as its subscribers get it: one line of JSON, which they share.
//!
//! Escaping makes some text six times as long. Such data stays as it is, and each response escapes it piece by piece.

use std::sync::Arc;

use bytes::Bytes;
use overlay_formats::json_line::Syntax;
use overlay_process::budget::Budget;

use crate::memory::guarded;

/// An event. Clones share their memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Line {
    /// The whole object, or what stands before the unescaped data.
    pub(crate) json: Bytes,
    pub(crate) unescaped: Option<Arc<Unescaped>>,
    /// The memory that both take.
    pub(crate) bytes: usize,
    /// None unless the message is a pack.
    pub(super) pack: Option<PackLayout>,
}

/// The offsets in a pack's [`Line::json`] at which the lines of its events differ from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PackLayout {
    /// That of the id's closing quote.
    pub(super) id_end: usize,
    /// That of the comma before the members with the data.
    pub(super) attributes_end: usize,
}

/// The value of an event's last member, or what is left of it. The object's closing brace follows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Unescaped {
    pub(super) syntax: Syntax,
    /// It is UTF-8.
    pub(super) text: Bytes,
}

impl Line {
    /// Counts its memory until the last response has written it, which may be after its feed has evicted it.
    pub(crate) fn counted_in(mut self, budget: &Budget) -> Self {
        let counted = budget.count(self.bytes);
        match &mut self.unescaped {
            None => self.json = guarded(self.json, counted),
            Some(unescaped) => {
                let text = &mut Arc::make_mut(unescaped).text;
                *text = guarded(std::mem::take(text), counted);
            }
        }
        self
    }
}

impl From<Bytes> for Line {
    fn from(json: Bytes) -> Self {
        Self { bytes: json.len(), json, unescaped: None, pack: None }
    }
}

impl Unescaped {
    /// Escapes about `bytes` of it, and appends them. Returns whether that was the end of the value.
    pub(crate) fn write_piece(&mut self, bytes: usize, to: &mut Vec<u8>) -> bool {
        let is_boundary = |end: &usize| self.text.get(*end).is_none_or(|byte| byte & 0xc0 != 0x80);
        let end = (bytes.min(self.text.len())..self.text.len()).find(is_boundary).unwrap_or(self.text.len());
        let piece = self.text.split_to(end);
        to.extend_from_slice(self.syntax.escape(str::from_utf8(&piece).unwrap_or_default()).as_bytes());
        if self.text.is_empty() {
            to.extend_from_slice(self.syntax.quote().as_bytes());
        }
        self.text.is_empty()
    }
}
