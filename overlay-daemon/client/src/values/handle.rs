//! The handle through which an application uses values, and its settings. `read`, `write` and `contents` add its requests.

use std::sync::Arc;
use std::time::Duration;

use overlay_protocol::client::values::View;
use overlay_protocol::identity::TenantId;
use overlay_shared_state::ByteCounter;
use overlay_transport::credentials::ClientKeyReader;

use super::copies::{Copies, CopyStats};
use super::error::ValueError;
use super::sessions::RequestSessions;
use super::shared_memory::SharedMemory;
use super::token_snapshot::TokenSnapshot;
use super::views::ValueViews;
use crate::connection::endpoint::Connector;
use crate::timeouts;
use crate::token::Token;

const DEFAULT_MAX_WATCHED_BYTES: u64 = 4 << 30;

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
    pub(super) connector: Arc<Connector>,
    pub(super) views: Arc<ValueViews>,
    pub(super) copies: Arc<Copies>,
    pub(super) sessions: Arc<RequestSessions>,
    uses_copy: bool,
    pub(super) borrows_sessions: bool,
    /// The snapshot of a fixed token, if the copy is used. With it, a read needn't hash the token again.
    pub(super) fixed_token: Option<Arc<TokenSnapshot>>,
    pub(super) token: Token,
    pub(super) tenant: TenantId,
    pub(super) timeout: Duration,
    pub(super) max_watched_bytes: u64,
}

impl Values {
    pub(crate) fn new(
        connector: Arc<Connector>,
        views: Arc<ValueViews>,
        copies: Arc<Copies>,
        sessions: Arc<RequestSessions>,
        token: Token,
        tenant: TenantId,
    ) -> Self {
        Self {
            connector,
            views,
            copies,
            sessions,
            uses_copy: false,
            borrows_sessions: false,
            fixed_token: None,
            token,
            tenant,
            timeout: timeouts::PUBLISH,
            max_watched_bytes: DEFAULT_MAX_WATCHED_BYTES,
        }
    }

    /// Sets for how long a request is repeated while no daemon is available, at most a day. The default is 10 s.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout: timeout.min(timeouts::MAX_PUBLISH), ..self }
    }

    /// Sets how much memory the values of all watches and [copies](Self::with_copy) may take together. The default
    /// is 4 GiB. Above half of this limit, reads add nothing to a copy. A watch that exceeds the limit ends.
    #[must_use]
    pub fn with_max_watched_bytes(self, max_watched_bytes: u64) -> Self {
        Self { max_watched_bytes, ..self }
    }

    /// Answers [`Self::get`] and [`Self::list`] from a copy in memory, which a daemon keeps current, as the sidecar does.
    ///
    /// The copy has the keys and prefixes that were used in the last ten minutes. After reads of many different keys under
    /// one prefix, it has that whole prefix, and so also knows which keys are absent.
    ///
    /// While the mesh is away, the copy still answers. Within 10 s, [`ValueState::doubt`](crate::ValueState::doubt) then
    /// says that the answers may be stale.
    ///
    /// All clones of a [`Client`](crate::Client) share one copy and one session for each token. Their watches use these too.
    ///
    /// ```no_run
    /// # async fn example(client: overlay_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let values = client.values().with_copy();
    /// let (flag, state) = values.get(&"flags/checkout".parse()?).await?;
    /// println!("{flag:?} is current: {}", state.doubt().is_none());
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn with_copy(self) -> Self {
        let fixed_token = match self.token {
            Token::Fixed(_) => TokenSnapshot::take(&self.token).ok().map(Arc::new),
            Token::File(_) => None,
        };
        Self { uses_copy: true, fixed_token, ..self }
    }

    /// Sends requests in the session of one of this client's watches, if there is one. That saves a handshake for each
    /// rare and small write, such as a follower's report. It is not meant for large ones. A download still needs a session of
    /// its own, and closes it afterwards. Any version may change this.
    #[doc(hidden)]
    #[must_use]
    pub fn in_sessions_of_watches(self) -> Self {
        Self { borrows_sessions: true, ..self }
    }

    /// Counts what all clones of this client hold in `counter`. Copies and watches grow only while `excess` returns 0, which
    /// must not use the client. Their updates wait while `lacks_room`. This is for the sidecar, and any version may change it.
    #[doc(hidden)]
    pub fn count_in(
        &self,
        counter: &ByteCounter,
        excess: impl Fn() -> u64 + Send + 'static,
        lacks_room: impl Fn() -> bool + Send + Sync + 'static,
    ) {
        self.views.count_in(SharedMemory::new(counter, excess, Arc::new(lacks_room)));
    }

    /// What one pass over the largest copy may allocate. This is for the sidecar, and any version may change it.
    #[doc(hidden)]
    #[must_use]
    pub fn pass_bytes(&self) -> u64 {
        self.views.with_view(self.tenant, |view, _| view.pass_bytes())
    }

    /// Wakes the watches that are no longer current. This is for the sidecar, and any version may change it.
    #[doc(hidden)]
    pub fn check_deadlines(&self) {
        self.views.with_view(self.tenant, View::handle_timeout);
    }

    /// Limits the bytes of all watches, also of open ones. This is for the sidecar, and any version may change it.
    #[doc(hidden)]
    pub fn limit_watches(&self, max_bytes: Option<u64>) {
        self.views.limit_watches(max_bytes);
    }

    /// Whether a daemon would send evicted values again. This is for the sidecar, and any version may change it.
    #[doc(hidden)]
    #[must_use]
    pub fn can_reload(&self) -> bool {
        self.views.with_view(self.tenant, |view, time| view.can_reload(time.now))
    }

    /// How many of the `wanted` bytes [`Self::evict_reads`] could free. Any version may change this.
    #[doc(hidden)]
    #[must_use]
    pub fn evictable_bytes(&self, wanted: u64) -> u64 {
        self.views.with_view(self.tenant, |view, _| view.evictable_bytes(wanted))
    }

    /// Evicts about `bytes` of the copied values that no watch needs. This is for the sidecar, and any version may change it.
    #[doc(hidden)]
    pub fn evict_reads(&self, bytes: u64) {
        self.views.evict_reads(self.tenant, bytes);
    }

    /// What all clones of this client hold in memory, and how many reads were answered from there.
    #[must_use]
    pub fn copy_stats(&self) -> CopyStats {
        let size = self.views.size();
        CopyStats { entries: size.entries, bytes: size.bytes, ..self.copies.read_counts() }
    }

    /// The token with which to read the copy. None if this handle doesn't use the copy.
    pub(super) fn token_for_copy(&self) -> Result<Option<Arc<TokenSnapshot>>, ValueError> {
        if !self.uses_copy {
            return Ok(None);
        }
        let snapshot = match &self.fixed_token {
            Some(fixed) => Arc::clone(fixed),
            None => Arc::new(TokenSnapshot::take(&self.token)?),
        };
        Ok(Some(snapshot))
    }

    /// The reader that knows which certificate is in use, for the command line. Any version may change this.
    #[doc(hidden)]
    #[must_use]
    pub fn key_reader(&self) -> Arc<ClientKeyReader> {
        Arc::clone(&self.connector.keys)
    }
}
