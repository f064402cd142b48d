//! Which token may read which copy.
//!
//! A renewed fixed token has other bytes, so it gets a copy of its own. That copy should not download everything again.
//! So this module also finds the copies of the tokens that a token has replaced.

use std::collections::BTreeMap;

use super::mirror_spec::MirrorKey;
use super::token_snapshot::{AcceptedToken, TokenSnapshot};

/// The token of each copy, from when a daemon accepts it until one refuses it.
#[derive(Default)]
pub(super) struct CopyTokens(BTreeMap<MirrorKey, AcceptedToken>);

impl CopyTokens {
    pub(super) fn get(&self, copy: MirrorKey) -> Option<&AcceptedToken> {
        self.0.get(&copy)
    }

    /// Returns the token that the copy had before.
    pub(super) fn insert(&mut self, copy: MirrorKey, token: AcceptedToken) -> Option<AcceptedToken> {
        self.0.insert(copy, token)
    }

    pub(super) fn remove(&mut self, copy: MirrorKey) {
        self.0.remove(&copy);
    }

    /// The copies, of any tenant, that `token` may read at this time.
    pub(super) fn readable_with(&self, token: &TokenSnapshot, unix_ms: u64) -> impl Iterator<Item = MirrorKey> {
        let readable =
            self.0.iter().filter(move |(_, accepted)| accepted.hash == token.hash && !accepted.has_expired(unix_ms));
        readable.map(|(copy, _)| *copy)
    }

    /// The other copies of the same tenant whose tokens the token of `copy` has replaced.
    pub(super) fn replaced_by(&self, copy: MirrorKey) -> impl Iterator<Item = MirrorKey> {
        let token = self.get(copy);
        let others = self.0.iter().filter(move |(other, _)| other.tenant == copy.tenant && **other != copy);
        let replaced = others.filter(move |(_, earlier)| token.is_some_and(|token| token.renews(earlier)));
        replaced.map(|(other, _)| *other)
    }

    /// Of the copies that `copy` has replaced, the one whose token expires last.
    pub(super) fn predecessor(&self, copy: MirrorKey) -> Option<MirrorKey> {
        self.replaced_by(copy).max_by_key(|other| self.get(*other).map(|token| token.claims.exp))
    }
}
