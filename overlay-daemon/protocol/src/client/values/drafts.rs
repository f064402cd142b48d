//! Packs the drafts of a write. One write can have millions of tiny drafts, and an [`Entry`] for each would take
//! several times their size. So they are packed into one buffer, and become entries only while they are sent.
//!
//! A packed draft has these parts, and exists only in the client's memory:
//!
//! | Part | Encoding |
//! | --- | --- |
//! | kind | one byte: its index in `Kind::ALL`, plus `HAS_TYPE` and `HAS_TTL` |
//! | lifetime, only with `HAS_TTL` | eight bytes of milliseconds |
//! | content type, only with `HAS_TYPE` | one byte for the length, then the text |
//! | key | the same |
//! | content | `LENGTH_BYTES` for the length, then the bytes |

use bytes::{Buf, BufMut, Bytes};

use crate::values::model::entry::{Entry, Kind};
use crate::values::model::wire::{Batch, decode_text, encode_text};

/// The first byte of a packed draft holds its kind and this bit, which says that a content type follows. Otherwise the
/// previous draft's type applies.
const HAS_TYPE: u8 = 0x80;
/// This bit of the first byte says that the draft has a lifetime of its own.
const HAS_TTL: u8 = 0x40;
/// How many bytes encode the length of a draft's content. The maximum of 64 KiB just exceeds two bytes.
const LENGTH_BYTES: usize = 3;

/// The packed drafts of one write. Those without a lifetime of their own get the one of `iter` or `batches`.
#[derive(Clone, Default)]
pub struct Drafts {
    bytes: Vec<u8>,
    /// The content type of the last draft, which the next draft need not repeat.
    last_type: String,
    next_ttl_ms: Option<u64>,
    len: usize,
}

impl Drafts {
    /// No drafts, with capacity for `bytes` of packed ones.
    #[must_use]
    pub fn with_capacity(bytes: usize) -> Self {
        Self { bytes: Vec::with_capacity(bytes), ..Self::default() }
    }

    /// Frees the capacity that is not in use.
    pub fn shrink_to_fit(&mut self) {
        self.bytes.shrink_to_fit();
    }

    /// Gives the entries that are added from now on a lifetime of their own, or none.
    pub fn set_next_ttl_ms(&mut self, ttl_ms: Option<u64>) {
        self.next_ttl_ms = ttl_ms;
    }

    /// Adds an entry at the end.
    pub fn push(&mut self, draft: &Entry) {
        let has_type = draft.content_type() != self.last_type;
        let type_bit = if has_type { HAS_TYPE } else { 0 };
        let ttl_bit = if self.next_ttl_ms.is_some() { HAS_TTL } else { 0 };
        self.bytes.put_u8(draft.kind() as u8 | type_bit | ttl_bit);
        if let Some(ttl_ms) = self.next_ttl_ms {
            self.bytes.put_u64(ttl_ms);
        }
        if has_type {
            encode_text(draft.content_type(), &mut self.bytes);
            draft.content_type().clone_into(&mut self.last_type);
        }
        encode_text(draft.key(), &mut self.bytes);
        self.bytes.put_uint(draft.content().len() as u64, LENGTH_BYTES);
        self.bytes.put_slice(draft.content());
        self.len += 1;
    }

    /// The bytes that the entries take.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// How many entries there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there is none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Unpacks the entries, each with its own lifetime or else this one. With None, the daemon gives them the longest
    /// lifetime that it allows.
    pub fn iter(&self, ttl_ms: Option<u64>) -> impl Iterator<Item = Entry> {
        let mut rest = &self.bytes[..];
        let mut content_type = "";
        std::iter::from_fn(move || {
            // The iteration ends here. The later `?` don't fail, since `push` has packed only valid entries.
            let first_byte = rest.try_get_u8().ok()?;
            let ttl_ms = if first_byte & HAS_TTL == 0 { ttl_ms } else { Some(rest.try_get_u64().ok()?) };
            if first_byte & HAS_TYPE != 0 {
                content_type = decode_text(&mut rest)?;
            }
            let key = decode_text(&mut rest)?;
            let length = rest.try_get_uint(LENGTH_BYTES).ok()?;
            let length = usize::try_from(length).ok()?;
            let kind = *Kind::ALL.get(usize::from(first_byte & !(HAS_TYPE | HAS_TTL)))?;
            let content = rest.split_off(..length)?;
            Entry::new(kind, key, content_type, content, ttl_ms)
        })
    }

    /// The payloads of the frames that carry the entries to the daemon. Each is a *batch* of about 64 KiB at most.
    pub(crate) fn batches(&self, ttl_ms: Option<u64>) -> impl Iterator<Item = Bytes> {
        let mut drafts = self.iter(ttl_ms).peekable();
        std::iter::from_fn(move || {
            let mut batch = Batch::default();
            while let Some(draft) = drafts.peek() {
                // An empty batch takes an entry of any size, so a draft that doesn't fit here begins the next batch.
                let fits = batch.push(draft);
                if !fits {
                    break;
                }
                drafts.next();
            }
            let no_header: &[u8] = &[];
            (!batch.is_empty()).then(|| batch.encode(no_header))
        })
    }
}

impl<'a> FromIterator<&'a Entry> for Drafts {
    fn from_iter<T: IntoIterator<Item = &'a Entry>>(entries: T) -> Self {
        let mut drafts = Self::default();
        for entry in entries {
            drafts.push(entry);
        }
        drafts
    }
}

/// The contents may be secrets, and are not shown.
impl std::fmt::Debug for Drafts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Drafts").field("len", &self.len).finish_non_exhaustive()
    }
}
