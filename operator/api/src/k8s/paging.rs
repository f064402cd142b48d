//! Lists objects one page at a time.
//!
//! A whole list may not fit into memory: a single pod can be as large as a megabyte. So the caller takes the fields
//! that it needs from each page before it asks for the next page, and may stop early.

use std::fmt::Debug;

use kube::api::{Api, ListParams};
use serde::de::DeserializeOwned;

/// A list that is being read. Call [`Self::next_page`] until it returns None.
pub struct Pages<K> {
    api: Api<K>,
    /// The request for the next page.
    params: ListParams,
    is_finished: bool,
}

impl<K: Clone + DeserializeOwned + Debug> Pages<K> {
    /// Lists the objects that `params` selects, in pages of `params.limit` objects. Sends no request yet.
    pub fn new(api: Api<K>, params: ListParams) -> Self {
        Self { api, params, is_finished: false }
    }

    /// Reads one page, with one request. After the last page, returns None without a request.
    pub async fn next_page(&mut self) -> kube::Result<Option<Vec<K>>> {
        if self.is_finished() {
            return Ok(None);
        }
        let page = self.api.list(&self.params).await?;
        // The API server sends a `continue` token if another page follows. The last page has none, or an empty one.
        self.params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
        self.is_finished = self.params.continue_token.is_none();
        Ok(Some(page.items))
    }

    /// Whether the last page has been read.
    pub fn is_finished(&self) -> bool {
        self.is_finished
    }
}
