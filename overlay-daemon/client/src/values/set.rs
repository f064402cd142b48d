//! Collects many values for one request, already in the compact form in which they are sent.

use overlay_protocol::client::values::Drafts;
use overlay_protocol::identity::Topic;
use overlay_protocol::object::ObjectName;
use overlay_protocol::values::{Entry, Kind, MAX_CONTENT_BYTES};

use super::error::ValueError;
use crate::content::stored_type;
use crate::objects::ObjectInfo;

/// Values for [`Values::set_all`] or [`Values::replace`]. The set takes little more memory than their keys and contents.
/// If a key is added twice, the last value counts.
///
/// [`Values::set_all`]: crate::Values::set_all
/// [`Values::replace`]: crate::Values::replace
#[derive(Clone, Debug, Default)]
pub struct ValueSet(Drafts);

impl ValueSet {
    /// A name that no object has. Any version may change this.
    #[doc(hidden)]
    pub const NO_OBJECT: ObjectName = ObjectName([0; 32]);

    /// An empty set with capacity for `bytes`. This is for the sidecar, and any version may change it.
    #[doc(hidden)]
    #[must_use]
    pub fn with_capacity(bytes: usize) -> Self {
        Self(Drafts::with_capacity(bytes))
    }

    /// Frees the capacity that is not in use. This is for the sidecar, and any version may change it.
    #[doc(hidden)]
    pub fn shrink_to_fit(&mut self) {
        self.0.shrink_to_fit();
    }

    /// Gives the values that are added from now on a lifetime of their own, in place of the request's. This is for the
    /// sidecar, and any version may change it.
    #[doc(hidden)]
    pub fn set_next_ttl_ms(&mut self, ttl_ms: Option<u64>) {
        self.0.set_next_ttl_ms(ttl_ms);
    }

    /// Adds a value of at most 64 KiB. [`Values::add`] also takes larger ones. The content type may be empty, as
    /// for [`SetOptions::with_content_type`](crate::SetOptions::with_content_type).
    ///
    /// # Errors
    /// The content is larger, or the content type is not valid.
    ///
    /// [`Values::add`]: crate::Values::add
    pub fn insert(&mut self, key: &Topic, content_type: &str, content: &[u8]) -> Result<(), ValueError> {
        self.push(Kind::Bytes, key, content_type, content)
    }

    /// Adds a value whose content is an object from [`Values::upload`] or [`Values::lease`]. Unlike calls of
    /// [`Values::add`], such uploads can run concurrently, and need no content in memory.
    ///
    /// # Errors
    /// The content type is not valid.
    ///
    /// [`Values::upload`]: crate::Values::upload
    /// [`Values::lease`]: crate::Values::lease
    /// [`Values::add`]: crate::Values::add
    pub fn insert_object(&mut self, key: &Topic, content_type: &str, object: &ObjectInfo) -> Result<(), ValueError> {
        self.push(Kind::Object, key, content_type, &Entry::object_content(object.name, object.size))
    }

    /// Adds a key that is to be unknown. Only daemons write such a tombstone, so this is a large value whose content no
    /// daemon has. A read fails from the start, and the mesh soon finds the content lost. This is for a restore, and any
    /// version may change it.
    #[doc(hidden)]
    pub fn insert_unknown(&mut self, key: &Topic) -> Result<(), ValueError> {
        let smallest_size = MAX_CONTENT_BYTES as u64 + 1;
        self.push(Kind::Object, key, "", &Entry::object_content(Self::NO_OBJECT, smallest_size))
    }

    /// Adds an entry of any kind, including a deletion.
    pub(super) fn push(
        &mut self,
        kind: Kind,
        key: &Topic,
        content_type: &str,
        content: &[u8],
    ) -> Result<(), ValueError> {
        let content_type = stored_type(content_type, content);
        let Some(draft) = Entry::new(kind, key.as_str(), content_type, content, None) else {
            let message = if content.len() > MAX_CONTENT_BYTES {
                format!("the value of {:?} has more than 64 KiB: set it in a request of its own", key.as_str())
            } else {
                "a content type has at most 255 printable ASCII characters".to_owned()
            };
            return Err(ValueError::Invalid(message));
        };
        self.0.push(&draft);
        Ok(())
    }

    pub(super) fn drafts(&self) -> &Drafts {
        &self.0
    }

    /// The bytes that the values take. This is for the sidecar, and any version may change it.
    #[doc(hidden)]
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.bytes()
    }

    /// How many values were added.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether no value was added.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
