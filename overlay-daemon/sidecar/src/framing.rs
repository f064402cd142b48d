//! Writes the events of a subscription as server-sent events, or as lines of JSON.

use std::fmt::Display;
use std::io::Write;
use std::sync::Arc;

use bytes::Bytes;
use overlay_formats::content_type::{JSON_LINES, essence};
use overlay_formats::doubt::State;
use overlay_formats::json_line;
use overlay_protocol::client::subscriber::Position;
use overlay_protocol::doubt::Doubt;
use serde_json::{Value, json};

use super::chunks::Chunks;
use super::event::{self, EventData, Line, Notice, POSITION, Unescaped, Unpacked};
use super::feed::Item;
use super::problem::Problem;

const EVENT_STREAM: &str = "text/event-stream";
const JSON: &str = "application/json";
/// JSON takes at most so many bytes for one byte of text.
const MAX_ESCAPE_BYTES: usize = 6;

fn names(accept: &str, wanted: &[&str]) -> bool {
    accept.split(',').any(|part| wanted.contains(&essence(part).as_str()))
}

/// Lines are for a client whose `Accept` names a kind of JSON, but not server-sent events.
pub(super) fn wants_lines(accept: &str) -> bool {
    (names(accept, &JSON_LINES) || names(accept, &[JSON])) && !names(accept, &[EVENT_STREAM])
}

/// The `Content-Type` of events. Without a charset, libraries such as Python's requests take text for ISO 8859-1.
pub(super) fn content_type(is_lines: bool) -> &'static str {
    if is_lines { "application/x-ndjson; charset=utf-8" } else { "text/event-stream; charset=utf-8" }
}

/// How a client learns its position while there is no message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Positions {
    /// From events of the type `position`. Some libraries fail on an event without data, and others ignore its id.
    Events,
    /// From server-sent events that have only an id. Scripts take every line with data for a message.
    Ids,
    Never,
}

/// The format of one response. Its methods append the bytes to send to [`Chunks`].
#[derive(Debug)]
pub(super) struct Framing {
    is_lines: bool,
    positions: Positions,
    /// Makes the ids of notices at one position differ.
    notices: u64,
    /// What is left of a message that is written in pieces.
    unfinished: Option<Box<Unescaped>>,
    /// The pack that has begun, until its last event begins.
    pack: Option<Box<OpenPack>>,
}

#[derive(Debug)]
struct OpenPack {
    events: Unpacked,
    /// The position of all its events but the last. Whoever resumes there gets the whole pack again.
    position_before: String,
}

impl Framing {
    pub(super) fn new(accept: &str, positions: Option<bool>) -> Self {
        let is_lines = wants_lines(accept);
        let positions = match positions {
            Some(true) => Positions::Events,
            None if names(accept, &[EVENT_STREAM]) => Positions::Events,
            None if !is_lines => Positions::Ids,
            Some(false) | None => Positions::Never,
        };
        Self { is_lines, positions, notices: 0, unfinished: None, pack: None }
    }

    pub(super) fn content_type(&self) -> &'static str {
        content_type(self.is_lines)
    }

    /// The beginning: with its position, a client that loses its connection before the first message misses none.
    pub(super) fn start(&mut self, position: &Position, doubt: Option<Doubt>, chunks: &mut Chunks) {
        let is_silent = self.positions == Positions::Never && (self.is_lines || doubt.is_none());
        if !is_silent {
            self.heartbeat(position, doubt, chunks);
        }
    }

    pub(super) fn heartbeat(&mut self, position: &Position, doubt: Option<Doubt>, chunks: &mut Chunks) {
        match (self.positions, doubt) {
            (Positions::Ids, None) => chunks.push(format!("id: {position}\n\n").into()),
            (Positions::Never, None) if !self.is_lines => chunks.push(":\n".into()),
            _ => self.state(position, doubt, chunks),
        }
    }

    /// Says whether the subscription is current, as far as the format can.
    pub(super) fn state(&mut self, position: &Position, doubt: Option<Doubt>, chunks: &mut Chunks) {
        let state = State::from(doubt);
        match self.positions {
            Positions::Events => self.notice(Notice::Position, json!({ "data": state }), position, chunks),
            Positions::Ids => chunks.push(format!("id: {position}\n: {}\n\n", json_line::to_string(&state)).into()),
            // JSON may begin with spaces, but an empty line is no JSON.
            Positions::Never if self.is_lines => chunks.push(" ".into()),
            // With an empty line after the comment, some libraries would report an event.
            Positions::Never => chunks.push(format!(": {}\n", json_line::to_string(&state)).into()),
        }
    }

    /// Adds a message or a gap to `chunks`.
    pub(super) fn item(&mut self, item: Item, position: &Position, chunks: &mut Chunks) {
        match item {
            Item::Message { body, .. } => self.frame("data: ", body, position, chunks),
            Item::Gap { missed, topic } => {
                let mut members = json!({ "data": { "missed": missed } });
                if let Some(topic) = topic {
                    members["subject"] = topic.as_str().into();
                }
                self.notice(Notice::Gap, members, position, chunks);
            }
        }
    }

    /// Begins to write the events of a pack, which lies between the two positions. It must have at least one.
    pub(super) fn pack(&mut self, events: Unpacked, before: &Position, after: &Position, chunks: &mut Chunks) {
        self.pack = Some(Box::new(OpenPack { events, position_before: before.to_string() }));
        self.resume(after, chunks);
    }

    /// The problem is the data. Its members are attributes too, so that the event can be read as a problem.
    pub(super) fn error(&mut self, problem: &Problem, position: &Position, chunks: &mut Chunks) {
        let mut members = json!(problem);
        members["data"] = json!(problem);
        self.notice(Notice::Error, members, position, chunks);
    }

    /// The last event before the sidecar stops.
    pub(super) fn stop(&mut self, position: &Position, doubt: Option<Doubt>, chunks: &mut Chunks) {
        match self.positions {
            Positions::Never => {
                self.error(&Problem::unavailable("the sidecar is stopping: subscribe again"), position, chunks)
            }
            Positions::Events | Positions::Ids => self.heartbeat(position, doubt, chunks),
        }
    }

    fn notice(&mut self, notice: Notice, members: Value, position: &Position, chunks: &mut Chunks) {
        self.notices += 1;
        let json = event::notice(notice, &format!("{position}.{}", self.notices), &members);
        // The space is optional. Programs that look for "data: " and know no position events, such as copies of the
        // released examples, see only an id without it.
        let space = if matches!(notice, Notice::Position) { "" } else { " " };
        self.frame(&format!("event: {}\ndata:{space}", notice.name()), Bytes::from(json).into(), position, chunks);
    }

    /// Whether a message has begun. Nothing but [`Self::resume`] may be called then.
    pub(super) fn is_within_message(&self) -> bool {
        self.unfinished.is_some() || self.pack.is_some()
    }

    /// The memory that it takes within a message.
    pub(super) fn own_bytes(&self) -> usize {
        self.pack.as_ref().map_or(0, |pack| pack.events.own_bytes() + pack.position_before.capacity())
    }

    /// Adds more of the message that has begun, and which leads to `position`, until `chunks` are full.
    pub(super) fn resume(&mut self, position: &Position, chunks: &mut Chunks) {
        while self.is_within_message() {
            match &mut self.unfinished {
                Some(rest) => {
                    let bytes = chunks.max_bytes() / MAX_ESCAPE_BYTES;
                    if rest.write_piece(bytes, chunks.open()) {
                        self.unfinished = None;
                        self.end(position, chunks);
                    }
                }
                None => self.begin_packed_event(position, chunks),
            }
            if chunks.is_full() {
                break;
            }
        }
    }

    fn begin_packed_event(&mut self, position: &Position, chunks: &mut Chunks) {
        let Some(mut pack) = self.pack.take() else { return };
        let (index, data) = pack.events.take_next();
        let is_last = pack.events.is_finished();
        let event_position: &dyn Display = if is_last { position } else { &pack.position_before };
        self.begin("data: ", event_position, chunks);
        pack.events.write_attributes(index, chunks.open());
        if !is_last {
            self.pack = Some(pack);
        }
        match data {
            EventData::Escaped(json) => {
                chunks.push(json);
                self.end(position, chunks);
            }
            EventData::Unescaped(json) => self.unfinished = Some(Box::new(json)),
        }
    }

    /// Adds the position to a JSON object. In a server-sent event, `fields` stand before the object.
    pub(super) fn frame(&mut self, fields: &str, line: Line, position: &Position, chunks: &mut Chunks) {
        let Line { mut json, unescaped, .. } = line;
        self.begin(fields, position, chunks);
        if let Some(unescaped) = unescaped {
            self.unfinished = Some(Box::new(Arc::unwrap_or_clone(unescaped)));
            return chunks.push(json);
        }
        json.truncate(json.len().saturating_sub(1));
        chunks.push(json);
        self.end(position, chunks);
    }

    fn begin(&self, fields: &str, position: &dyn Display, chunks: &mut Chunks) {
        if !self.is_lines {
            // Writing to a vector cannot fail.
            let _ = write!(chunks.open(), "id: {position}\n{fields}");
        }
    }

    /// Closes the object, and ends its event. Its message leads to `position`.
    fn end(&self, position: &Position, chunks: &mut Chunks) {
        if self.is_lines {
            let position: &dyn Display = match &self.pack {
                Some(pack) => &pack.position_before,
                None => position,
            };
            let _ = writeln!(chunks.open(), ",\"{POSITION}\":\"{position}\"}}");
        } else {
            chunks.open().extend_from_slice(b"}\n\n");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(parts: &[Bytes]) -> String {
        String::from_utf8(parts.concat()).unwrap()
    }

    fn written(write: impl FnOnce(&mut Chunks)) -> String {
        let mut chunks = Chunks::default();
        write(&mut chunks);
        text(&chunks.finish())
    }

    #[test]
    fn every_format_has_a_sign_of_life() {
        let event = r#"{"specversion":"1.0","id":"5.1","source":"/positions","type":"io.rustyonions.overlay.position","data":{"current":true}"#;
        for (accept, positions, want) in [
            ("text/event-stream, application/json", None, &*format!("id: 5\nevent: position\ndata:{event}}}\n\n")),
            ("text/event-stream", Some(false), ":\n"),
            ("*/*", None, "id: 5\n\n"),
            ("application/problem+json", None, "id: 5\n\n"),
            ("Application/JSON; q=0.9, */*", None, " "),
            ("application/x-ndjson", Some(true), &format!("{event},\"overlayposition\":\"5\"}}\n")),
        ] {
            let mut framing = Framing::new(accept, positions);
            assert_eq!(written(|chunks| framing.heartbeat(&Position::uncounted(5, None), None, chunks)), want);
        }
    }

    #[test]
    fn doubt_is_told_so_that_no_program_takes_it_for_a_message() {
        let doubt = Doubt { cause: overlay_protocol::counts::Cause::Disconnected, since_unix_ms: 0 };
        let state =
            r#"{"current":false,"detail":"no daemon answers","reason":"disconnected","since":"1970-01-01T00:00:00Z"}"#;
        let told = |accept, positions, doubt| {
            written(|chunks| Framing::new(accept, positions).state(&Position::uncounted(5, None), doubt, chunks))
        };
        let event = told(EVENT_STREAM, None, Some(doubt));
        let event: Value = event.strip_prefix("id: 5\nevent: position\ndata:").unwrap().parse().unwrap();
        assert_eq!(event["data"], state.parse::<Value>().unwrap());
        assert_eq!(told(JSON_LINES[0], Some(true), Some(doubt)).parse::<Value>().unwrap()["data"], event["data"]);
        assert!(told("*/*", None, Some(doubt)).starts_with("id: 5\n: {\"current\":false,\"reason\":\"disconnected\""));
        assert_eq!(told(EVENT_STREAM, Some(false), None), ": {\"current\":true}\n");
        assert_eq!(told(JSON_LINES[0], None, Some(doubt)), " ");
    }

    #[test]
    fn a_large_event_is_framed_like_a_small_one_but_not_copied() {
        for bytes in [1, 16 << 10] {
            let members = format!(r#""data":"{}""#, "x".repeat(bytes));
            let json = Bytes::from(format!("{{{members}}}"));
            for (accept, want) in [
                (EVENT_STREAM, format!("id: 5\ndata: {{{members}}}\n\n")),
                (JSON_LINES[0], format!("{{{members},\"overlayposition\":\"5\"}}\n")),
            ] {
                let mut chunks = Chunks::default();
                Framing::new(accept, None).frame(
                    "data: ",
                    json.clone().into(),
                    &Position::uncounted(5, None),
                    &mut chunks,
                );
                let parts = chunks.finish();
                assert_eq!(text(&parts), want);
                assert_eq!(parts.iter().any(|part| part.as_ptr() == json.as_ptr()), bytes > 1);
            }
        }
    }

    #[test]
    fn gaps_and_errors_have_a_position() {
        let mut framing = Framing::new(EVENT_STREAM, None);
        let position = &Position::uncounted(5, None);
        let mut chunks = Chunks::default();
        framing.item(Item::Gap { missed: 12, topic: "news".parse().ok() }, position, &mut chunks);
        let gap = text(&chunks.finish());
        let gap: Value = gap.strip_prefix("id: 5\nevent: gap\ndata: ").unwrap().parse().unwrap();
        assert!(gap["source"] == "/gaps" && gap["subject"] == "news" && gap["data"]["missed"] == 12, "{gap}");
        let error = written(|chunks| framing.error(&Problem::unavailable("why"), position, chunks));
        let error: Value = error.strip_prefix("id: 5\nevent: error\ndata: ").unwrap().parse().unwrap();
        assert!(error["specversion"] == "1.0" && error["detail"] == "why" && error["status"] == 503, "{error}");
    }
}
