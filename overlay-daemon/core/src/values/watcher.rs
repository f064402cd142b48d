//! The stream of a client that watches. It is sent what its session has room for, and skips versions otherwise.

use bytes::Bytes;

use super::client_record::{Standing, Update};
use super::store::{Cursor, Store};
use super::wire::Batch;
use crate::identity::TopicFilter;

#[derive(Debug)]
pub(super) struct Watcher {
    cursor: Cursor,
    /// Which standing it was told, by the engine's count of them. None before the first update.
    told: Option<u64>,
    /// Its last update said that there is nothing more.
    is_drained: bool,
}

impl Watcher {
    pub(super) fn new(keys: &[TopicFilter], store: &Store) -> Self {
        Self { cursor: Cursor::new(keys, store), told: None, is_drained: false }
    }

    pub(super) fn has_missed(&self, store: &Store) -> bool {
        self.cursor.has_missed(store)
    }

    /// The next update, which must be sent.
    pub(super) fn poll(&mut self, store: &Store, (count, standing): (u64, &Standing)) -> Option<Bytes> {
        let mut batch = Batch::default();
        let is_drained = self.cursor.read(store, |entry| batch.push(entry));
        let tells = self.told.is_none_or(|told| is_drained && told != count);
        if batch.is_empty() && self.is_drained && !tells {
            return None;
        }
        (self.is_drained, self.told) = (is_drained, if tells { Some(count) } else { self.told });
        let standing = tells.then(|| standing.concerning(self.cursor.filters()));
        Some(Update::encode(is_drained, standing.as_ref(), batch))
    }
}
