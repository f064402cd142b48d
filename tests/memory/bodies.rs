//! What clients keep of a response. A crowd receives hundreds of megabytes, so it only counts or hashes them.

use std::io::BufRead;

use anyhow::{Result, bail};

use crate::exchange::Body;

impl Body for Vec<u8> {
    fn extend(&mut self, bytes: &[u8]) -> Result<()> {
        self.extend_from_slice(bytes);
        Ok(())
    }
}

/// The last bytes of a body.
#[derive(Default)]
pub(crate) struct Tail(Vec<u8>);

impl Tail {
    const KEPT_BYTES: usize = 512;

    pub(crate) fn has(&self, text: &str) -> bool {
        memchr::memmem::find(&self.0, text.as_bytes()).is_some()
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}

impl Body for Tail {
    fn extend(&mut self, bytes: &[u8]) -> Result<()> {
        self.0.extend_from_slice(bytes);
        self.0.drain(..self.0.len().saturating_sub(Self::KEPT_BYTES));
        Ok(())
    }
}

/// The hash of a body, or of its end.
#[derive(Clone, Default)]
pub(crate) struct Digest {
    /// Hashing begins after the first such byte. None once it has begun.
    delimiter: Option<u8>,
    hasher: blake3::Hasher,
}

impl Digest {
    /// Hashes the values of a list, and leaves out the members before them, which may change at any time.
    pub(crate) fn of_list() -> Self {
        Self { delimiter: Some(b'['), ..Self::default() }
    }

    pub(crate) fn hash(&self) -> blake3::Hash {
        self.hasher.finalize()
    }
}

impl Body for Digest {
    fn extend(&mut self, mut bytes: &[u8]) -> Result<()> {
        if let Some(delimiter) = self.delimiter {
            let Some(position) = bytes.iter().position(|byte| *byte == delimiter) else { return Ok(()) };
            bytes = &bytes[position + 1..];
            self.delimiter = None;
        }
        self.hasher.update(bytes);
        Ok(())
    }
}

/// What a subscriber has received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    pub(crate) messages: usize,
    pub(crate) gaps: usize,
}

/// Counts server-sent events. An `error` event, which ends a subscription, fails the case.
#[derive(Default)]
pub(crate) struct Events {
    pub(crate) tally: Tally,
    /// The id of the last whole event, and the tally at its end.
    pub(crate) position: Option<String>,
    tally_at_position: Tally,
    /// The id of the event that is arriving.
    id: Option<String>,
    /// The beginning of the line that is arriving.
    line: Vec<u8>,
    /// The name of the event that is arriving, which is empty if it has none.
    name: Vec<u8>,
}

impl Events {
    /// Enough for the cause in an `error` event.
    const KEPT_BYTES: usize = 1024;

    /// What a client keeps when its response is cut off.
    pub(crate) fn resumed(&self) -> Self {
        let tally = self.tally_at_position;
        Self { tally, position: self.position.clone(), tally_at_position: tally, ..Self::default() }
    }

    fn end_line(&mut self) -> Result<()> {
        match self.line.as_slice() {
            [b'd', ..] => match self.name.as_slice() {
                b"" | b"message" => self.tally.messages += 1,
                b"gap" => self.tally.gaps += 1,
                _ => bail!("a subscription has ended with {}", String::from_utf8_lossy(&self.line)),
            },
            [b'e', ..] => self.name = self.line.trim_ascii_end()["event: ".len()..].to_vec(),
            [b'i', ..] => self.id = Some(String::from_utf8(self.line.trim_ascii_end()["id: ".len()..].to_vec())?),
            [b'\n'] => {
                self.name.clear();
                if self.id.is_some() {
                    self.position = self.id.take();
                    self.tally_at_position = self.tally;
                }
            }
            _ => {}
        }
        self.line.clear();
        Ok(())
    }
}

impl Body for Events {
    fn extend(&mut self, mut bytes: &[u8]) -> Result<()> {
        while !bytes.is_empty() {
            let unread = bytes;
            let length = bytes.skip_until(b'\n')?;
            self.line.extend_from_slice(&unread[..length.min(Self::KEPT_BYTES - self.line.len())]);
            if unread[length - 1] == b'\n' {
                self.end_line()?;
            }
        }
        Ok(())
    }
}
