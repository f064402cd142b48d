//! The order of a sync: take a version, read the input, and write with that version.
//!
//! A source may be cut off between its reading and its write. Since its version is from before the reading, it then loses to
//! every source that has begun later, and old files never replace newer ones.

use overlay_client::ValueError;

use super::error::SyncError;
use super::input::Input;
use super::snapshot::Snapshot;

/// How often the input is read if it changes meanwhile, or if the mesh loses data.
const MAX_READINGS: usize = 5;

/// The keys that a source writes, in a real mesh or in the simulator's.
pub(crate) trait Destination {
    /// The version, and whatever else the write needs to know about it.
    type Version;
    type Written;

    fn take_version(&self) -> impl Future<Output = Result<Self::Version, ValueError>> + Send;

    fn write(
        &self,
        snapshot: Snapshot,
        version: Self::Version,
    ) -> impl Future<Output = Result<Self::Written, SyncError>> + Send;
}

pub(crate) async fn sync<D: Destination>(keys: &D, input: &mut impl Input) -> Result<D::Written, SyncError> {
    for _ in 1..MAX_READINGS {
        match attempt(keys, input).await {
            Err(SyncError::Changed(_) | SyncError::Value(ValueError::Outdated(_))) => {}
            ended => return ended,
        }
    }
    attempt(keys, input).await
}

async fn attempt<D: Destination>(keys: &D, input: &mut impl Input) -> Result<D::Written, SyncError> {
    let version = keys.take_version().await?;
    let snapshot = input.read().await?;
    keys.write(snapshot, version).await
}
