//! One version of one key: a value, or a tombstone.
//!
//! A daemon holds millions of entries and sends each to many readers. So an entry is one shared allocation, in the form
//! in which it travels:
//!
//! | stamp | kind | length of the key | length of the content type | key | content type | content |
//! | --- | --- | --- | --- | --- | --- | --- |
//! | 24 bytes | 1 | 1 | 1 | | | the rest |
//!
//! The *stamp* is the entry's version, and the time at which it expires or became a tombstone. A draft's stamp has only
//! its lifetime.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use bytes::Bytes;

use super::targets::is_spared;
use crate::footprint::in_arc;
use crate::frame::CHUNK_BYTES;
use crate::identity::{MAX_TOPIC_BYTES, TopicFilter};
use crate::object::ObjectName;

/// The most bytes that an entry holds itself. Larger content is an object.
pub const MAX_CONTENT_BYTES: usize = CHUNK_BYTES;
/// The most bytes of a content type.
pub const MAX_CONTENT_TYPE_BYTES: usize = 255;
/// The expiry time, `Stamp::at_ms`, of a value that never expires.
pub const NEVER: u64 = u64::MAX;

/// The bytes of a [`Stamp`], with which an entry begins.
pub(crate) const STAMP_BYTES: usize = 24;
const KIND_INDEX: usize = STAMP_BYTES;
const KEY_LENGTH_INDEX: usize = STAMP_BYTES + 1;
const TYPE_LENGTH_INDEX: usize = STAMP_BYTES + 2;
/// The bytes before the key.
const HEAD_BYTES: usize = STAMP_BYTES + 3;
/// A bit in the byte of the kind. It says that the writer has chosen no lifetime, so that `values.maxLifetime` applies.
/// If such a value has a source, its expiry makes it `Kind::Forgotten`: the source never meant it to end.
const DEFAULT_LIFETIME: u8 = 0x80;
/// The bytes of an object's name and size.
const OBJECT_BYTES: usize = 40;
/// The nominal size of an entry besides its bytes.
const OVERHEAD_BYTES: u64 = 112;
/// The bits of a clock that count writes within a millisecond.
const COUNTER_BITS: u32 = 16;

/// A tombstone has a *remark* in place of a content type. This remark says that the value's content is lost. It is
/// followed by the time until which the key is unknown.
const LOST_REMARK: &str = "lost until ";

/// Orders the writes to a key: the higher one wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version {
    /// A hybrid logical clock: milliseconds since 1970, and a counter.
    #[doc(hidden)]
    pub clock: u64,
    /// A hash of the request and its content. It breaks ties, and identifies a request that is repeated.
    #[doc(hidden)]
    pub tag: u64,
}

impl Version {
    /// The first clock of a millisecond.
    #[doc(hidden)]
    pub fn clock_at(unix_ms: u64) -> u64 {
        unix_ms.saturating_mul(1 << COUNTER_BITS)
    }

    /// The millisecond of a clock.
    #[doc(hidden)]
    pub fn ms_of(clock: u64) -> u64 {
        clock >> COUNTER_BITS
    }

    /// The 32 hexadecimal digits of its text, without an allocation. It is public for the sidecar's JSON output.
    #[doc(hidden)]
    #[must_use]
    pub fn digits(self) -> [u8; 32] {
        let number = u128::from(self.clock) << 64 | u128::from(self.tag);
        std::array::from_fn(|index| {
            let digit = (number >> (124 - 4 * index)) & 0xf;
            b"0123456789abcdef"[digit as usize]
        })
    }

    /// When it was written, in milliseconds since 1970.
    #[must_use]
    pub fn unix_ms(self) -> u64 {
        Self::ms_of(self.clock)
    }
}

/// 32 hexadecimal digits, which sort like the versions.
impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(str::from_utf8(&self.digits()).unwrap_or_default())
    }
}

/// A text is not a [`Version`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a version has 32 hexadecimal digits")]
#[non_exhaustive]
pub struct InvalidVersion;

impl FromStr for Version {
    type Err = InvalidVersion;

    fn from_str(text: &str) -> Result<Self, InvalidVersion> {
        let digits = text.trim();
        if digits.len() != 32 || !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return Err(InvalidVersion);
        }
        let number = |digits| u64::from_str_radix(digits, 16).map_err(|_| InvalidVersion);
        let (clock, tag) = digits.split_at(16);
        Ok(Self { clock: number(clock)?, tag: number(tag)? })
    }
}

/// What a daemon adds to a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    /// The version.
    pub version: Version,
    /// When a value ends, or when a tombstone began, in milliseconds since 1970. In a draft, it is the lifetime or 0.
    pub at_ms: u64,
}

impl Stamp {
    /// Encodes it as it stands in an entry.
    pub fn encode(self) -> [u8; STAMP_BYTES] {
        let mut bytes = [0; STAMP_BYTES];
        let numbers = [self.version.clock, self.version.tag, self.at_ms].map(u64::to_be_bytes);
        bytes.copy_from_slice(numbers.as_flattened());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Self {
        let (numbers, _) = bytes.as_chunks();
        let number = |index: usize| numbers.get(index).copied().map_or(0, u64::from_be_bytes);
        Self { version: Version { clock: number(0), tag: number(1) }, at_ms: number(2) }
    }
}

/// What an entry says about its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The entry has the content.
    Bytes,
    /// The entry names an object, which is the content.
    Object,
    /// A writer has deleted the key.
    Deleted,
    /// The lifetime of the value has ended.
    Expired,
    /// The mesh has lost the key's value, although no writer has deleted it. For example, the value's object is lost,
    /// or the value has reached the default lifetime. The key may still exist at its source.
    Forgotten,
}

impl Kind {
    /// All kinds in the order of their declaration, so that the index is the kind's byte in an entry.
    pub(crate) const ALL: [Self; 5] = [Self::Bytes, Self::Object, Self::Deleted, Self::Expired, Self::Forgotten];
}

/// A value, a tombstone, or the mark that a prefix is complete. The key of a mark is the prefix with its `*`.
#[derive(Clone, PartialEq, Eq)]
pub struct Entry(Arc<[u8]>);

impl Entry {
    /// A draft. None if the key, the content type or the content is not valid.
    #[must_use]
    pub fn new(kind: Kind, key: &str, content_type: &str, content: &[u8], ttl_ms: Option<u64>) -> Option<Self> {
        let head = [kind as u8, key.len().try_into().ok()?, content_type.len().try_into().ok()?];
        let stamp = Stamp { at_ms: ttl_ms.unwrap_or(0), ..Stamp::default() }.encode();
        Self::decode(&[&stamp, &head[..], key.as_bytes(), content_type.as_bytes(), content].concat())
    }

    /// The content of an entry of [`Kind::Object`].
    #[must_use]
    pub fn object_content(name: ObjectName, size: u64) -> Vec<u8> {
        [&name.0[..], &size.to_be_bytes()].concat()
    }

    /// Validates and copies an encoded entry. The accessors rely on these checks when they index the bytes.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let ([.., kind, key_bytes, type_bytes], rest) = bytes.split_first_chunk::<HEAD_BYTES>()?;
        let (key, rest) = rest.split_at_checked((*key_bytes).into())?;
        let (content_type, content) = rest.split_at_checked((*type_bytes).into())?;
        let key = str::from_utf8(key).ok()?;
        // Only the last character may be `*`, as in the key of a mark or a cutoff.
        let stem = key.strip_suffix('*').unwrap_or(key);
        let is_key_valid =
            (1..=MAX_TOPIC_BYTES).contains(&key.len()) && !stem.contains(|c: char| c.is_control() || c == '*');
        let is_type_printable = content_type.iter().all(|byte| (b' '..=b'~').contains(byte));
        let is_content_valid = match Kind::ALL.get(usize::from(kind & !DEFAULT_LIFETIME))? {
            Kind::Bytes => content.len() <= MAX_CONTENT_BYTES,
            Kind::Object => content.len() == OBJECT_BYTES,
            Kind::Deleted | Kind::Expired | Kind::Forgotten => content.is_empty(),
        };
        (is_key_valid && is_type_printable && is_content_valid).then(|| Self(bytes.into()))
    }

    /// The entry as records carry it.
    pub fn encoded(&self) -> &[u8] {
        &self.0
    }

    /// A copy with another stamp.
    #[must_use]
    pub fn stamped(&self, stamp: Stamp) -> Self {
        Self([&stamp.encode(), &self.0[STAMP_BYTES..]].concat().into())
    }

    /// The lifetime that the writer of a draft has chosen, or 0.
    pub fn draft_ttl_ms(&self) -> u64 {
        self.stamp().at_ms
    }

    /// The entry that a draft becomes. Its lifetime begins at `start_ms`, and is `max_ttl_ms` unless it has its own.
    pub fn written(&self, version: Version, start_ms: u64, max_ttl_ms: u64) -> Self {
        let mut kind = self.kind() as u8;
        let mut ttl_ms = self.draft_ttl_ms();
        // A tombstone has no lifetime: its `at_ms` is the time at which it began.
        if self.is_tombstone() {
            ttl_ms = 0;
        } else if ttl_ms == 0 {
            ttl_ms = max_ttl_ms;
            kind |= DEFAULT_LIFETIME;
        }
        let stamp = Stamp { version, at_ms: start_ms.saturating_add(ttl_ms) };
        Self([&stamp.encode()[..], &[kind], &self.0[KEY_LENGTH_INDEX..]].concat().into())
    }

    /// A tombstone for this entry's key. The remark takes the place of the content type, and must fit in 255 bytes.
    fn tombstone(&self, kind: Kind, stamp: Stamp, remark: &str) -> Self {
        let head = [kind as u8, self.0[KEY_LENGTH_INDEX], u8::try_from(remark.len()).unwrap_or(0)];
        Self([&stamp.encode()[..], &head, self.key_bytes(), remark.as_bytes()].concat().into())
    }

    /// A tombstone with the version of this entry, as when a value expires. At the same version a tombstone wins, so it
    /// replaces this value and no later one.
    pub fn ended(&self, kind: Kind, at_ms: u64) -> Self {
        self.tombstone(kind, Stamp { at_ms, ..self.stamp() }, "")
    }

    /// A tombstone with the version of this entry, and a short remark on why the mesh has lost it.
    pub fn forgotten(&self, at_ms: u64, remark: &str) -> Self {
        self.tombstone(Kind::Forgotten, Stamp { at_ms, ..self.stamp() }, remark)
    }

    /// The remark of a tombstone, which may be empty.
    pub(crate) fn remark(&self) -> &str {
        self.content_type()
    }

    /// The tombstone of a value whose content is lost at `at_ms`. Its key is unknown until `until_ms`.
    pub fn lost(&self, at_ms: u64, until_ms: u64) -> Self {
        self.forgotten(at_ms, &format!("{LOST_REMARK}{until_ms}"))
    }

    /// Whether it stands for a value that nobody has meant to end: no daemon has its object any more, or amnesia has
    /// purged it.
    pub fn is_lost_content(&self) -> bool {
        self.lost_until_ms().is_some()
    }

    /// For the tombstone of a lost content, the time until which readers see the key as unknown and not as absent. The
    /// tombstone is kept until then.
    pub fn lost_until_ms(&self) -> Option<u64> {
        if self.kind() != Kind::Forgotten {
            return None;
        }
        self.remark().strip_prefix(LOST_REMARK)?.parse().ok()
    }

    /// A tombstone that supersedes this entry, and has at least this clock.
    ///
    /// Unlike in `ended`, the tag is raised. So the result wins even if this entry is itself a tombstone.
    pub fn superseding_tombstone(&self, kind: Kind, clock: u64, at_ms: u64) -> Self {
        let own = self.version();
        let version = Version { clock: clock.max(own.clock), tag: own.tag.saturating_add(1) };
        self.tombstone(kind, Stamp { version, at_ms }, "")
    }

    /// The tombstone that a replace with the clock `cutoff` leaves of this entry. None if the replace does not delete
    /// the entry, because the entry is not older, is already deleted or expired, or is a mark.
    ///
    /// The tombstone's clock is just below the cutoff, so that it loses to the replace's own value for the key.
    pub fn cut_off(&self, cutoff: u64, at_ms: u64) -> Option<Self> {
        let is_deleted = self.version().clock < cutoff && self.may_have_value() && !self.is_mark();
        is_deleted.then(|| self.superseding_tombstone(Kind::Deleted, cutoff - 1, at_ms))
    }

    /// Like [`Self::cut_off`], for a client, which has cutoffs in the form of [`Self::of_cutoff`].
    ///
    /// None if this entry is outside the cutoff's prefix, or is a target that the cutoff spares.
    pub(crate) fn cut_off_by(&self, cutoff: &Self) -> Option<Self> {
        let prefix = cutoff.key_bytes().strip_suffix(b"*")?;
        if !self.key_bytes().starts_with(prefix) || is_spared(self.key_bytes(), cutoff.key()) {
            return None;
        }
        self.cut_off(cutoff.version().clock, cutoff.stamp().at_ms)
    }

    /// Whether readers may have a value for this key. That includes a forgotten key, since watchers get no event for it
    /// and keep their last value.
    pub(crate) fn may_have_value(&self) -> bool {
        !matches!(self.kind(), Kind::Deleted | Kind::Expired)
    }

    /// A cutoff in the form in which clients get it: a deletion whose key is the prefix with its `*`.
    pub fn of_cutoff(prefix: &TopicFilter, clock: u64) -> Option<Self> {
        let stamp = Stamp { version: Version { clock, tag: 0 }, at_ms: Version::ms_of(clock) };
        Some(Self::new(Kind::Deleted, prefix.as_str(), "", &[], None)?.stamped(stamp))
    }

    /// Its version and time.
    #[must_use]
    pub fn stamp(&self) -> Stamp {
        Stamp::decode(&self.0)
    }

    /// Its version.
    #[must_use]
    pub fn version(&self) -> Version {
        self.stamp().version
    }

    /// Whether it replaces `other`. A tombstone replaces the value of the same version.
    #[must_use]
    pub fn supersedes(&self, other: &Self) -> bool {
        (self.version(), self.is_tombstone()) > (other.version(), other.is_tombstone())
    }

    /// What it says about its key.
    #[must_use]
    pub fn kind(&self) -> Kind {
        Kind::ALL.get(usize::from(self.0[KIND_INDEX] & !DEFAULT_LIFETIME)).copied().unwrap_or(Kind::Forgotten)
    }

    /// Whether the key has no value.
    #[must_use]
    pub fn is_tombstone(&self) -> bool {
        !matches!(self.kind(), Kind::Bytes | Kind::Object)
    }

    /// Whether it is a value whose lifetime has ended.
    pub fn has_expired(&self, now_ms: u64) -> bool {
        !self.is_tombstone() && self.stamp().at_ms <= now_ms
    }

    /// Whether it has `values.maxLifetime` because its writer has chosen no lifetime.
    pub fn has_default_lifetime(&self) -> bool {
        self.0[KIND_INDEX] & DEFAULT_LIFETIME != 0
    }

    /// Whether it may have the lifetime that amnesia imposes, which is `imposed_ttl_ms`.
    ///
    /// A much shorter default comes from a `values.maxLifetime` that somebody has chosen. The comparison is loose, because a
    /// version may be ahead of the time at which its lifetime began.
    pub fn may_have_imposed_lifetime(&self, imposed_ttl_ms: u64) -> bool {
        let Stamp { version, at_ms } = self.stamp();
        self.has_default_lifetime() && at_ms != NEVER && at_ms.saturating_sub(version.unix_ms()) >= imposed_ttl_ms / 2
    }

    /// Whether its key is a prefix. In a daemon's table, such an entry is a mark or a mark's tombstone. In an update
    /// for a client, it is a cutoff.
    pub fn is_mark(&self) -> bool {
        self.key_bytes().ends_with(b"*")
    }

    /// Whether a filter, which is a key or a prefix, selects this entry. No filter selects a mark, which is no value.
    #[must_use]
    pub fn matches(&self, filter: &TopicFilter) -> bool {
        match filter.prefix() {
            Some(prefix) => self.key_bytes().starts_with(prefix.as_bytes()) && !self.is_mark(),
            None => self.key_bytes() == filter.as_str().as_bytes(),
        }
    }

    fn key_end(&self) -> usize {
        HEAD_BYTES + usize::from(self.0[KEY_LENGTH_INDEX])
    }

    fn content_start(&self) -> usize {
        self.key_end() + usize::from(self.0[TYPE_LENGTH_INDEX])
    }

    /// The key, without a check that it is text.
    pub fn key_bytes(&self) -> &[u8] {
        &self.0[HEAD_BYTES..self.key_end()]
    }

    /// Its key.
    #[must_use]
    pub fn key(&self) -> &str {
        str::from_utf8(self.key_bytes()).unwrap_or_default()
    }

    /// Its content type, which may be empty.
    #[must_use]
    pub fn content_type(&self) -> &str {
        str::from_utf8(&self.0[self.key_end()..self.content_start()]).unwrap_or_default()
    }

    /// Its content, or the name and size of its object.
    #[must_use]
    pub fn content(&self) -> &[u8] {
        &self.0[self.content_start()..]
    }

    /// [`Self::content`] without a copy.
    #[must_use]
    pub fn shared_content(&self) -> Bytes {
        Bytes::from_owner(Arc::clone(&self.0)).slice(self.content_start()..)
    }

    /// The name and size of the object that is its content.
    #[must_use]
    pub fn object(&self) -> Option<(ObjectName, u64)> {
        if self.kind() != Kind::Object {
            return None;
        }
        let (name, size) = self.content().split_first_chunk()?;
        Some((ObjectName(*name), u64::from_be_bytes(size.try_into().ok()?)))
    }

    /// The object that holds the content of a large value.
    pub fn object_name(&self) -> Option<ObjectName> {
        self.object().map(|(name, _size)| name)
    }

    /// The memory of its bytes, which all clones share.
    pub(crate) fn footprint(&self) -> u64 {
        in_arc(self.0.len())
    }

    /// Its nominal size, by which the limits for values count it.
    pub fn memory(&self) -> u64 {
        OVERHEAD_BYTES + self.0.len() as u64
    }
}

/// The content may be a secret, and is not shown.
impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {:?} {}", self.kind(), self.key(), self.version())
    }
}
