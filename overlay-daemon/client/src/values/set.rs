//! Many values in one request: fills, and what replaces or deletes a whole prefix.

use overlay_core::identity::{MAX_TOPIC_BYTES, Topic, TopicFilter};
use overlay_core::object::ObjectName;
use overlay_core::values::{Drafts, Entry, Kind, MAX_CONTENT_BYTES, Scope, Version, Write};

use super::types::{SetOptions, ValueError};
use super::{Values, contents};
use crate::objects::ObjectInfo;

/// Values for [`Values::set_all`] or [`Values::replace`]. It takes little more memory than their keys and contents. Of two
/// equal keys, the last counts.
#[derive(Clone, Debug, Default)]
pub struct ValueSet(pub(super) Drafts);

impl ValueSet {
    /// Adds a value of at most 64 KiB. [`Values::add`] also takes larger ones. The content type may be empty.
    ///
    /// # Errors
    /// The content is larger, or the content type is not valid.
    pub fn insert(&mut self, key: &Topic, content_type: &str, content: &[u8]) -> Result<(), ValueError> {
        self.push(Kind::Bytes, key, content_type, content)
    }

    /// Adds a value whose content is an object from [`Values::upload`] or [`Values::lease`]. Unlike [`Values::add`], these
    /// can run side by side, and need no content in memory.
    ///
    /// # Errors
    /// The content type is not valid.
    pub fn insert_object(&mut self, key: &Topic, content_type: &str, object: &ObjectInfo) -> Result<(), ValueError> {
        self.push(Kind::Object, key, content_type, &Entry::object_content(object.name, object.size))
    }

    pub(super) fn push(
        &mut self,
        kind: Kind,
        key: &Topic,
        content_type: &str,
        content: &[u8],
    ) -> Result<(), ValueError> {
        let Some(draft) = Entry::new(kind, key.as_str(), content_type, content, None) else {
            return Err(ValueError::Invalid(match content.len() {
                ..=MAX_CONTENT_BYTES => "a content type has at most 255 printable ASCII characters".to_owned(),
                _ => format!("the value of {:?} has more than 64 KiB: set it in a request of its own", key.as_str()),
            }));
        };
        self.0.push(&draft);
        Ok(())
    }

    /// How many values were added.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether none was added.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

fn check_prefix(prefix: &TopicFilter) -> Result<(), ValueError> {
    if prefix.prefix().is_none() {
        return Err(ValueError::Invalid(format!("{prefix} is one key, and a prefix ends with '*': write {prefix}*")));
    }
    if prefix.as_str().len() > MAX_TOPIC_BYTES {
        return Err(ValueError::Invalid("a prefix has at most 254 bytes before its '*'".to_owned()));
    }
    Ok(())
}

impl Values {
    /// Adds a value of any size to a set. Content above 64 KiB is uploaded now, unless the mesh has it already, and is kept
    /// for 15 minutes.
    ///
    /// # Errors
    /// The content type is not valid, or the upload fails as for [`Self::set`].
    pub async fn add(
        &self,
        set: &mut ValueSet,
        key: &Topic,
        content_type: &str,
        content: &[u8],
    ) -> Result<(), ValueError> {
        if content.len() <= MAX_CONTENT_BYTES {
            return set.insert(key, content_type, content);
        }
        let options = SetOptions::default().with_content_type(content_type).with_size(content.len() as u64);
        let object = match self.lease(ObjectName::of(content)).await? {
            Some(object) => object,
            None => self.upload(content, &options).await?,
        };
        set.push(Kind::Object, key, content_type, &Entry::object_content(object.name, object.size))
    }

    /// Adds an object that the mesh has to a set. If the content type is empty, it is the object's.
    ///
    /// # Errors
    /// As [`Self::set_object`].
    pub async fn add_object(
        &self,
        set: &mut ValueSet,
        key: &Topic,
        content_type: &str,
        name: ObjectName,
    ) -> Result<(), ValueError> {
        let object = self.lease(name).await?.ok_or_else(|| contents::no_such_object(name))?;
        let content_type = match content_type {
            "" => object.content_type.as_deref().unwrap_or_default(),
            given => given,
        };
        set.push(Kind::Object, key, content_type, &Entry::object_content(name, object.size))
    }

    /// Sets many keys in one request, each to at most 64 KiB. Readers get them one by one.
    ///
    /// `complete` is a prefix with a source, of which these are all the keys. It is known afterwards. If it was unknown, its
    /// other keys are deleted, except those that were set since it became unknown. A source is better served by
    /// [`Self::replace`].
    ///
    /// # Errors
    /// As [`Self::set`]. Unless the error is [`ValueError::Unconfirmed`], or the daemon is of version 0.3, nothing has
    /// changed.
    pub async fn fill(
        &self,
        values: impl IntoIterator<Item = (Topic, impl AsRef<[u8]>)>,
        complete: Option<TopicFilter>,
        options: SetOptions,
    ) -> Result<(), ValueError> {
        let mut set = ValueSet::default();
        for (key, content) in values {
            set.insert(&key, &options.content_type, content.as_ref())?;
        }
        self.set_all(&set, complete, options).await
    }

    /// The same as [`Self::fill`], for values that have their own content types.
    ///
    /// # Errors
    /// As [`Self::fill`].
    pub async fn set_all(
        &self,
        set: &ValueSet,
        complete: Option<TopicFilter>,
        options: SetOptions,
    ) -> Result<(), ValueError> {
        let scope = complete.map_or(Scope::Keys, Scope::Complete);
        self.write(Write::new(options.write_id(), scope, &set.0, options.ttl_ms)).await.map(drop)
    }

    /// Takes the version for [`Self::replace`]. Call it *before* you read the original, so that whatever others write while
    /// you read wins over your list.
    ///
    /// ```no_run
    /// use overlay_client::{SetOptions, ValueSet, Values};
    ///
    /// # fn revoked_keys() -> Vec<String> { Vec::new() }
    /// # async fn example(values: Values) -> Result<(), Box<dyn std::error::Error>> {
    /// let prefix = "revoked/*".parse()?;
    /// let version = values.begin_replace(&prefix).await?;
    /// let mut set = ValueSet::default();
    /// for key in revoked_keys() {
    ///     set.insert(&format!("revoked/{key}").parse()?, "application/json", b"true")?;
    /// }
    /// values.replace(&prefix, version, &set, SetOptions::default()).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The token doesn't allow to write the whole prefix, no daemon is available, or one is older than version 0.4.
    pub async fn begin_replace(&self, prefix: &TopicFilter) -> Result<Version, ValueError> {
        check_prefix(prefix)?;
        self.begin(prefix).await
    }

    /// Gives a prefix exactly the keys of `set`, and those that others have written since `version` was taken. Every source
    /// within the prefix is complete afterwards. Readers get the changes one by one. Of the options, only the lifetime
    /// counts: the same call may always be repeated.
    ///
    /// # Errors
    /// [`ValueError::Outdated`] if the mesh may have forgotten a write since the version was taken. Take a new one then, and
    /// read the original again. Otherwise as [`Self::set`]. Unless the error is [`ValueError::Unconfirmed`], nothing has
    /// changed.
    pub async fn replace(
        &self,
        prefix: &TopicFilter,
        version: Version,
        set: &ValueSet,
        options: SetOptions,
    ) -> Result<(), ValueError> {
        check_prefix(prefix)?;
        let Some(write) = Write::replace(prefix, version, &set.0, options.ttl_ms) else {
            let message =
                format!("{version} was not given for a replace of {prefix}: begin one before you read the source");
            return Err(ValueError::Invalid(message));
        };
        self.write(write).await.map(drop)
    }

    /// Deletes all keys of a prefix. That needs no room, and does not make a source complete. Of the options, only the
    /// idempotency key counts.
    ///
    /// # Errors
    /// As [`Self::begin_replace`], or the deletion was not confirmed in time.
    pub async fn delete_prefix(&self, prefix: &TopicFilter, options: SetOptions) -> Result<(), ValueError> {
        check_prefix(prefix)?;
        let nothing = Drafts::default();
        self.write(Write::new(options.write_id(), Scope::Delete(prefix.clone()), &nothing, None)).await.map(drop)
    }
}
