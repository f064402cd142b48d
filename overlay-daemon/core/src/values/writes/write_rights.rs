//! Checks each entry that a client sends. The START of a write names no keys, so its token can be checked against them
//! only as they arrive.

use overlay_protocol::config::ValueLimits;
use overlay_protocol::grant::{Action, Grant};
use overlay_protocol::identity::{TenantId, TopicFilter};
use overlay_protocol::rejection::{Refusal, Rejection};
use overlay_protocol::status::Status;
use overlay_protocol::values::model::entry::{Entry, Kind};
use overlay_protocol::values::model::reports;
use overlay_protocol::values::records::client_record::Scope;

pub(crate) const MALFORMED: Rejection =
    Rejection::new(Status::BadRequest, "the frame is no batch of values and deletions");
const OUTSIDE_FILL: Rejection =
    Rejection::new(Status::BadRequest, "a key is outside the prefix that is to be complete");
const OUTSIDE_REPLACE: Rejection = Rejection::new(Status::BadRequest, "a key is outside the prefix that is replaced");
const TOO_LONG: Rejection = Rejection::new(Status::BadRequest, "the lifetime is too long");

/// What the token of a writer allows in its tenant.
#[derive(Debug)]
pub(crate) struct WriteRights {
    pub(crate) grant: Grant,
    pub(crate) tenant: TenantId,
}

impl WriteRights {
    /// Whether the answer to a write may show this key's stored entry, as it does if a newer write has won.
    pub(crate) fn may_read(&self, key: &str) -> bool {
        let Ok(key) = key.parse::<TopicFilter>() else { return false };
        self.grant.permit(Action::Read(&key), self.tenant).is_ok()
    }

    /// Whether one request may write several keys. The permission `WriteLarge` covers both that and large values. A
    /// token lacks it if it only lets a follower write its report, which is one small key.
    pub(crate) fn may_write_several_keys(&self) -> bool {
        self.grant.permit(Action::WriteLarge, self.tenant).is_ok()
    }

    /// Checks that a draft is valid, and that the client may write it in a request with this scope.
    pub(crate) fn check(&self, draft: &Entry, scope: &Scope, limits: &ValueLimits) -> Result<(), Refusal> {
        // Only daemons make marks, and tombstones that say that a key has expired or is forgotten.
        if draft.is_mark() || !matches!(draft.kind(), Kind::Bytes | Kind::Object | Kind::Deleted) {
            return Err(MALFORMED.into());
        }
        let key: TopicFilter = draft.key().parse().map_err(|_| MALFORMED)?;
        let naming_key = |rejection| Refusal(rejection, format!(": {key}"));
        // Drafts that are never stored need no permission.
        if !scope.ignores(draft) {
            self.grant.require(Action::Write(&key), self.tenant)?;
        }
        reports::check_size(draft)?;
        match scope {
            Scope::Complete(prefix) if !prefix.covers(&key) => return Err(naming_key(OUTSIDE_FILL)),
            Scope::Replace(prefix) if !prefix.covers(&key) => return Err(naming_key(OUTSIDE_REPLACE)),
            Scope::Delete(_) => return Err(MALFORMED.into()),
            Scope::Keys | Scope::Complete(_) | Scope::Replace(_) => {}
        }
        if draft.draft_ttl_ms() > limits.max_ttl_ms {
            return Err(Refusal(TOO_LONG, format!(": values.maxLifetime is {}", duration(limits.max_ttl_ms))));
        }
        Ok(())
    }
}

/// Writes a duration in the largest unit that keeps it exact, so that a client can pass the text as its `ttl`.
fn duration(ms: u64) -> String {
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s")];
    let (unit_ms, unit) = units.into_iter().find(|(unit_ms, _)| ms.is_multiple_of(*unit_ms)).unwrap_or((1, "ms"));
    format!("{}{unit}", ms / unit_ms)
}
