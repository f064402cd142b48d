//! Finds the streams whose token is no longer valid.
//!
//! A token is verified once, when its stream starts (see [`overlay_protocol::grant`]), but a subscription can stay open for days.
//! So this table remembers each token's expiry and signing key. The `Daemon` ends a stream when its token expires, or when
//! the key is no longer trusted.
//!
//! Tokens are verified outside the `Daemon`, by the task that reads the session. That *reader* and this table get a new set
//! of trusted keys at different moments. So each set has a rising *generation*, and a token's `SignedBy` names the
//! generation that verified it.

use std::collections::{BTreeMap, BTreeSet};

use overlay_protocol::grant::{SignedBy, StreamExpiry, TokenKey};
use overlay_protocol::rejection::Rejection;
use overlay_protocol::status::Status;
use overlay_protocol::time::{Millis, Time};

use crate::daemon::model::events::SessionId;

pub(in crate::daemon) const EXPIRED: Rejection = Rejection::new(Status::Unauthorized, "the token has expired");
pub(in crate::daemon) const KEY_REMOVED: Rejection =
    Rejection::new(Status::Unauthorized, "the token's key is not known");

/// The tokens of all inbound streams, and the keys that are trusted to sign tokens.
#[derive(Debug, Default)]
pub(in crate::daemon) struct StreamTokens {
    trusted: BTreeSet<TokenKey>,
    /// The generation of `trusted`.
    generation: u64,
    tokens: BTreeMap<(SessionId, u64), StreamExpiry>,
    /// An index of `tokens`: the expiry in Unix milliseconds, the session and the `corr_id`.
    by_expiry: BTreeSet<(u64, SessionId, u64)>,
    /// The earliest expiry, converted to the monotonic clock. `remove` leaves it alone, so it may be too early.
    next_expiry: Option<Millis>,
}

impl StreamTokens {
    /// Starts to track the token of a stream that was just opened, or renewed with a new token.
    pub(in crate::daemon) fn insert(&mut self, id: SessionId, corr_id: u64, token: StreamExpiry, time: Time) {
        self.remove(id, corr_id);
        self.tokens.insert((id, corr_id), token);
        self.by_expiry.insert((token.unix_ms, id, corr_id));
        self.schedule(time);
    }

    pub(in crate::daemon) fn remove(&mut self, id: SessionId, corr_id: u64) {
        if let Some(token) = self.tokens.remove(&(id, corr_id)) {
            self.by_expiry.remove(&(token.unix_ms, id, corr_id));
        }
    }

    /// Checks the key of a token that was verified a moment ago: the keys may have changed since.
    pub(in crate::daemon) fn check_key(&self, key: SignedBy) -> Result<(), Rejection> {
        if self.trusts(key) { Ok(()) } else { Err(KEY_REMOVED) }
    }

    /// Whether a key is trusted. A key that was verified with this table's generation is in `trusted`. A key from a
    /// newer generation counts as trusted too, because the reader is ahead of this table. Only a key from an older
    /// generation may have been removed.
    fn trusts(&self, key: SignedBy) -> bool {
        key.generation >= self.generation || self.trusted.contains(&key.key)
    }

    /// Schedules the next check for the first expiry.
    ///
    /// The wall clock may jump, but the `Daemon` also checks every second: a jump ahead is noticed then, and after a jump
    /// back the check is only early.
    fn schedule(&mut self, time: Time) {
        let first = self.by_expiry.first();
        self.next_expiry = first.map(|(expiry, ..)| time.now.after(expiry.saturating_sub(time.unix_ms)));
    }

    /// Replaces the trusted keys. Returns the streams whose key is no longer trusted, which the `Daemon` then ends.
    pub(in crate::daemon) fn handle_keys(
        &mut self,
        generation: u64,
        keys: BTreeSet<TokenKey>,
    ) -> Vec<(SessionId, u64)> {
        self.generation = generation;
        self.trusted = keys;
        self.tokens.iter().filter(|(_, token)| !self.trusts(token.signed_by)).map(|(stream, _)| *stream).collect()
    }

    /// Takes out the next stream whose token has expired. At each timeout, the `Daemon` calls this until it returns None.
    /// That last call leaves `next_expiry` up to date.
    pub(in crate::daemon) fn pop_expired(&mut self, time: Time) -> Option<(SessionId, u64)> {
        self.schedule(time);
        let &(expiry_unix_ms, id, corr_id) = self.by_expiry.first()?;
        if expiry_unix_ms > time.unix_ms {
            return None;
        }
        self.remove(id, corr_id);
        Some((id, corr_id))
    }

    /// When the `Daemon` must call `pop_expired` next.
    pub(in crate::daemon) fn poll_timeout(&self) -> Option<Millis> {
        self.next_expiry
    }

    #[cfg(test)]
    pub(in crate::daemon) fn len(&self) -> usize {
        assert_eq!(self.tokens.len(), self.by_expiry.len());
        self.tokens.len()
    }
}
