//! Reads the messages to publish from an argument, a file or standard input.

use std::io;
use std::path::Path;

use bytes::{Bytes, BytesMut};
use overlay_protocol::frame::{CHUNK_BYTES, MAX_MESSAGE_BYTES};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, BufReader};

use super::async_file::{self, FileReader};
use super::error::CliError;
use super::stable_file::StableFile;
use super::text_reader;

/// A message to publish.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct InputMessage {
    /// What errors call the message, such as `line 3`.
    pub(super) label: String,
    /// Its content. `None` if that is too large to publish.
    pub(super) payload: Option<Bytes>,
}

/// Collects the parts of a payload. Once it is too large to publish, nothing is kept.
#[derive(Default)]
struct PayloadBuilder {
    bytes: BytesMut,
    is_oversized: bool,
    /// Whether the line so far ends with a CR, which is not in `bytes` yet: it may be the start of CRLF.
    has_pending_cr: bool,
}

impl PayloadBuilder {
    fn add(&mut self, part: &[u8]) {
        if self.is_oversized || self.bytes.len() + part.len() > MAX_MESSAGE_BYTES {
            self.bytes = BytesMut::new();
            self.is_oversized = true;
        } else {
            self.bytes.extend_from_slice(part);
        }
    }

    /// Adds a part of a line, without its LF. A CR at its end counts only if more of the line follows.
    fn add_to_line(&mut self, part: &[u8]) {
        if part.is_empty() {
            return;
        }
        if self.has_pending_cr {
            self.add(b"\r");
        }
        let without_cr = part.strip_suffix(b"\r");
        self.has_pending_cr = without_cr.is_some();
        self.add(without_cr.unwrap_or(part));
    }

    fn is_empty(&self) -> bool {
        self.bytes.is_empty() && !self.is_oversized
    }

    fn take(&mut self) -> Option<Bytes> {
        let Self { bytes, is_oversized, .. } = std::mem::take(self);
        (!is_oversized).then(|| bytes.freeze())
    }
}

/// How an input is split into messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Split {
    /// The whole input is one message.
    None,
    /// Each line is a message, without its LF or CRLF.
    Lines,
}

/// A source of messages.
pub(super) struct Input {
    name: String,
    /// `None` after the end of the input.
    reader: Option<Box<dyn AsyncBufRead + Unpin>>,
    split: Split,
    payload: PayloadBuilder,
    /// Whether the present line was returned as too large, so that its rest must be skipped.
    is_skipping_line: bool,
    /// Whether an empty input is one empty message, and not a mistake.
    may_be_empty: bool,
    /// Messages returned so far.
    count: u64,
}

impl Input {
    /// Publishes the text of an argument.
    pub(super) fn argument(text: String) -> Self {
        Self::new("the argument".into(), io::Cursor::new(text.into_bytes()), Split::None)
    }

    /// Publishes standard input. If a shell has connected it to a file, the rule of [`Self::file`] holds.
    pub(super) async fn stdin(split: Split) -> Result<Self, CliError> {
        let name = "standard input".to_owned();
        let failed = |source| CliError::Input { name: name.clone(), source };
        let input = if split == Split::Lines {
            let file = FileReader::new(async_file::stdin().map_err(failed)?);
            Self::new(name, BufReader::new(file), split)
        } else {
            let file = StableFile::stdin().await.map_err(failed)?;
            Self::new(name, BufReader::with_capacity(CHUNK_BYTES, file), split)
        };
        Ok(Self { may_be_empty: false, ..input })
    }

    /// Publishes a file. As one message it must not change while it is read. Lines may be added, as to a log.
    pub(super) async fn file(path: &Path, split: Split) -> Result<Self, CliError> {
        let name = path.display().to_string();
        let failed = |source| CliError::Input { name: name.clone(), source };
        if split == Split::Lines {
            let file = FileReader::new(async_file::open(path).await.map_err(failed)?);
            return Ok(Self::new(name, BufReader::with_capacity(CHUNK_BYTES, file), split));
        }
        let file = StableFile::open(path).await.map_err(failed)?;
        Ok(Self::new(name, BufReader::with_capacity(CHUNK_BYTES, file), split))
    }

    fn new(name: String, reader: impl AsyncBufRead + Unpin + 'static, split: Split) -> Self {
        Self {
            name,
            reader: Some(Box::new(reader)),
            split,
            payload: PayloadBuilder::default(),
            is_skipping_line: false,
            may_be_empty: true,
            count: 0,
        }
    }

    /// Decodes the input if it begins with a byte order mark. The limit of a message then applies to the result.
    pub(super) fn decoded(mut self) -> Self {
        if let Some(reader) = self.reader.take() {
            self.reader = Some(Box::new(text_reader::decoded(reader)));
        }
        self
    }

    /// Reads the next message. Returns `None` at the end of the input. Cancel safe.
    pub(super) async fn next(&mut self) -> Result<Option<InputMessage>, CliError> {
        self.read().await.map_err(|source| CliError::Input { name: self.name.clone(), source })
    }

    async fn read(&mut self) -> io::Result<Option<InputMessage>> {
        while let Some(reader) = &mut self.reader {
            let part = reader.fill_buf().await?;
            if part.is_empty() {
                self.reader = None;
                if self.split == Split::None && self.payload.is_empty() && !self.may_be_empty {
                    let message = "it is empty. To publish an empty message, pass '' as an argument";
                    return Err(io::Error::new(io::ErrorKind::UnexpectedEof, message));
                }
                // With lines, an empty rest is no message.
                let is_message = self.split == Split::None || !self.payload.is_empty();
                return Ok(is_message.then(|| self.finish()));
            }
            let newline = if self.split == Split::Lines { part.iter().position(|byte| *byte == b'\n') } else { None };
            let consumed = newline.map_or(part.len(), |at| at + 1);
            if self.is_skipping_line {
                reader.consume(consumed);
                self.is_skipping_line = newline.is_none();
                continue;
            }
            match self.split {
                Split::None => self.payload.add(part),
                Split::Lines => self.payload.add_to_line(&part[..newline.unwrap_or(part.len())]),
            }
            reader.consume(consumed);
            // Return an oversized message at once, since its end may never come through a pipe.
            if self.payload.is_oversized {
                match self.split {
                    Split::None => self.reader = None,
                    Split::Lines => self.is_skipping_line = newline.is_none(),
                }
                return Ok(Some(self.finish()));
            }
            if newline.is_some() {
                return Ok(Some(self.finish()));
            }
        }
        Ok(None)
    }

    fn finish(&mut self) -> InputMessage {
        self.count += 1;
        let label = match self.split {
            Split::None => "the message".to_owned(),
            Split::Lines => format!("line {}", self.count),
        };
        InputMessage { label, payload: self.payload.take() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn payloads(text: &'static [u8], split: Split, buffer: usize) -> Vec<Option<Bytes>> {
        let mut input = Input::new("test".into(), BufReader::with_capacity(buffer, text), split);
        let mut payloads = Vec::new();
        while let Some(message) = input.next().await.unwrap() {
            payloads.push(message.payload);
        }
        payloads
    }

    /// Whatever the size of each read.
    #[tokio::test]
    async fn inputs_become_messages() {
        for (text, split, expected) in [
            (&b""[..], Split::None, vec![""]),
            (b"", Split::Lines, vec![]),
            (b"a\nb\n", Split::None, vec!["a\nb\n"]),
            (b"a\nb\n", Split::Lines, vec!["a", "b"]),
            (b"a\n\nb", Split::Lines, vec!["a", "", "b"]),
            (b"a\r\n", Split::None, vec!["a\r\n"]),
            (b"a\r\n\r\nb\rc\r\r\nd\r", Split::Lines, vec!["a", "", "b\rc\r", "d"]),
        ] {
            for buffer in [1, 2, 64] {
                let expected: Vec<_> = expected.iter().map(|text| Some(Bytes::from_static(text.as_bytes()))).collect();
                assert_eq!(payloads(text, split, buffer).await, expected, "{text:?} {split:?}, buffer of {buffer}");
            }
        }
    }

    /// I-9: of more than 1 MiB, nothing is kept.
    #[tokio::test]
    async fn an_oversized_input_has_no_payload() {
        let text: &'static [u8] = vec![7; MAX_MESSAGE_BYTES + 1].leak();
        assert!(
            matches!(&payloads(&text[1..], Split::None, CHUNK_BYTES).await[..], [Some(bytes)] if bytes.len() == MAX_MESSAGE_BYTES)
        );
        assert_eq!(payloads(text, Split::None, CHUNK_BYTES).await, [None]);
    }

    #[test]
    fn an_oversized_input_ends_although_its_pipe_is_open() {
        use futures::FutureExt;
        use tokio::io::AsyncReadExt;

        let (_writer, open_pipe) = tokio::io::duplex(1);
        let text = io::Cursor::new(vec![7; MAX_MESSAGE_BYTES + 1]);
        let mut input = Input::new("test".into(), BufReader::new(text.chain(open_pipe)), Split::None);
        let mut next = || input.next().now_or_never().expect("it waits for more input").unwrap();
        assert_eq!(next().unwrap().payload, None);
        assert_eq!(next(), None);
    }

    #[tokio::test]
    async fn an_oversized_line_is_reported_before_its_end_and_the_next_line_follows() {
        use futures::FutureExt;
        use tokio::io::{AsyncReadExt, AsyncWriteExt};

        let (mut writer, open_pipe) = tokio::io::duplex(64);
        let text = io::Cursor::new(vec![7; MAX_MESSAGE_BYTES + 1]);
        let mut input = Input::new("test".into(), BufReader::new(text.chain(open_pipe)), Split::Lines);
        let oversized = input.next().now_or_never().expect("it waits for the end of the line").unwrap();
        assert_eq!(oversized, Some(InputMessage { label: "line 1".into(), payload: None }));

        writer.write_all(b"its rest\nnext\n").await.unwrap();
        drop(writer);
        let next = InputMessage { label: "line 2".into(), payload: Some(Bytes::from_static(b"next")) };
        assert_eq!(input.next().await.unwrap(), Some(next));
        assert_eq!(input.next().await.unwrap(), None);
    }
}
