//! Splits a daemon's output into lines, and keeps the last ones to explain why it exited.

use std::collections::VecDeque;

use serde_json::Value;

/// The longest line in bytes. The rest of a longer one is dropped.
const MAX_LINE: usize = 8 << 10;
/// Lines that are kept of each daemon.
const KEPT_LINES: usize = 20;
/// The longest excerpt in bytes.
const MAX_EXCERPT: usize = 512;

/// Splits a stream of bytes into lines.
#[derive(Debug, Default)]
pub(super) struct LineSplitter {
    partial: Vec<u8>,
}

impl LineSplitter {
    /// Returns the lines that `bytes` complete, without empty ones.
    pub(super) fn handle_bytes(&mut self, bytes: &[u8]) -> Vec<String> {
        let mut lines = Vec::new();
        for part in bytes.split_inclusive(|b| *b == b'\n') {
            let (text, ended) = part.strip_suffix(b"\n").map_or((part, false), |text| (text, true));
            let room = MAX_LINE.saturating_sub(self.partial.len());
            self.partial.extend_from_slice(&text[..text.len().min(room)]);
            if ended {
                lines.extend(self.handle_end());
            }
        }
        lines
    }

    /// Returns the unfinished line when the stream ends.
    pub(super) fn handle_end(&mut self) -> Option<String> {
        let line = printable(&String::from_utf8_lossy(&std::mem::take(&mut self.partial)));
        Some(line).filter(|line| !line.trim().is_empty())
    }
}

/// Replaces control characters, which could change the terminal.
fn printable(line: &str) -> String {
    line.trim_end().chars().map(|c| if c.is_control() && c != '\t' { '\u{fffd}' } else { c }).collect()
}

/// The log line that best explains why a daemon exited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LastMessage {
    /// The last error.
    Error(String),
    /// The last line, if there is no error. It may have nothing to do with the exit.
    Line(String),
}

/// The last lines of a daemon's output.
#[derive(Debug, Default)]
pub(super) struct LogTail(VecDeque<String>);

impl LogTail {
    /// Adds a line. Drops the oldest if there are more than [`KEPT_LINES`].
    pub(super) fn push(&mut self, line: String) {
        if self.0.len() == KEPT_LINES {
            self.0.pop_front();
        }
        self.0.push_back(line);
    }

    pub(super) fn last_message(&self) -> Option<LastMessage> {
        match self.0.iter().rev().find(|line| Severity::of(line) == Some(Severity::Error)) {
            Some(error) => Some(LastMessage::Error(Self::excerpt(error))),
            None => self.0.back().map(|line| LastMessage::Line(Self::excerpt(line))),
        }
    }

    fn excerpt(line: &str) -> String {
        let mut text = message(line);
        if text.len() > MAX_EXCERPT {
            let end = (0..=MAX_EXCERPT).rev().find(|end| text.is_char_boundary(*end)).unwrap_or(0);
            text.truncate(end);
            text.push('…');
        }
        text
    }
}

/// Formats a JSON log line for a person, with its level. Returns other lines unchanged.
pub(super) fn readable(line: &str) -> String {
    let log: Value = serde_json::from_str(line).unwrap_or_default();
    log["level"].as_str().map_or_else(|| line.to_owned(), |level| printable(&format!("{level} {}", message(line))))
}

/// How much a line of a daemon or sidecar matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Severity {
    /// The line only tells that all is well.
    Info,
    Error,
    /// A warning, a line for debugging, or the indented rest of a message.
    Other,
}

/// The program that has written a line.
#[derive(Clone, Copy, Debug)]
pub(super) enum Writer {
    /// It states the level of all that it logs.
    Daemon,
    /// It marks only its warnings and errors.
    Sidecar,
}

/// Whether a daemon's line has this `tracing` target, in JSON or in the text format.
pub(super) fn has_target(line: &str, target: &str) -> bool {
    match serde_json::from_str::<Value>(line) {
        Ok(log) => log["target"] == target,
        // The target follows the time and the level.
        Err(_) => line.split_whitespace().nth(2).and_then(|word| word.strip_suffix(':')) == Some(target),
    }
}

impl Severity {
    /// How much a line of this program matters to the person who watches the run.
    pub(super) fn for_people(line: &str, program: Writer) -> Self {
        match (Self::of(line), program) {
            (Some(severity), _) => severity,
            (None, Writer::Daemon) => Self::Other,
            (None, Writer::Sidecar) => Self::Info,
        }
    }

    /// The level that a line states, in any of the three formats. None if it states none. The message never counts.
    fn of(line: &str) -> Option<Self> {
        if let Ok(log) = serde_json::from_str::<Value>(line) {
            return Self::of_level(log["level"].as_str()?);
        }
        if line.starts_with(' ') {
            return Some(Self::Other);
        }
        let mut words = line.split_whitespace();
        match words.next()? {
            "error:" => Some(Self::Error),
            "warning:" => Some(Self::Other),
            // A daemon's text format has the level after the time.
            _ => Self::of_level(words.next()?),
        }
    }

    fn of_level(level: &str) -> Option<Self> {
        match level {
            "INFO" => Some(Self::Info),
            "ERROR" => Some(Self::Error),
            "WARN" | "DEBUG" | "TRACE" => Some(Self::Other),
            _ => None,
        }
    }
}

/// Formats a JSON log line as its message and the remaining fields. Returns other lines unchanged.
fn message(line: &str) -> String {
    let Ok(Value::Object(log)) = serde_json::from_str(line) else { return line.trim().to_owned() };
    let fields = log.get("fields").and_then(Value::as_object).unwrap_or(&log);
    let Some(message) = fields.get("message").and_then(Value::as_str) else { return line.trim().to_owned() };
    let known = ["message", "timestamp", "level", "target", "fields", "span", "spans"];
    let mut text = message.to_owned();
    for (name, value) in fields.iter().filter(|(name, _)| !known.contains(&name.as_str())) {
        match value {
            Value::String(value) => text.push_str(&format!(", {name}: {value}")),
            other => text.push_str(&format!(", {name}: {other}")),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_complete_however_the_bytes_arrive() {
        let bytes = "first\n\n  \nsécond\r\nthi\u{1b}[31mrd\nrest".as_bytes();
        let want = ["first", "sécond", "thi\u{fffd}[31mrd", "rest"];
        for step in 1..=bytes.len() {
            let mut splitter = LineSplitter::default();
            let mut lines: Vec<_> = bytes.chunks(step).flat_map(|chunk| splitter.handle_bytes(chunk)).collect();
            lines.extend(splitter.handle_end());
            assert_eq!(lines, want, "{step} bytes at a time");
            assert_eq!(splitter.handle_end(), None);
        }
    }

    #[test]
    fn an_endless_line_takes_bounded_memory() {
        let mut splitter = LineSplitter::default();
        for _ in 0..100 {
            assert!(splitter.handle_bytes(&[b'x'; 1_000]).is_empty());
            assert!(splitter.partial.len() <= MAX_LINE);
        }
        assert_eq!(splitter.handle_bytes(b"\nnext\n").iter().map(String::len).collect::<Vec<_>>(), [MAX_LINE, 4]);
    }

    #[test]
    fn only_the_level_of_a_line_decides_its_severity() {
        for (line, want) in [
            (r#"{"level":"INFO","message":"error: none"}"#, Some(Severity::Info)),
            (r#"{"level":"WARN","message":"listening on a"}"#, Some(Severity::Other)),
            ("2026-01-01T00:00:00Z  INFO overlay: no ERROR here", Some(Severity::Info)),
            ("2026-01-01T00:00:00Z  WARN overlay: lost", Some(Severity::Other)),
            ("2026-01-01T00:00:00Z ERROR overlay: port taken", Some(Severity::Error)),
            ("error: no port", Some(Severity::Error)),
            ("warning: it lacks this:", Some(Severity::Other)),
            ("  a key", Some(Severity::Other)),
            ("errors have ended", None),
            ("listening on http://127.0.0.1:1", None),
        ] {
            assert_eq!(Severity::of(line), want, "{line}");
        }
    }

    #[test]
    fn people_are_spared_the_notes_of_sidecars() {
        for (line, program, want) in [
            ("no level", Writer::Daemon, Severity::Other),
            ("no level", Writer::Sidecar, Severity::Info),
            ("warning: a", Writer::Sidecar, Severity::Other),
        ] {
            assert_eq!(Severity::for_people(line, program), want, "{line} {program:?}");
        }
    }

    #[test]
    fn a_message_that_names_a_target_does_not_have_it() {
        for (line, want) in [
            (r#"{"level":"WARN","message":"lost","target":"a::b"}"#, true),
            (r#"{"level":"WARN","message":"a::b","target":"a"}"#, false),
            ("2026-01-01T00:00:00Z  WARN a::b: lost", true),
            ("2026-01-01T00:00:00Z  WARN a: a::b: lost", false),
        ] {
            assert_eq!(has_target(line, "a::b"), want, "{line}");
        }
    }

    #[test]
    fn the_last_message_is_the_last_error_or_line() {
        let error = |text: &str| Some(LastMessage::Error(text.to_owned()));
        let line = |text: &str| Some(LastMessage::Line(text.to_owned()));
        let table: [(&[&str], Option<LastMessage>); 7] = [
            (&[], None),
            (&["one", "two"], line("two")),
            (
                &["error: overlay.toml: line 3: not an address", "bye"],
                error("error: overlay.toml: line 3: not an address"),
            ),
            (
                &["2026-01-01T00:00:00Z ERROR overlay: port taken", "bye"],
                error("2026-01-01T00:00:00Z ERROR overlay: port taken"),
            ),
            (
                &[
                    r#"{"level":"ERROR","fields":{"message":"cannot bind","address":"127.0.0.1:1"}}"#,
                    r#"{"level":"INFO","message":"bye"}"#,
                ],
                error("cannot bind, address: 127.0.0.1:1"),
            ),
            (&[r#"{"level":"INFO","timestamp":"now","message":"flat","port":1}"#], line("flat, port: 1")),
            (&[r#"{"level":"INFO","text":"no message"}"#], line(r#"{"level":"INFO","text":"no message"}"#)),
        ];
        for (lines, want) in table {
            let mut tail = LogTail::default();
            lines.iter().for_each(|line| tail.push((*line).to_owned()));
            assert_eq!(tail.last_message(), want, "{lines:?}");
        }
    }

    #[test]
    fn the_tail_and_excerpts_are_bounded() {
        let mut tail = LogTail::default();
        tail.push("error: long gone".into());
        (0..KEPT_LINES).for_each(|n| tail.push(format!("line {n}")));
        assert_eq!((tail.0.len(), tail.last_message()), (KEPT_LINES, Some(LastMessage::Line("line 19".into()))));
        tail.push("é".repeat(MAX_EXCERPT));
        assert!(
            matches!(tail.last_message(), Some(LastMessage::Line(text)) if text.len() <= MAX_EXCERPT + '…'.len_utf8())
        );
    }
}
