//! What identifies a mirror, and how its task and its readers signal each other.
//!
//! A mirror costs a session and memory, so watches share one whenever they can. For example, a hundred watches of
//! `flags/*` with the same token have the same [`MirrorSpec`], and therefore one mirror.

use std::sync::Arc;

use overlay_protocol::client::values::MirrorId;
use overlay_protocol::identity::{TenantId, TopicFilter};
use tokio::sync::{Notify, watch};

use super::error::ValueError;
use crate::token::{Token, TokenFile};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MirrorKey {
    pub(super) tenant: TenantId,
    pub(super) mirror: MirrorId,
}

/// What a mirror fetches, and with which token. Readers with equal specs share a mirror.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct MirrorSpec {
    pub(super) tenant: TenantId,
    token: TokenId,
    kind: MirrorKind,
}

impl MirrorSpec {
    pub(super) fn new(tenant: TenantId, token: &Token, kind: MirrorKind) -> Self {
        let token = match token {
            Token::File(file) => TokenId::File(file.clone()),
            Token::Fixed(_) => TokenId::Fixed(blake3::hash(&token.read().unwrap_or_default())),
        };
        Self { tenant, token, kind }
    }

    pub(super) fn is_copy(&self) -> bool {
        self.kind == MirrorKind::Copy
    }
}

/// Tells tokens apart. A file stays the same token when its content is renewed, so its mirrors go on.
#[derive(Clone, PartialEq, Eq)]
enum TokenId {
    Fixed(blake3::Hash),
    File(TokenFile),
}

#[derive(Clone, PartialEq, Eq)]
pub(super) enum MirrorKind {
    /// The *copy*: the one mirror of a token whose keys change with what is read and watched.
    Copy,
    /// A mirror for watches of exactly these keys.
    FixedKeys(Vec<TopicFilter>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum MirrorStatus {
    /// The first attempt to reach a daemon is under way.
    Connecting,
    /// A daemon has accepted the token, and sends updates.
    Streaming,
    /// The last attempt or session has failed with this error, and the task tries again.
    Retrying(ValueError),
    /// The mirror has ended for good.
    Ended(ValueError),
}

/// The signals between a mirror's task and its readers.
#[derive(Clone)]
pub(super) struct MirrorSignals {
    pub(super) status: watch::Sender<MirrorStatus>,
    /// Wakes the task when the mirror's keys or its token may have changed.
    pub(super) wake_task: Arc<Notify>,
}

impl MirrorSignals {
    pub(super) fn new() -> Self {
        Self { status: watch::Sender::new(MirrorStatus::Connecting), wake_task: Arc::default() }
    }

    pub(super) fn has_ended(&self) -> bool {
        matches!(*self.status.borrow(), MirrorStatus::Ended(_))
    }
}
