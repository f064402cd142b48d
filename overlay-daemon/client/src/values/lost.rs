//! Finds and deletes the keys that are unknown because their content is lost.

use std::time::Duration;

use overlay_protocol::client::values::{Answer, Mirror};
use overlay_protocol::identity::{Topic, TopicFilter};
use overlay_protocol::values::{CURRENT_MS, Kind, Unknown};
use tokio::time::sleep;

use super::error::ValueError;
use super::handle::Values;
use super::set::ValueSet;
use super::types::SetOptions;

impl Values {
    /// Those of `keys` whose content is lost, in order. Any version may change this.
    ///
    /// # Errors
    /// The token doesn't allow reading them, or no daemon is current.
    #[doc(hidden)]
    pub async fn lost_keys(&self, keys: &TopicFilter) -> Result<Vec<Topic>, ValueError> {
        let watch = self.watch(vec![keys.clone()]).await?;
        let (Answer { state, .. }, lost) = watch.into_list(Mirror::list_with_unknown).await?;
        if let Some(doubt) = state.doubt {
            return Err(ValueError::Unavailable(doubt.cause.detail().to_owned()));
        }
        if state.unknown == Some(Unknown::Full) {
            return Err(ValueError::Unknown(Unknown::Full.to_string()));
        }
        Ok(lost.iter().filter_map(|entry| entry.key().parse().ok()).collect())
    }

    /// Deletes those of `keys` whose content is lost, and returns them. If there are any, it takes 10 s. Any version may
    /// change this.
    ///
    /// # Errors
    /// As [`Self::lost_keys`] and [`Self::delete`].
    #[doc(hidden)]
    pub async fn delete_lost(&self, keys: &TopicFilter) -> Result<Vec<Topic>, ValueError> {
        let found = self.lost_keys(keys).await?;
        let Some(first) = found.first() else { return Ok(found) };
        // A key that somebody has just set again must stay. A write from now on beats this version, and a current daemon
        // has each earlier one after the wait.
        let version = self.begin_set(first).await?;
        sleep(Duration::from_millis(CURRENT_MS)).await;
        let mut lost = self.lost_keys(keys).await?;
        lost.retain(|key| found.binary_search_by(|other| other.as_str().cmp(key.as_str())).is_ok());

        let mut deletions = ValueSet::default();
        for key in &lost {
            deletions.push(Kind::Deleted, key, "", &[])?;
        }
        if !deletions.is_empty() {
            self.finish_set(first, version, &deletions, SetOptions::default()).await?;
        }
        Ok(lost)
    }
}
