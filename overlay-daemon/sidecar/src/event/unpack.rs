//! Turns the line of a pack into a line for each of its events.
//!
//! Tiny events are a hundred times as long with their attributes. So a feed keeps only the pack, and each response
//! writes its events as its client reads them.

use std::io::Write;

use bytes::Bytes;
use overlay_formats::json_line::Syntax;
use overlay_protocol::pack::{self, PackEvents};

use super::data::CONTENT_TYPE;
use super::line::{Line, PackLayout, Unescaped};

const DATA_NAME: &str = r#","data":"#;

/// The events of a pack that are left to write.
#[derive(Debug)]
pub(crate) struct Unpacked {
    /// What each line has before its event's index.
    before_index: Bytes,
    /// What each line has between that index and its data.
    after_index: String,
    events: PackEvents,
    /// Whether the events are part of a line already.
    is_escaped: bool,
    next_index: usize,
}

impl Unpacked {
    /// None unless the line is a pack.
    pub(crate) fn of(line: &Line) -> Option<Self> {
        let PackLayout { id_end, attributes_end } = line.pack?;
        let array = match &line.unescaped {
            Some(unescaped) => unescaped.text.clone(),
            None => line.json.slice(attributes_end + DATA_NAME.len()..),
        };
        // The attributes are flat, and a quote within a string is escaped. So this finds only the member itself.
        let member = |content_type| format!(r#","{CONTENT_TYPE}":"{content_type}""#);
        let attributes = String::from_utf8_lossy(&line.json[id_end..attributes_end]);
        Some(Self {
            before_index: line.json.slice(..id_end),
            after_index: attributes.replacen(&member(pack::CONTENT_TYPE), &member(pack::EVENT_CONTENT_TYPE), 1)
                + DATA_NAME,
            events: PackEvents::of_checked(array),
            is_escaped: line.unescaped.is_none(),
            next_index: 0,
        })
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.events.is_finished()
    }

    /// The memory that it shares with no other response.
    pub(crate) fn own_bytes(&self) -> usize {
        self.after_index.capacity()
    }

    /// The index and the data of the next event. There must be one.
    pub(crate) fn take_next(&mut self) -> (usize, EventData) {
        let index = self.next_index;
        self.next_index += 1;
        let text = self.events.next().unwrap_or_default();
        if self.is_escaped {
            (index, EventData::Escaped(text))
        } else {
            (index, EventData::Unescaped(Unescaped { syntax: Syntax::Json, text }))
        }
    }

    /// Appends the line of an event up to its data.
    pub(crate) fn write_attributes(&self, index: usize, to: &mut Vec<u8>) {
        to.extend_from_slice(&self.before_index);
        // Writing to a vector cannot fail.
        let _ = write!(to, ".{index}");
        to.extend_from_slice(self.after_index.as_bytes());
    }
}

/// The data of an event. The closing brace of its line has to follow.
pub(crate) enum EventData {
    Escaped(Bytes),
    Unescaped(Unescaped),
}
