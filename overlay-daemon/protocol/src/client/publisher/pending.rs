//! A message that waits to be accepted.

use super::content::Content;
use super::waiter::{Failure, Waiter};
use crate::message::{MessageId, PublisherNonce};

/// A message that waits to be accepted.
#[derive(Debug)]
pub struct Pending<W: Waiter> {
    pub(super) content: Content,
    pub(super) token: W::Token,
    pub(super) nonce: PublisherNonce,
    /// When its waiter gets a result at the latest. `None` once that has one.
    pub(super) deadline: Option<W::Time>,
    pub(super) waiter: W,
    /// A daemon may have accepted it, and its answer was lost.
    pub(super) may_be_accepted: bool,
    /// It is large, and was waiting when the daemon asked for a pause.
    pub(super) needs_probe: bool,
}

impl<W: Waiter> Pending<W> {
    /// A message that was never sent. `nonce` names the publisher, if this message begins a new one.
    pub fn new(content: Content, token: W::Token, nonce: PublisherNonce, deadline: W::Time, waiter: W) -> Self {
        Self { content, token, nonce, deadline: Some(deadline), waiter, may_be_accepted: false, needs_probe: false }
    }

    /// Whoever waits for it.
    pub fn waiter(&self) -> &W {
        &self.waiter
    }

    /// Whether its waiter has no result yet.
    pub(super) fn is_awaited(&self) -> bool {
        self.deadline.is_some()
    }

    pub(super) fn is_due(&self, now: W::Time) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= now)
    }

    /// Gives its waiter a result, unless that has one.
    pub(super) fn finish(&mut self, result: Result<MessageId, Failure<W::Rejection>>) {
        if self.is_awaited() {
            self.deadline = None;
            self.waiter.finish(result);
        }
    }

    /// Gives up, though a daemon may have accepted it.
    pub(super) fn finish_unknown(&mut self, reason: &str) {
        self.finish(Err(Failure::Unknown(reason.to_owned())));
    }
}
