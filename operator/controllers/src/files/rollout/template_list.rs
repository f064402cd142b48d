//! Writes the template list.
//!
//! The director derives the list from its state after each decision.
//!
//! Without a list, new pods start with the stable version. That is no reason to keep changes from the running pods. So
//! a failed write is only a warning, and does not stop the rollout.

use overlay_api::k8s::config_map;
use overlay_files::target::TemplateList;

use super::context::RolloutContext;
use super::desired::{Desired, Files};
use super::error::{Purpose, RolloutError};
use super::owned::{NewFiles, OwnedConfigMap};
use crate::problem::quote;

/// Keeps the ConfigMap with the list up to date. Call [`Self::read`] first, and again to retry after a failure.
pub(super) struct TemplateListWriter {
    config_map: OwnedConfigMap,
    state: ListState,
}

enum ListState {
    /// The ConfigMap has not been compared with a list since it was last read or written.
    Unchecked,
    /// The ConfigMap has this list. None means that it is empty or missing. Remembering the list saves encoding and
    /// hashing it at each decision.
    Matches(Option<TemplateList>),
    /// A write has failed. No further write is tried until the next read.
    Failed(RolloutError),
}

impl TemplateListWriter {
    pub(super) fn new(name: String) -> Self {
        Self { config_map: OwnedConfigMap::new(Purpose::TemplateList, name), state: ListState::Unchecked }
    }

    pub(super) fn name(&self) -> &str {
        &self.config_map.name
    }

    /// None if the ConfigMap does not exist, or has not been read.
    ///
    /// The director compares this version with its watch, to notice that somebody else has changed the list.
    pub(super) fn resource_version(&self) -> Option<&str> {
        self.config_map.resource_version()
    }

    /// The message for the status, if a write has failed since the last read.
    pub(super) fn failure(&self) -> Option<String> {
        match &self.state {
            ListState::Failed(error) => Some(quote(&error.to_string())),
            ListState::Unchecked | ListState::Matches(_) => None,
        }
    }

    /// Reads the ConfigMap, and corrects its owners.
    pub(super) async fn read(
        &mut self,
        context: &RolloutContext<'_>,
        desired: Option<&Desired>,
    ) -> Result<(), RolloutError> {
        self.state = ListState::Unchecked;
        self.config_map.plan_owners(context, desired);
        self.config_map.read(context).await?;
        self.config_map.correct_owners(context).await
    }

    /// Makes the ConfigMap have `list`. With None, an existing ConfigMap is emptied, because pods may still mount it.
    ///
    /// `list` is None without `newTemplates: Latest`. An error is not returned, but kept for `failure`.
    pub(super) async fn update(&mut self, context: &RolloutContext<'_>, list: Option<TemplateList>) {
        match &self.state {
            // A write is conditional on the `resourceVersion` last read, which may be stale. Retry only after `read`.
            ListState::Failed(_) => {}
            ListState::Matches(stored) if *stored == list => {}
            ListState::Matches(_) | ListState::Unchecked => {
                self.state = self.write_if_different(context, list).await.unwrap_or_else(ListState::Failed);
            }
        }
    }

    /// Writes the list unless the ConfigMap has it already, and returns the next state.
    async fn write_if_different(
        &mut self,
        context: &RolloutContext<'_>,
        list: Option<TemplateList>,
    ) -> Result<ListState, RolloutError> {
        let mut files = Files::new();
        if let Some(list) = &list {
            files.insert(TemplateList::FILE.to_owned(), serde_json::json!(list).to_string().into());
        }
        let is_current = match &self.config_map.stored {
            Some(stored) => stored.content == config_map::content(&files)?,
            // A missing ConfigMap is not created only to be empty.
            None => files.is_empty(),
        };
        if is_current {
            return Ok(ListState::Matches(list));
        }
        let rollout_state = None;
        self.config_map.save(context, rollout_state, NewFiles::Generated(files)).await?;
        // The next `update` compares the list with what the API server has returned for this write.
        Ok(ListState::Unchecked)
    }
}
