//! What a message is: its envelope, its id and its chunks.

use std::fmt;
use std::str::FromStr;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::frame::{CHUNK_BYTES, MAX_MESSAGE_BYTES};
use crate::identity::Incarnation;
use crate::identity::{MAX_TOPIC_BYTES, TenantId, Topic};

/// A BLAKE3-256 digest.
pub type Digest = [u8; 32];

/// Bytes of [`Envelope::headers`], at most.
pub const MAX_HEADERS_BYTES: usize = 1_024;
/// Bytes of the longest encoded [`Origin`] and [`Envelope`].
pub(crate) const MAX_ENVELOPE: usize = 16 + 1 + 1 + MAX_TOPIC_BYTES + 16 + 8 + 32 + 2 + MAX_HEADERS_BYTES + 4 + 32;

/// Separates message ids from every other use of BLAKE3.
const ID_DOMAIN: &[u8] = b"rustyonions.io overlay message id v2";
const PUBLISHER_DOMAIN: &[u8] = b"rustyonions.io overlay publisher id v1";

/// How [`MessageId::given_up`] begins. Nobody can find a message whose hash does.
const GIVEN_UP: [u8; 24] = [0xff; 24];

/// A message's name: a hash of its tenant and envelope.
///
/// Written as 64 hexadecimal digits.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct MessageId(pub Digest);

impl MessageId {
    /// What [`Envelope::previous`] says in a publisher's first message on a topic.
    pub const NONE: Self = Self([0; 32]);

    /// Stands for the id of a message that its publisher has given up without an answer. `last_accepted` is the number of
    /// its last accepted message.
    #[doc(hidden)]
    #[must_use]
    pub fn given_up(last_accepted: u64) -> Self {
        let mut id = [0; 32];
        let (mark, number) = id.split_at_mut(GIVEN_UP.len());
        mark.copy_from_slice(&GIVEN_UP);
        number.copy_from_slice(&last_accepted.to_be_bytes());
        Self(id)
    }

    /// The argument of [`Self::given_up`]. None for the id of a real message.
    #[doc(hidden)]
    #[must_use]
    pub fn last_accepted(self) -> Option<u64> {
        let number = self.0.strip_prefix(&GIVEN_UP)?;
        number.try_into().ok().map(u64::from_be_bytes)
    }
}

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(blake3::Hash::from_bytes(self.0).to_hex().as_str())
    }
}

impl From<MessageId> for String {
    fn from(id: MessageId) -> Self {
        id.to_string()
    }
}

impl TryFrom<String> for MessageId {
    type Error = blake3::HexError;
    fn try_from(s: String) -> Result<Self, Self::Error> {
        s.parse()
    }
}

impl FromStr for MessageId {
    type Err = blake3::HexError;
    fn from_str(s: &str) -> Result<Self, Self::Err> {
        blake3::Hash::from_hex(s).map(|hash| Self(hash.into()))
    }
}

impl fmt::Debug for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// A random number that a publisher chooses, and keeps across reconnects.
///
/// Written as 32 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PublisherNonce(pub u128);

impl TryFrom<String> for PublisherNonce {
    type Error = std::num::ParseIntError;
    fn try_from(s: String) -> Result<Self, Self::Error> {
        u128::from_str_radix(&s, 16).map(Self)
    }
}

impl From<PublisherNonce> for String {
    fn from(nonce: PublisherNonce) -> Self {
        format!("{:032x}", nonce.0)
    }
}

/// Who published a message: a hash of the session's identity and of a nonce that the client
/// chooses and keeps across reconnects.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PublisherId(pub [u8; 16]);

impl PublisherId {
    /// The publisher `nonce` of the client `identity`. Another client can't take this id.
    #[must_use]
    pub fn new(identity: &str, PublisherNonce(nonce): PublisherNonce) -> Self {
        let mut id = [0; 16];
        id.copy_from_slice(&hash_fields([PUBLISHER_DOMAIN, identity.as_bytes(), &nonce.to_be_bytes()])[..16]);
        Self(id)
    }
}

impl fmt::Display for PublisherId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl fmt::Debug for PublisherId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// The daemon that accepted a message. Not part of the message's id: a publisher that retries at
/// another daemon publishes the same message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// Its process.
    pub daemon: Incarnation,
    /// When it accepted the message, by its own clock: milliseconds since 1970. For people; no
    /// decision depends on it.
    pub time_ms: u64,
}

/// Everything that names a message, except its tenant, which the frame's header has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// Bit 0: the payload is encrypted end to end. Bit 1: [`crate::application::NAMED`].
    pub attributes: u8,
    /// The topic.
    pub topic: Topic,
    /// Who published it.
    pub publisher: PublisherId,
    /// Its number among this publisher's messages on this topic: 1, 2, 3 and so on.
    pub number: u64,
    /// The id of the message before it, [`MessageId::NONE`] for number 1. This chain is what puts
    /// messages in order, so that nobody can push a publisher's messages aside by inventing
    /// numbers.
    pub previous: MessageId,
    /// Opaque to the overlay, for applications: a content type, a trace context.
    pub headers: Bytes,
    /// Bytes of the payload; at most [`MAX_MESSAGE_BYTES`].
    pub size: u32,
    /// The payload's BLAKE3-256.
    pub hash: Digest,
}

impl Envelope {
    /// BLAKE3 over a domain string, the tenant and every field, each after its length.
    #[must_use]
    pub fn id(&self, tenant: TenantId) -> MessageId {
        MessageId(hash_fields([
            ID_DOMAIN,
            &tenant.0.to_be_bytes(),
            &[self.attributes],
            self.topic.as_str().as_bytes(),
            &self.publisher.0,
            &self.number.to_be_bytes(),
            &self.previous.0,
            &self.headers,
            &self.size.to_be_bytes(),
            &self.hash,
        ]))
    }

    /// How many numbers right before it its publisher has given up. Nobody is owed those messages.
    #[doc(hidden)]
    #[must_use]
    pub fn skips(&self) -> u32 {
        let Some(accepted) = self.previous.last_accepted() else { return 0 };
        u32::try_from(self.number.saturating_sub(accepted).saturating_sub(1)).unwrap_or(u32::MAX)
    }

    /// How many chunks its payload travels in; 0 if it travels whole.
    #[must_use]
    pub fn chunk_count(&self) -> u32 {
        chunk_count(self.size)
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_u8(self.attributes);
        out.put_u8(u8::try_from(self.topic.as_str().len()).unwrap_or(u8::MAX));
        out.put_slice(self.topic.as_str().as_bytes());
        out.put_slice(&self.publisher.0);
        out.put_u64(self.number);
        out.put_slice(&self.previous.0);
        out.put_u16(u16::try_from(self.headers.len()).unwrap_or(u16::MAX));
        out.put_slice(&self.headers);
        out.put_u32(self.size);
        out.put_slice(&self.hash);
    }

    pub(crate) fn decode(from: &mut Bytes) -> Option<Self> {
        let attributes = from.try_get_u8().ok()?;
        let topic_len = usize::from(from.try_get_u8().ok()?);
        let topic = std::str::from_utf8(&take(from, topic_len)?).ok()?.parse().ok()?;
        let publisher = PublisherId(array(from)?);
        let number = from.try_get_u64().ok()?;
        let previous = MessageId(array(from)?);
        let headers_len = usize::from(from.try_get_u16().ok()?);
        // A copy: a slice would keep the whole frame alive.
        let headers = Bytes::copy_from_slice(&take(from, headers_len)?);
        let size = from.try_get_u32().ok()?;
        let hash = array(from)?;
        let is_first = previous == MessageId::NONE;
        let valid = number > 0 && is_first == (number == 1) && headers.len() <= MAX_HEADERS_BYTES;
        (valid && size as usize <= MAX_MESSAGE_BYTES).then_some(Self {
            attributes,
            topic,
            publisher,
            number,
            previous,
            headers,
            size,
            hash,
        })
    }
}

/// BLAKE3 of fields, each after its length: no two lists of fields have the same bytes.
fn hash_fields<const N: usize>(fields: [&[u8]; N]) -> Digest {
    // In one piece: twenty updates of a hasher cost more than the hash.
    let mut bytes = Vec::with_capacity(fields.iter().map(|field| 4 + field.len()).sum());
    for field in fields {
        bytes.extend_from_slice(&u32::try_from(field.len()).unwrap_or(u32::MAX).to_be_bytes());
        bytes.extend_from_slice(field);
    }
    blake3::hash(&bytes).into()
}

/// How many chunks a payload of `size` bytes travels in; 0 if it travels whole.
#[must_use]
pub fn chunk_count(size: u32) -> u32 {
    if size as usize <= CHUNK_BYTES { 0 } else { size.div_ceil(CHUNK_BYTES as u32) }
}

pub(crate) fn array<const N: usize>(from: &mut Bytes) -> Option<[u8; N]> {
    let mut array = [0; N];
    from.try_copy_to_slice(&mut array).ok()?;
    Some(array)
}

pub(crate) fn take(from: &mut Bytes, len: usize) -> Option<Bytes> {
    (from.len() >= len).then(|| from.split_to(len))
}

/// The BLAKE3-256 of a payload.
#[must_use]
pub fn digest(payload: &[u8]) -> Digest {
    blake3::hash(payload).into()
}
