//! Where a source gets its files.

use overlay_client::ObjectName;

use super::error::SyncError;
use super::snapshot::Snapshot;

/// The files that a source writes to its keys, such as a folder or a ConfigMap.
pub trait Input: Send {
    /// Whether the source undoes the changes of others to its keys within seconds. Two such sources would fight.
    const OWNS_ITS_KEYS: bool = false;

    /// Its present files. This is called after the version of the write was taken, so it must not answer from
    /// a cache that may be behind.
    fn read(&mut self) -> impl Future<Output = Result<Snapshot, SyncError>> + Send;

    /// Waits until it may differ from what was last read. It must be cancel safe.
    fn changed(&mut self) -> impl Future<Output = ()> + Send;

    /// A source that keeps running calls this after each sync. If one key was written, it gets the name of that content.
    fn handle_result(&mut self, _result: Result<Option<ObjectName>, &SyncError>) {}

    /// A source that owns its keys calls this when it has undone changes of others, with a message that names the keys.
    /// It logs that message too.
    fn handle_restored(&mut self, _message: &str) -> impl Future<Output = ()> + Send {
        async {}
    }
}
