//! An application that restarts must go on where it stopped, at any daemon. So it saves its position, as a text that
//! later releases can read too.

use std::fmt;
use std::str::FromStr;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use bytes::{Buf, BufMut, Bytes};

use crate::counts::{Counts, Serial};
use crate::identity::Incarnation;
use crate::message::{MessageId, array};

/// In a text of version 2, the counts are not exact, and there is no last message.
const INEXACT: u8 = 0;
/// The counts are exact, so the last message is not needed.
const EXACT: u8 = 1;
/// The counts are not exact, and the last message follows.
const INEXACT_WITH_LAST: u8 = 2;

/// A place in what a subscription delivers.
///
/// Its text has one of two versions:
///
/// - Without counts it has version 1, which released programs read: the time, and then the last message.
/// - With counts it has version 2: `v2.` and, in base64url, the time, a byte for the kind, the last message unless the
///   counts are exact, the counts, and a checksum. Without the checksum, a damaged count could skip messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position {
    /// Roughly where to resume without counts, in milliseconds since 1970 by this machine's clock. It proves nothing.
    pub unix_ms: u64,
    /// The daemon that delivered the last message, and that message.
    pub last: Option<(Incarnation, MessageId)>,
    /// Everything that these cover was delivered or reported.
    pub counts: Option<Counts>,
    /// Whether the counts also cover everything that was delivered or reported.
    pub is_exact: bool,
}

/// Why a text is not a [`Position`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PositionError {
    /// It is malformed.
    #[error("this is no position of a subscription")]
    Invalid,
    /// A later release wrote it.
    #[error("this position has version {0}, and this release reads versions 1 and 2")]
    Version(u32),
}

impl Position {
    /// A position without counts.
    #[must_use]
    pub const fn uncounted(unix_ms: u64, last: Option<(Incarnation, MessageId)>) -> Self {
        Self { unix_ms, last, counts: None, is_exact: false }
    }

    /// Moves the counts past a message. They stop being exact if they can't say that it was delivered: it has no number
    /// because it has overtaken others, or there is no room for its origin.
    pub(super) fn count_message(&mut self, serial: Option<Serial>, max_origins: usize) {
        if let Some(counts) = &mut self.counts
            && let Some(serial) = serial
            && (counts.lists(serial.origin) || counts.len() < max_origins)
        {
            counts.raise(serial);
        } else {
            self.is_exact = false;
        }
    }

    /// Reads `TIME` or `TIME.DAEMON.MESSAGE`.
    fn parse_version_1(text: &str) -> Option<Self> {
        let Some((unix_ms, last)) = text.split_once('.') else {
            return Some(Self::uncounted(text.parse().ok()?, None));
        };
        let (daemon, message) = last.split_once('.')?;
        let daemon = Incarnation::try_from(daemon.to_owned()).ok()?;
        let message: MessageId = message.parse().ok()?;
        Some(Self::uncounted(unix_ms.parse().ok()?, Some((daemon, message))))
    }

    /// Reads what follows `v2.`.
    fn parse_version_2(text: &str) -> Option<Self> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).ok()?;
        let (content, saved_checksum) = bytes.split_last_chunk()?;
        if checksum(content) != *saved_checksum {
            return None;
        }
        let mut from = Bytes::copy_from_slice(content);
        let unix_ms = from.try_get_u64().ok()?;
        let kind = from.try_get_u8().ok()?;
        let last = match kind {
            INEXACT | EXACT => None,
            INEXACT_WITH_LAST => {
                let daemon = Incarnation(from.try_get_u64().ok()?);
                let message = MessageId(array(&mut from)?);
                Some((daemon, message))
            }
            _ => return None,
        };
        let counts = Counts::decode(from)?;
        Some(Self { unix_ms, last, counts: Some(counts), is_exact: kind == EXACT })
    }

    fn write_version_1(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.unix_ms)?;
        if let Some((daemon, message)) = self.last {
            write!(f, ".{}.{message}", String::from(daemon))?;
        }
        Ok(())
    }

    fn write_version_2(&self, counts: &Counts, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = Vec::with_capacity(53 + 16 * counts.len());
        bytes.put_u64(self.unix_ms);
        if self.is_exact {
            bytes.put_u8(EXACT);
        } else if let Some((daemon, message)) = self.last {
            bytes.put_u8(INEXACT_WITH_LAST);
            bytes.put_u64(daemon.0);
            bytes.put_slice(&message.0);
        } else {
            bytes.put_u8(INEXACT);
        }
        counts.encode(&mut bytes);
        bytes.extend(checksum(&bytes));
        f.write_str("v2.")?;
        f.write_str(&BASE64_URL_SAFE_NO_PAD.encode(bytes))
    }
}

fn checksum(content: &[u8]) -> [u8; 4] {
    let [a, b, c, d, ..] = *blake3::hash(content).as_bytes();
    [a, b, c, d]
}

/// Splits `vN.REST` into N and REST.
fn split_version(text: &str) -> Option<(u32, &str)> {
    let (version, rest) = text.strip_prefix('v')?.split_once('.')?;
    Some((version.parse().ok()?, rest))
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.counts {
            None => self.write_version_1(f),
            Some(counts) => self.write_version_2(counts, f),
        }
    }
}

impl FromStr for Position {
    type Err = PositionError;

    fn from_str(text: &str) -> Result<Self, PositionError> {
        let position = match split_version(text) {
            Some((2, rest)) => Self::parse_version_2(rest),
            Some((version @ 3.., _)) => return Err(PositionError::Version(version)),
            _ => Self::parse_version_1(text),
        };
        position.ok_or(PositionError::Invalid)
    }
}
