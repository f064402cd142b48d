//! What identifies a feed, and how its task and its readers signal each other.
//!
//! A feed costs a session and a mirror, so watches share one whenever they can. For example, a hundred watches of
//! `flags/*` with the same token have the same [`FeedSpec`], and therefore one feed.

use std::sync::Arc;

use overlay_protocol::client::values::MirrorId;
use overlay_protocol::identity::{TenantId, TopicFilter};
use tokio::sync::{Notify, watch};

use super::error::ValueError;
use crate::token::{Token, TokenFile};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FeedId {
    pub(super) tenant: TenantId,
    pub(super) mirror: MirrorId,
}

/// What a feed fetches, and with which token. Readers with equal specs share a feed.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct FeedSpec {
    pub(super) tenant: TenantId,
    token: TokenId,
    kind: FeedKind,
}

impl FeedSpec {
    pub(super) fn new(tenant: TenantId, token: &Token, kind: FeedKind) -> Self {
        let token = match token {
            Token::File(file) => TokenId::File(file.clone()),
            Token::Fixed(_) => TokenId::Fixed(blake3::hash(&token.read().unwrap_or_default())),
        };
        Self { tenant, token, kind }
    }

    pub(super) fn is_copy(&self) -> bool {
        self.kind == FeedKind::Copy
    }
}

/// Tells tokens apart. A file stays the same token when its content is renewed, so its feeds go on.
#[derive(Clone, PartialEq, Eq)]
enum TokenId {
    Fixed(blake3::Hash),
    File(TokenFile),
}

#[derive(Clone, PartialEq, Eq)]
pub(super) enum FeedKind {
    /// The feed behind the client's local copy of the values that one token reads. Its keys change with what is read
    /// and watched.
    Copy,
    /// A feed for watches of exactly these keys.
    FixedKeys(Vec<TopicFilter>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum FeedStatus {
    /// The first attempt to reach a daemon is under way.
    Connecting,
    /// A daemon has accepted the token, and sends updates.
    Streaming,
    /// The last attempt or session has failed with this error, and the task tries again.
    Retrying(ValueError),
    /// The feed has ended for good.
    Ended(ValueError),
}

/// The signals between a feed's task and its readers.
#[derive(Clone)]
pub(super) struct FeedSignals {
    pub(super) status: watch::Sender<FeedStatus>,
    /// Wakes the task when the feed's keys or its token may have changed.
    pub(super) wake_task: Arc<Notify>,
}

impl FeedSignals {
    pub(super) fn new() -> Self {
        Self { status: watch::Sender::new(FeedStatus::Connecting), wake_task: Arc::default() }
    }

    pub(super) fn has_ended(&self) -> bool {
        matches!(*self.status.borrow(), FeedStatus::Ended(_))
    }
}
