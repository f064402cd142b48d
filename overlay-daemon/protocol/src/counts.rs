//! How completeness is counted. Each daemon process, an *origin*, numbers the messages that it accepts. What a daemon or
//! a subscriber has is then one count for each origin.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Serialize};

use crate::identity::Incarnation;

/// The highest number that a record may contain, so that no sum of numbers overflows.
pub const MAX_COUNT: u64 = 1 << 62;
/// Origins that a position lists, at most. Its text then stays within 2 KiB.
pub const MAX_LISTED: usize = 80;

/// One of the numbers of an origin. They begin with 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Serial {
    /// The daemon process that counts.
    pub origin: Incarnation,
    /// The number.
    pub number: u64,
}

impl Serial {
    /// Appends its encoding.
    pub fn encode(self, out: &mut impl BufMut) {
        out.put_u64(self.origin.0);
        out.put_u64(self.number);
    }

    /// Reads one from the start of `from`. None if it is cut short or invalid.
    pub fn decode(from: &mut impl Buf) -> Option<Self> {
        Some(Self { origin: Incarnation(from.try_get_u64().ok()?), number: decode_count(from)? })
    }
}

pub(crate) fn decode_count(from: &mut impl Buf) -> Option<u64> {
    from.try_get_u64().ok().filter(|count| *count <= MAX_COUNT)
}

/// For each origin, the number up to which everything is covered. An origin that is not listed has the count 0.
///
/// In JSON, it is its encoding in base64url without padding.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Counts(
    /// They are ordered by origin. A subscriber copies its counts for each message, and a map would cost more.
    Vec<Serial>,
);

impl Counts {
    /// The index of an origin, or the one at which it would be inserted.
    fn search(&self, origin: Incarnation) -> Result<usize, usize> {
        self.0.binary_search_by_key(&origin, |count| count.origin)
    }

    /// The count of an origin.
    #[must_use]
    pub fn get(&self, origin: Incarnation) -> u64 {
        self.search(origin).map_or(0, |index| self.0[index].number)
    }

    /// Whether an origin is listed, even with the count 0.
    #[must_use]
    pub fn lists(&self, origin: Incarnation) -> bool {
        self.search(origin).is_ok()
    }

    /// Whether the count of its origin has reached this number.
    #[must_use]
    pub fn covers(&self, serial: Serial) -> bool {
        self.get(serial.origin) >= serial.number
    }

    /// Lists the origin with at least this count.
    pub fn raise(&mut self, serial: Serial) {
        match self.search(serial.origin) {
            Ok(index) => self.0[index] = serial.max(self.0[index]),
            Err(index) => self.0.insert(index, serial),
        }
    }

    /// Keeps only the origins for which `keeps` is true.
    pub fn retain(&mut self, mut keeps: impl FnMut(Serial) -> bool) {
        self.0.retain(|count| keeps(*count));
    }

    /// Each origin with its count.
    pub fn iter(&self) -> impl Iterator<Item = Serial> {
        self.0.iter().copied()
    }

    /// The number of listed origins.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether no origin is listed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Writes 16 bytes for each origin.
    pub fn encode(&self, out: &mut impl BufMut) {
        self.iter().for_each(|serial| serial.encode(out));
    }

    /// Reads all of `from`. None if it is malformed, or lists no origin or more than [`MAX_LISTED`].
    #[must_use]
    pub fn decode(mut from: Bytes) -> Option<Self> {
        if !(1..=MAX_LISTED).contains(&from.len().div_ceil(16)) {
            return None;
        }
        std::iter::from_fn(|| from.has_remaining().then(|| Serial::decode(&mut from))).collect()
    }
}

impl FromIterator<Serial> for Counts {
    fn from_iter<T: IntoIterator<Item = Serial>>(serials: T) -> Self {
        let mut counts = Self::default();
        serials.into_iter().for_each(|serial| counts.raise(serial));
        counts
    }
}

impl From<Counts> for String {
    fn from(counts: Counts) -> Self {
        let mut bytes = Vec::new();
        counts.encode(&mut bytes);
        BASE64_URL_SAFE_NO_PAD.encode(bytes)
    }
}

impl TryFrom<String> for Counts {
    type Error = &'static str;
    fn try_from(text: String) -> Result<Self, Self::Error> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).ok();
        bytes.and_then(|bytes| Self::decode(bytes.into())).ok_or("these are no counts")
    }
}

/// Why a daemon or a subscription is not current: it may lack messages that were accepted more than 10 s ago.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// The daemon still fetches the messages from before its start.
    Starting = 1,
    /// The daemon reaches none of its peers.
    Isolated = 2,
    /// Two daemons that can confirm each other's messages are both out of reach.
    Partition = 3,
    // 4 is reserved.
    /// Messages are known to exist, and have not come yet.
    Behind = 5,
    /// The subscription's position names an origin that the daemon does not know.
    UnknownPosition = 6,
    /// The client has no session, or its daemon does not answer. No daemon says this.
    Disconnected = 7,
}

impl Cause {
    /// All causes.
    pub const ALL: [Self; 6] =
        [Self::Starting, Self::Isolated, Self::Partition, Self::Behind, Self::UnknownPosition, Self::Disconnected];

    /// Its name in JSON and in the labels of metrics.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Isolated => "isolated",
            Self::Partition => "partition",
            Self::Behind => "behind",
            Self::UnknownPosition => "unknown_position",
            Self::Disconnected => "disconnected",
        }
    }

    /// What it means, for people.
    #[must_use]
    pub const fn detail(self) -> &'static str {
        match self {
            Self::Starting => "the daemon has just started, and lacks earlier messages",
            Self::Isolated => "the daemon reaches none of its peers",
            Self::Partition => "two or more daemons are out of reach, and may be accepting messages",
            Self::Behind => "there may be messages that have not arrived yet",
            Self::UnknownPosition => "the position is from daemons that this daemon has not heard of",
            Self::Disconnected => "no daemon answers",
        }
    }
}
