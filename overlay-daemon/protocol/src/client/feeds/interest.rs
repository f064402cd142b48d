//! What an application asks for, and what a feed asks for on its behalf.

use std::sync::Arc;

use super::topics::Topics;

/// The topics of a subscription, and what its token claims to allow. The claims are not verified: they only decide what
/// a feed asks a daemon for.
#[derive(Debug)]
pub struct Interest {
    pub(super) topics: Arc<Topics>,
    /// None if the claims don't cover the topics. The daemon will say why, in a feed that nobody else depends on.
    allowed: Option<Topics>,
    expires_unix_ms: u64,
}

impl Interest {
    /// An interest in `topics`, with a token that claims to allow `allowed` until it expires.
    #[must_use]
    pub fn new(topics: Topics, allowed: Topics, expires_unix_ms: u64) -> Self {
        let allowed = allowed.covers(&topics).then_some(allowed);
        Self { topics: Arc::new(topics), allowed, expires_unix_ms }
    }

    /// Whether it may share feeds with the other subscriptions of its token.
    pub(super) fn may_share(&self, unix_ms: u64) -> bool {
        self.allowed.is_some() && unix_ms < self.expires_unix_ms
    }

    /// The topics of a feed that also serves `others`. If they are too many for one subscription, they become prefixes.
    pub(super) fn union<'a>(&self, others: impl Iterator<Item = &'a Topics>) -> Topics {
        let topics: Topics = others.flat_map(Topics::iter).cloned().chain(self.topics.iter().cloned()).collect();
        match &self.allowed {
            Some(allowed) if !topics.fit_a_subscription() => topics.widen(allowed),
            _ => topics,
        }
    }

    /// The common prefixes of these topics, for a feed that more topics are likely to follow.
    pub(super) fn widen(&self, topics: Topics) -> Topics {
        let Some(allowed) = &self.allowed else { return topics };
        let prefixes = topics.widen(allowed);
        // Unrelated topics have no prefix, and are no reason to receive every message of the mesh.
        let has_everything = prefixes.iter().any(|filter| filter.prefix() == Some(""));
        if has_everything { topics } else { prefixes }
    }
}
