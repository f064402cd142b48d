//! Where a subscription is, and the text in which applications save that.

use std::fmt;
use std::str::FromStr;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use bytes::{Buf, BufMut, Bytes};

use crate::counts::{Counts, MAX_LISTED, Serial};
use crate::identity::Incarnation;
use crate::message::{MessageId, array};

const EXACT: u8 = 1;
const HAS_LAST: u8 = 2;

/// A place in what a subscription delivers.
///
/// Without counts, its text is that of version 1, which released programs read: the time, and then the last message.
/// With counts, it is `v2.` and in base64url: the time, flags, the last message unless the counts are exact, the counts,
/// and a checksum. Without that, a damaged count could skip messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position {
    /// Where to resume without counts, in milliseconds since 1970 by this machine's clock.
    pub unix_ms: u64,
    /// The last message, and the daemon that delivered it.
    pub last: Option<(Incarnation, MessageId)>,
    /// Everything that these cover was delivered or reported.
    pub counts: Option<Counts>,
    /// Whether the counts also cover everything that was delivered or reported.
    pub is_exact: bool,
}

/// Why a text is no [`Position`].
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

    /// Passes a message. One without a number has overtaken others, so no count can say that it was delivered.
    pub(super) fn pass(&mut self, serial: Option<Serial>) {
        match (&mut self.counts, serial) {
            (Some(counts), Some(serial)) if counts.lists(serial.origin) || counts.len() < MAX_LISTED => {
                counts.raise(serial);
            }
            _ => self.is_exact = false,
        }
    }

    fn parse_version_1(text: &str) -> Option<Self> {
        let Some((unix_ms, last)) = text.split_once('.') else {
            return Some(Self::uncounted(text.parse().ok()?, None));
        };
        let (daemon, message) = last.split_once('.')?;
        let last = (daemon.to_owned().try_into().ok()?, message.parse().ok()?);
        Some(Self::uncounted(unix_ms.parse().ok()?, Some(last)))
    }

    fn parse_version_2(text: &str) -> Option<Self> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).ok()?;
        let (content, _) = bytes.split_last_chunk().filter(|(content, sum)| checksum(content) == **sum)?;
        let mut from = Bytes::copy_from_slice(content);
        let unix_ms = from.try_get_u64().ok()?;
        let flags = from.try_get_u8().ok()?;
        let last = match flags {
            0 | EXACT => None,
            HAS_LAST => Some((Incarnation(from.try_get_u64().ok()?), MessageId(array(&mut from)?))),
            _ => return None,
        };
        Some(Self { unix_ms, last, counts: Some(Counts::decode(from)?), is_exact: flags == EXACT })
    }
}

fn checksum(content: &[u8]) -> [u8; 4] {
    let [a, b, c, d, ..] = *blake3::hash(content).as_bytes();
    [a, b, c, d]
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(counts) = &self.counts else {
            write!(f, "{}", self.unix_ms)?;
            return self.last.map_or(Ok(()), |(daemon, message)| write!(f, ".{}.{message}", String::from(daemon)));
        };
        let mut bytes = Vec::with_capacity(53 + 16 * counts.len());
        bytes.put_u64(self.unix_ms);
        match (self.is_exact, self.last) {
            (true, _) => bytes.put_u8(EXACT),
            (false, None) => bytes.put_u8(0),
            (false, Some((daemon, message))) => {
                bytes.put_u8(HAS_LAST);
                bytes.put_u64(daemon.0);
                bytes.put_slice(&message.0);
            }
        }
        counts.encode(&mut bytes);
        bytes.extend(checksum(&bytes));
        write!(f, "v2.{}", BASE64_URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl FromStr for Position {
    type Err = PositionError;

    fn from_str(text: &str) -> Result<Self, PositionError> {
        let prefixed = text.strip_prefix('v').and_then(|rest| rest.split_once('.'));
        let position = match prefixed.and_then(|(version, rest)| Some((version.parse().ok()?, rest))) {
            Some((2, rest)) => Self::parse_version_2(rest),
            Some((version @ 3.., _)) => return Err(PositionError::Version(version)),
            _ => Self::parse_version_1(text),
        };
        position.ok_or(PositionError::Invalid)
    }
}
