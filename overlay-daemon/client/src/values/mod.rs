//! Values by key.

mod types;
mod request;
mod exchange;
mod contents;
mod set;
mod credential;
mod cache;
mod copies;
mod receiver;
mod watch;
mod read;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use overlay_core::identity::{TenantId, Topic};
use overlay_core::object::ObjectName;
use overlay_core::values::{Entry, Kind, MAX_CONTENT_BYTES, Scope, Write};
use tokio::io::{AsyncRead, AsyncReadExt};

use self::credential::Credential;
use crate::endpoint::Connector;
use crate::timeouts;
use crate::token::Token;

pub(crate) use cache::Cache;
pub(crate) use copies::Copies;
pub use copies::CopyStats;
pub use set::ValueSet;
pub use types::{Change, SetOptions, Value, ValueError, ValueState};
pub use watch::Watch;

/// The values of a mesh, in a client's tenant. A key has the same form as a topic.
///
/// Through one [`Client`](crate::Client) and its clones, a program sees its own writes, and never an older version after a
/// newer one. A program that reads a key often should do so [from a copy](Self::with_copy).
///
/// ```no_run
/// use overlay_client::{Change, Client, SetOptions};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let values = Client::local("/run/overlay/overlay.sock").values();
/// values.set(&"flags/checkout".parse()?, b"on", SetOptions::default()).await?;
///
/// let mut flags = values.watch(vec!["flags/*".parse()?]).await?;
/// loop {
///     match flags.next().await? {
///         Change::Set(value) => println!("{} is {:?}", value.key(), value.bytes()),
///         Change::Removed(key) => println!("{key} is gone"),
///         Change::State(state) => println!("these are all current flags: {}", state.is_synced()),
///         _ => {}
///     }
/// }
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Values {
    connector: Arc<Connector>,
    cache: Arc<Cache>,
    copies: Arc<Copies>,
    uses_copy: bool,
    /// The token of the copy, if that never changes.
    fixed_credential: Option<Arc<Credential>>,
    token: Token,
    tenant: TenantId,
    timeout: Duration,
    max_watched_bytes: u64,
}

impl Values {
    pub(crate) fn new(
        connector: Arc<Connector>,
        cache: Arc<Cache>,
        copies: Arc<Copies>,
        token: Token,
        tenant: TenantId,
    ) -> Self {
        Self {
            connector,
            cache,
            copies,
            uses_copy: false,
            fixed_credential: None,
            token,
            tenant,
            timeout: timeouts::PUBLISH,
            max_watched_bytes: 4 << 30,
        }
    }

    /// Sets for how long a request is repeated while no daemon is available, at most a day. The default is 10 s.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout: timeout.min(timeouts::MAX_PUBLISH), ..self }
    }

    /// Sets how much memory the values of all watches and [copies](Self::with_copy) may take together. Above half of it, reads
    /// add nothing to a copy. A watch that exceeds it ends. The default is 4 GiB.
    #[must_use]
    pub fn with_max_watched_bytes(self, max_watched_bytes: u64) -> Self {
        Self { max_watched_bytes, ..self }
    }

    /// Sets a key, and waits until two daemons have its value. Content above 64 KiB becomes an object.
    ///
    /// # Errors
    /// The token doesn't allow to write the key, the mesh has no room, or the write was not confirmed in time.
    pub async fn set(&self, key: &Topic, content: &[u8], options: SetOptions) -> Result<Value, ValueError> {
        self.set_from(key, content, options.with_size(content.len() as u64)).await
    }

    /// The same for content of any size that is read from `source`.
    ///
    /// # Errors
    /// As [`Self::set`], or `source` fails.
    pub async fn set_from(
        &self,
        key: &Topic,
        source: impl AsyncRead,
        options: SetOptions,
    ) -> Result<Value, ValueError> {
        let mut source = pin!(source);
        let mut first = Vec::new();
        let read = (&mut source).take(MAX_CONTENT_BYTES as u64 + 1).read_to_end(&mut first).await;
        if read.map_err(|error| ValueError::Invalid(format!("cannot read the content: {error}")))? <= MAX_CONTENT_BYTES
        {
            return self.write_one(Kind::Bytes, key, &first, &options).await;
        }
        let object = self.upload(first.chain(source), &options).await?;
        self.write_one(Kind::Object, key, &Entry::object_content(object.name, object.size), &options).await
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
        let object = self.lease(name).await?.ok_or_else(|| contents::no_such_object(name))?;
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
        self.write_one(Kind::Deleted, key, &[], &SetOptions { id: options.id, ..SetOptions::default() }).await.map(drop)
    }

    async fn write_one(
        &self,
        kind: Kind,
        key: &Topic,
        content: &[u8],
        options: &SetOptions,
    ) -> Result<Value, ValueError> {
        let mut set = ValueSet::default();
        set.push(kind, key, &options.content_type, content)?;
        let first = self.write(Write::new(options.write_id(), Scope::Keys, &set.0, options.ttl_ms)).await?;
        Ok(first.map(Value).ok_or(request::MALFORMED)?)
    }
}
