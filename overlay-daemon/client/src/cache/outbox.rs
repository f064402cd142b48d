//! The invalidations of one cache that the mesh has yet to accept.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use serde_json::Value;

use super::message::CLEAR;
use crate::cache_registry::Invalidation;

const MAX_KEYS: usize = 100_000;
const MAX_KEY_BYTES: usize = 16 << 20;
/// A message grows only to this size, but a single key may be larger.
const MESSAGE_BYTES: usize = 256 << 10;

enum Queued {
    Keys { keys: BTreeSet<String>, bytes: usize },
    All,
}

struct Message {
    payload: Bytes,
    keys: usize,
}

impl Message {
    const CLEAR: Self = Self { payload: Bytes::from_static(CLEAR.as_bytes()), keys: 1 };
}

/// Has two batches: one is being sent, message by message, and the other collects what is added meanwhile. So a key that is
/// added during its own request is sent again. Each batch has a `W`, on which its callers wait.
///
/// Beyond [`MAX_KEYS`] or [`MAX_KEY_BYTES`] in both, one message that empties the other caches replaces the second batch.
#[derive(Default)]
pub(super) struct Outbox<W> {
    sending: VecDeque<Message>,
    sending_waiter: W,
    queued: Option<Queued>,
    queued_waiter: W,
}

impl<W: Default> Outbox<W> {
    pub(super) fn add(&mut self, invalidation: Invalidation) -> &W {
        let queued = self.queued.get_or_insert(Queued::Keys { keys: BTreeSet::new(), bytes: 0 });
        match (invalidation, &mut *queued) {
            (Invalidation::Keys(added), Queued::Keys { keys, bytes }) => {
                for key in added {
                    let length = key.len();
                    if keys.insert(key) {
                        *bytes += length;
                    }
                }
            }
            _ => *queued = Queued::All,
        }
        if self.unsent_keys() > MAX_KEYS || self.unsent_bytes() > MAX_KEY_BYTES {
            self.queued = Some(Queued::All);
        }
        &self.queued_waiter
    }

    /// The payload to publish. It stays the same until one of the `handle_` methods is called.
    pub(super) fn poll_message(&mut self) -> Option<Bytes> {
        if self.sending.is_empty() {
            self.sending = match self.queued.take()? {
                Queued::Keys { keys, .. } => pack(keys),
                Queued::All => [Message::CLEAR].into(),
            };
            self.sending_waiter = std::mem::take(&mut self.queued_waiter);
        }
        self.sending.front().map(|message| message.payload.clone())
    }

    /// Returns the batch's waiter if that was its last message.
    pub(super) fn handle_accepted(&mut self) -> Option<W> {
        self.sending.pop_front();
        self.sending.is_empty().then(|| std::mem::take(&mut self.sending_waiter))
    }

    /// A key fits into no message, so the other caches must drop all.
    pub(super) fn handle_too_large(&mut self) {
        self.sending = [Message::CLEAR].into();
    }

    /// Gives the batch up, and returns its waiter.
    pub(super) fn handle_refused(&mut self) -> W {
        self.sending.clear();
        std::mem::take(&mut self.sending_waiter)
    }

    /// Takes the waiters of both batches. The keys stay.
    pub(super) fn take_waiters(&mut self) -> [W; 2] {
        [std::mem::take(&mut self.sending_waiter), std::mem::take(&mut self.queued_waiter)]
    }

    pub(super) fn unsent_keys(&self) -> usize {
        let queued = match &self.queued {
            Some(Queued::Keys { keys, .. }) => keys.len(),
            Some(Queued::All) => 1,
            None => 0,
        };
        queued + self.sending.iter().map(|message| message.keys).sum::<usize>()
    }

    fn unsent_bytes(&self) -> usize {
        let queued = if let Some(Queued::Keys { bytes, .. }) = &self.queued { *bytes } else { 0 };
        queued + self.sending.iter().map(|message| message.payload.len()).sum::<usize>()
    }
}

/// Splits keys into arrays of JSON. There is at least one.
fn pack(keys: BTreeSet<String>) -> VecDeque<Message> {
    let message = |texts: &[String]| Message { payload: format!("[{}]", texts.join(",")).into(), keys: texts.len() };
    let mut messages = VecDeque::new();
    let mut texts = Vec::new();
    let mut bytes = 0;
    for key in keys {
        let text = Value::String(key).to_string();
        // A comma or the closing bracket follows it.
        let text_bytes = text.len() + 1;
        if !texts.is_empty() && bytes + text_bytes >= MESSAGE_BYTES {
            messages.push_back(message(&texts));
            texts.clear();
            bytes = 0;
        }
        bytes += text_bytes;
        texts.push(text);
    }
    messages.push_back(message(&texts));
    messages
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_key_that_is_added_during_its_request_goes_into_the_next_one() {
        let keys = |keys: &[&str]| Invalidation::Keys(keys.iter().map(ToString::to_string).collect());
        let mut outbox = Outbox::<Cell<&str>>::default();
        outbox.add(keys(&["a"])).set("first");
        assert_eq!(outbox.poll_message().unwrap(), r#"["a"]"#);
        outbox.add(keys(&["b", "a"])).set("second");
        outbox.add(keys(&["b"]));
        assert_eq!(outbox.unsent_keys(), 3);

        assert_eq!(outbox.poll_message().unwrap(), r#"["a"]"#);
        assert_eq!(outbox.handle_accepted().unwrap().get(), "first");
        assert_eq!(outbox.poll_message().unwrap(), r#"["a","b"]"#);
        assert_eq!(outbox.handle_refused().get(), "second");
        assert_eq!(outbox.poll_message(), None);
    }

    #[test]
    fn many_keys_are_split_and_their_callers_wait_for_the_last_message() {
        let keys: Vec<String> = (0..30_000).map(|number| format!("{number:05}{}", "\n".repeat(10))).collect();
        let mut outbox = Outbox::<()>::default();
        outbox.add(Invalidation::Keys(keys.clone()));
        let mut sent = Vec::new();
        while let Some(payload) = outbox.poll_message() {
            assert!(payload.len() <= MESSAGE_BYTES);
            sent.extend(serde_json::from_slice::<Vec<String>>(&payload).unwrap());
            assert_eq!(outbox.handle_accepted().is_some(), sent.len() == keys.len());
        }
        assert_eq!(sent, keys);
    }
}
