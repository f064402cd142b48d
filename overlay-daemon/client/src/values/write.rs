//! The requests that change values: of one key, of many keys, and of a whole prefix.
//!
//! All of them become one [`Write`]. Content above 64 KiB is first uploaded as an object, and the write then
//! carries only the object's name and size.

use std::pin::pin;

use overlay_protocol::client::values::{Drafts, Write};
use overlay_protocol::identity::{MAX_TOPIC_BYTES, Topic, TopicFilter};
use overlay_protocol::object::ObjectName;
use overlay_protocol::values::{Entry, Kind, MAX_CONTENT_BYTES, Scope, Version};
use tokio::io::{AsyncRead, AsyncReadExt};

use super::error::{MALFORMED, ValueError};
use super::handle::Values;
use super::set::ValueSet;
use super::types::{SetOptions, Value};
use crate::content::CheckedReader;

impl Values {
    /// Sets a key, and waits until two daemons have its value. Content above 64 KiB becomes an object.
    ///
    /// # Errors
    /// The token doesn't allow writing the key, the mesh has no room, or the write was not confirmed in time. Or the
    /// content type says JSON, and the content is not.
    pub async fn set(&self, key: &Topic, content: &[u8], options: SetOptions) -> Result<Value, ValueError> {
        self.set_from(key, content, options.with_size(content.len() as u64)).await
    }

    /// Like [`Self::set`], but reads the content from `source`. It may have any size.
    ///
    /// # Errors
    /// As [`Self::set`], or `source` fails.
    pub async fn set_from(
        &self,
        key: &Topic,
        source: impl AsyncRead,
        options: SetOptions,
    ) -> Result<Value, ValueError> {
        let source = pin!(source);
        let mut content = CheckedReader::new(source, &options.content_type);
        let written = self.write_content(key, &mut content, &options).await;
        match content.fault() {
            Some(fault) => Err(ValueError::Invalid(format!("the content type says JSON, but the content is {fault}"))),
            None => written,
        }
    }

    async fn write_content(
        &self,
        key: &Topic,
        mut source: impl AsyncRead + Unpin,
        options: &SetOptions,
    ) -> Result<Value, ValueError> {
        // A value that is announced as large may be refused before any of it is read. Of any other, one byte more than the
        // limit of a small value shows whether it is a large one.
        let mut head = Vec::new();
        if options.size.is_none_or(|size| size <= MAX_CONTENT_BYTES as u64) {
            let read = (&mut source).take(MAX_CONTENT_BYTES as u64 + 1).read_to_end(&mut head).await;
            read.map_err(|error| ValueError::Invalid(format!("cannot read the content: {error}")))?;
            if head.len() <= MAX_CONTENT_BYTES {
                return self.write_one(Kind::Bytes, key, &head, options).await;
            }
        }
        let object = self.upload(head.chain(source), options).await?;
        self.write_one(Kind::Object, key, &Entry::object_content(object.name, object.size), options).await
    }

    /// Sets a key to an object that the mesh has, without an upload. The content type is the object's, unless the options
    /// give one.
    ///
    /// # Errors
    /// As [`Self::set`], or 404 if there is no such object.
    pub async fn set_object(
        &self,
        key: &Topic,
        name: ObjectName,
        mut options: SetOptions,
    ) -> Result<Value, ValueError> {
        let object = self.lease_existing(name).await?;
        if options.content_type.is_empty() {
            options.content_type = object.content_type.unwrap_or_default();
        }
        self.write_one(Kind::Object, key, &Entry::object_content(name, object.size), &options).await
    }

    /// Deletes a key, whether it has a value or not. Of the options, only the idempotency key counts.
    ///
    /// # Errors
    /// As [`Self::set`].
    pub async fn delete(&self, key: &Topic, options: SetOptions) -> Result<(), ValueError> {
        let options = SetOptions { idempotency_id: options.idempotency_id, ..SetOptions::default() };
        self.write_one(Kind::Deleted, key, &[], &options).await?;
        Ok(())
    }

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
        set.insert_object(key, content_type, &object)
    }

    /// Adds an existing object of the mesh to a set. If the content type is empty, it is the object's.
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
        let object = self.lease_existing(name).await?;
        let content_type = match content_type {
            "" => object.content_type.as_deref().unwrap_or_default(),
            given => given,
        };
        set.insert_object(key, content_type, &object)
    }

    /// Sets many keys in one request, each to at most 64 KiB. Readers get them one by one.
    ///
    /// Pass a prefix with a source as `complete` to say that `values` are all of its keys. If the prefix was unknown, it
    /// becomes known, and its other keys are deleted, except those that were set since it became unknown. A source is
    /// better served by [`Self::replace`].
    ///
    /// # Errors
    /// As [`Self::set`]. Unless the error is [`ValueError::Unconfirmed`], nothing has changed.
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

    /// Works like [`Self::fill`], for values that have their own content types.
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
        let write = Write::new(options.write_id(), scope, set.drafts(), options.ttl_ms);
        self.request_write(write).await?;
        Ok(())
    }

    /// Lets a daemon check a set, and stores nothing. This is for the command line, and any version may change it.
    ///
    /// # Errors
    /// The token doesn't allow writing a key, or the set alone exceeds the mesh's memory for values.
    #[doc(hidden)]
    pub async fn check_set(&self, set: &ValueSet) -> Result<(), ValueError> {
        self.request_offer(set.drafts()).await.map(drop)
    }

    /// Takes the version for [`Self::replace`]. Call it *before* you read your data, so that whatever others write while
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
    /// The token doesn't allow writing the whole prefix, or no daemon is available.
    pub async fn begin_replace(&self, prefix: &TopicFilter) -> Result<Version, ValueError> {
        check_prefix(prefix)?;
        self.request_version(prefix).await
    }

    /// Gives a prefix exactly the keys of `set`, and those that others have written since `version` was taken. Every source
    /// within the prefix is complete afterwards. Readers get the changes one by one. Of the options, only the lifetime
    /// counts: the same call may always be repeated.
    ///
    /// # Errors
    /// [`ValueError::Outdated`] if the mesh may have lost a write since the version was taken. Take a new one then, and
    /// read your data again. Otherwise as [`Self::set`]. Unless the error is [`ValueError::Unconfirmed`], nothing has
    /// changed.
    pub async fn replace(
        &self,
        prefix: &TopicFilter,
        version: Version,
        set: &ValueSet,
        options: SetOptions,
    ) -> Result<(), ValueError> {
        check_prefix(prefix)?;
        self.write_with_version(prefix, version, set, options).await
    }

    /// Like [`Self::begin_replace`], for one key. Any version may change this.
    #[doc(hidden)]
    pub async fn begin_set(&self, key: &Topic) -> Result<Version, ValueError> {
        self.request_key_version(key).await
    }

    /// Like [`Self::replace`], for a set with this one key. Its lifetime begins with the version. Any version may change
    /// this.
    #[doc(hidden)]
    pub async fn finish_set(
        &self,
        key: &Topic,
        version: Version,
        set: &ValueSet,
        options: SetOptions,
    ) -> Result<(), ValueError> {
        self.write_with_version(&key.into(), version, set, options).await
    }

    async fn write_with_version(
        &self,
        keys: &TopicFilter,
        version: Version,
        set: &ValueSet,
        options: SetOptions,
    ) -> Result<(), ValueError> {
        let Some(write) = Write::replace(keys, version, set.drafts(), options.ttl_ms) else {
            let message =
                format!("{version} was not given for a replace of {keys}: begin one before you read the source");
            return Err(ValueError::Invalid(message));
        };
        self.request_write(write).await?;
        Ok(())
    }

    /// Deletes all keys of a prefix. That needs no room, and does not make a source complete. Of the options, only the
    /// idempotency key counts.
    ///
    /// # Errors
    /// As [`Self::begin_replace`], or the deletion was not confirmed in time.
    pub async fn delete_prefix(&self, prefix: &TopicFilter, options: SetOptions) -> Result<(), ValueError> {
        check_prefix(prefix)?;
        let no_values = Drafts::default();
        let write = Write::new(options.write_id(), Scope::Delete(prefix.clone()), &no_values, None);
        self.request_write(write).await?;
        Ok(())
    }

    /// Writes one key, and returns its entry as the mesh has stored it.
    async fn write_one(
        &self,
        kind: Kind,
        key: &Topic,
        content: &[u8],
        options: &SetOptions,
    ) -> Result<Value, ValueError> {
        let mut set = ValueSet::default();
        set.push(kind, key, &options.content_type, content)?;
        let write = Write::new(options.write_id(), Scope::Keys, set.drafts(), options.ttl_ms);
        let stored = self.request_write(write).await?.ok_or(MALFORMED)?;
        Ok(Value(stored))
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
