//! What a capability token allows: audience, subject, tenants, topics for each action, and time. The shell verifies
//! its signature first.

mod versions;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::identity::{SpiffeId, TenantId, TopicFilter};
use crate::rejection::{Refusal, Rejection};
use crate::status::{ErrorReason, Status};
pub use versions::{TOKEN_VERSION, VersionedClaims};

/// The `sub` claim of tokens for clients on the Unix socket. Rejected on every other transport.
pub const LOCAL_SUBJECT: &str = "local";
/// The most entries that each list of a token may have.
pub const MAX_CLAIM_ENTRIES: usize = 64;
/// Milliseconds by which a token is accepted before its `nbf`, since clocks differ.
pub const CLOCK_SKEW_MS: u64 = 5_000;
/// The keys of followers' reports begin with this. An entry of `write` under it is only the right to report: it allows
/// neither objects nor requests for many keys.
pub const REPORT_PREFIX: &str = ".overlay/reports/";
/// The keys of the operator's targets begin with this. They decide which files pods get, so a wider entry of `write`,
/// such as `*`, does not allow them.
pub const TARGET_PREFIX: &str = ".overlay/targets/";

/// The answer to a token whose `sub` does not cover its sender. Sidecars of 0.12 compare its text.
pub const OTHER_SUBJECT: Rejection =
    Rejection::new(Status::Unauthorized, "the token is for another subject").because(ErrorReason::OtherSubject);

/// Whether a key or a prefix is under [`TARGET_PREFIX`].
#[must_use]
pub fn is_target(keys: impl AsRef<[u8]>) -> bool {
    keys.as_ref().starts_with(TARGET_PREFIX.as_bytes())
}

/// What a request needs a token for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action<'a> {
    /// Publish on all of these topics.
    Publish(&'a TopicFilter),
    /// Subscribe to these topics.
    Subscribe(&'a TopicFilter),
    /// Read objects, and ask whether they exist.
    Get,
    /// Store and remove objects.
    Put,
    /// Read and watch these values.
    Read(&'a TopicFilter),
    /// Read any value at all.
    ReadSome,
    /// Set and delete these values.
    Write(&'a TopicFilter),
    /// Set any value at all.
    WriteSome,
    /// Set many values at once, and store the objects that are the content of large values.
    WriteLarge,
    /// Read the state of the daemon.
    Admin,
    /// Send gossip. Needs leave to publish on every topic. In version 1 of the tokens, on any.
    Gossip,
}

impl Action<'_> {
    /// Adds the action's topic or key to a 403. Other rejections have nothing to do with it.
    #[must_use]
    pub fn explain(self, rejection: Rejection) -> Refusal {
        let detail = match self {
            _ if rejection.status != Status::Forbidden => String::new(),
            Self::Publish(topics) | Self::Subscribe(topics) => format!(". Topic: {topics}"),
            Self::Read(keys) | Self::Write(keys) => format!(". Key: {keys}"),
            _ => String::new(),
        };
        Refusal(rejection, detail)
    }
}

/// The token that a daemon presents to its peers. Its `Debug` doesn't show it.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct PeerToken(pub Bytes);

impl std::fmt::Debug for PeerToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PeerToken")
    }
}

/// The claims of a token. Also read from one of [version 1](VersionedClaims).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "VersionedClaims")]
pub struct Claims {
    /// The OverlayNode that accepts the token, without a pod.
    pub aud: SpiffeId,
    /// Who may present the token: the SPIFFE id of a certificate, one above it by whole path segments, or
    /// [`LOCAL_SUBJECT`].
    pub sub: String,
    /// The tenants that it is valid for.
    pub tenants: Vec<TenantId>,
    /// Topics on which the holder may publish.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub publish: Vec<TopicFilter>,
    /// Topics to which the holder may subscribe.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub subscribe: Vec<TopicFilter>,
    /// What the holder may do with objects.
    #[serde(flatten)]
    pub objects: ObjectRights,
    /// What the holder may do with values.
    #[serde(flatten)]
    pub values: ValueRights,
    /// Whether the holder may read the state of the daemon.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub admin: bool,
    /// The start of its validity, in seconds since 1970.
    pub nbf: u64,
    /// The end of its validity, in seconds since 1970.
    pub exp: u64,
}

impl Claims {
    /// An entry of `write` must name the targets. The administrator's token at a daemon's socket needs only `*`.
    fn allows_writing_targets(&self, keys: &TopicFilter) -> bool {
        let is_local_admin = self.admin && self.sub == LOCAL_SUBJECT;
        self.values.write.iter().any(|allowed| allowed.covers(keys) && (is_local_admin || is_target(allowed.as_str())))
    }
}

/// The claims about objects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ObjectRights {
    /// Whether the holder may read any object whose name is known.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub get: bool,
    /// Whether the holder may store objects, and remove any.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub put: bool,
}

impl ObjectRights {
    /// Both.
    pub const ALL: Self = Self { get: true, put: true };
}

/// The claims about values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ValueRights {
    /// Keys that the holder may read and watch.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub read: Vec<TopicFilter>,
    /// Keys that the holder may set and delete.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub write: Vec<TopicFilter>,
}

impl ValueRights {
    /// Both, for all keys.
    #[must_use]
    pub fn all() -> Self {
        Self { read: vec![TopicFilter::all()], write: vec![TopicFilter::all()] }
    }

    /// The entries of `write` that are more than the right to report.
    fn full_write(&self) -> impl Iterator<Item = &TopicFilter> {
        self.write.iter().filter(|keys| !keys.as_str().starts_with(REPORT_PREFIX))
    }

    /// To replace or delete a prefix leaves a note, and all clients share the room for those.
    fn allows_write(&self, keys: &TopicFilter) -> bool {
        match keys.prefix() {
            Some(_) => self.full_write().any(|allowed| allowed.covers(keys)),
            None => self.write.iter().any(|allowed| allowed.covers(keys)),
        }
    }
}

/// The Ed25519 public key that verifies a token. Not its `kid`, which is a name that another key may get.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TokenKey(pub [u8; 32]);

/// The key that a token's signature was verified with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SignedBy {
    /// The key.
    pub key: TokenKey,
    /// The generation of the key set that it was in. It rises whenever keys are replaced.
    pub generation: u64,
}

/// When a token is valid. Streams keep only this, since the lists of a token may be long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// Seconds since 1970.
    not_before: u64,
    /// Seconds since 1970.
    expires: u64,
}

impl Validity {
    /// Checks the token at `unix_ms`, in milliseconds since 1970.
    ///
    /// # Errors
    /// 401 if it is not valid yet, or has expired.
    pub fn check(self, unix_ms: u64) -> Result<(), Rejection> {
        if unix_ms.saturating_add(CLOCK_SKEW_MS) < self.not_before.saturating_mul(1000) {
            return Err(Rejection::new(Status::Unauthorized, "the token is not valid yet"));
        }
        if unix_ms >= self.expires.saturating_mul(1000) {
            return Err(Rejection::new(Status::Unauthorized, "the token has expired"));
        }
        Ok(())
    }
}

/// When a stream has to end because of its token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamExpiry {
    /// When the token expires, in milliseconds since 1970.
    pub unix_ms: u64,
    /// The key that signed the token. The stream ends when it is no longer trusted.
    pub signed_by: SignedBy,
}

/// The authenticated identity of a session, which presents tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Principal {
    /// A process on the Unix socket.
    Local,
    /// The identity of the session's certificate.
    Certificate(SpiffeId),
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Local => LOCAL_SUBJECT,
            Self::Certificate(id) => id.as_str(),
        })
    }
}

/// A token whose signature is verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// Shared with the cache of verified tokens.
    claims: Arc<Claims>,
    signed_by: SignedBy,
    version: u16,
}

impl Grant {
    /// Checks everything that does not depend on the request: limits, audience, subject and time.
    ///
    /// # Errors
    /// 401, with the first check that fails.
    pub fn new(
        claims: impl Into<Arc<Claims>>,
        signed_by: SignedBy,
        audience: &SpiffeId,
        principal: &Principal,
        unix_ms: u64,
    ) -> Result<Self, Rejection> {
        let no = |message| Err(Rejection::new(Status::Unauthorized, message));
        let claims = claims.into();
        let lists = [&claims.publish, &claims.subscribe, &claims.values.read, &claims.values.write];
        if lists.map(Vec::len).into_iter().chain([claims.tenants.len()]).any(|len| len > MAX_CLAIM_ENTRIES) {
            return no("the token lists too many tenants or topics");
        }
        if claims.aud != *audience {
            return no("the token is for another audience");
        }
        let is_subject = match principal {
            Principal::Local => claims.sub == LOCAL_SUBJECT,
            Principal::Certificate(id) => claims.sub.parse::<SpiffeId>().is_ok_and(|sub| sub.covers(id)),
        };
        if !is_subject {
            return Err(OTHER_SUBJECT);
        }
        let grant = Self { claims, signed_by, version: TOKEN_VERSION };
        grant.validity().check(unix_ms)?;
        Ok(grant)
    }

    /// The same for a token of this version.
    #[must_use]
    pub fn with_version(self, version: u16) -> Self {
        Self { version, ..self }
    }

    /// The version of the token.
    #[must_use]
    pub fn version(&self) -> u16 {
        self.version
    }

    /// The keys that the token allows reading, in its tenants.
    #[must_use]
    pub fn readable(&self) -> &[TopicFilter] {
        &self.claims.values.read
    }

    /// When the token is valid.
    #[must_use]
    pub fn validity(&self) -> Validity {
        Validity { not_before: self.claims.nbf, expires: self.claims.exp }
    }

    /// When a stream that is opened with the token has to end.
    #[must_use]
    pub fn expiry(&self) -> StreamExpiry {
        StreamExpiry { unix_ms: self.claims.exp.saturating_mul(1000), signed_by: self.signed_by }
    }

    /// Like [`Self::permit`], for an answer to a client.
    ///
    /// # Errors
    /// 403, which names the topic or key.
    pub fn require(&self, action: Action<'_>, tenant: TenantId) -> Result<(), Refusal> {
        self.permit(action, tenant).map_err(|rejection| action.explain(rejection))
    }

    /// Checks that the token allows `action` for `tenant`.
    ///
    /// # Errors
    /// 403, with the first check that fails.
    pub fn permit(&self, action: Action<'_>, tenant: TenantId) -> Result<(), Rejection> {
        let no = |message| Err(Rejection::new(Status::Forbidden, message));
        if !self.claims.tenants.contains(&tenant) {
            return no("the token is for another tenant");
        }
        let every_topic = TopicFilter::all();
        let covers = |patterns: &[TopicFilter], names| patterns.iter().any(|pattern| pattern.covers(names));
        let (patterns, topics) = match action {
            Action::Gossip if self.version == 1 && !self.claims.publish.is_empty() => return Ok(()),
            Action::Gossip => (&self.claims.publish, &every_topic),
            Action::Publish(topics) => (&self.claims.publish, topics),
            Action::Subscribe(topics) => (&self.claims.subscribe, topics),
            Action::Read(keys) if covers(&self.claims.values.read, keys) => return Ok(()),
            Action::Write(keys) if is_target(keys.as_str()) && !self.claims.allows_writing_targets(keys) => {
                return no("only the operator writes targets: values.write must name .overlay/targets/ to allow it");
            }
            Action::Write(keys) if self.claims.values.allows_write(keys) => return Ok(()),
            Action::WriteSome if !self.claims.values.write.is_empty() => return Ok(()),
            Action::WriteLarge if self.claims.values.full_write().next().is_some() => return Ok(()),
            Action::ReadSome if !self.claims.values.read.is_empty() => return Ok(()),
            Action::Read(_) | Action::ReadSome => {
                return no("the token does not allow reading these keys: add them to values.read of its holder");
            }
            Action::Write(_) | Action::WriteSome | Action::WriteLarge => {
                return no("the token does not allow writing these keys: add them to values.write of its holder");
            }
            Action::Get if self.claims.objects.get => return Ok(()),
            Action::Put if self.claims.objects.put => return Ok(()),
            Action::Get => return no("the token does not allow getting objects: add get to objects of its holder"),
            Action::Put => {
                return no("the token does not allow putting and removing objects: add put to objects of its holder");
            }
            Action::Admin if self.claims.admin => return Ok(()),
            Action::Admin => return no("the token does not allow this action"),
        };
        if covers(patterns, topics) {
            return Ok(());
        }
        no(match (action, patterns.as_slice()) {
            (Action::Publish(_), []) => "the token does not allow this action: add the topic to publish of its holder",
            (Action::Publish(_), _) => "the token does not allow this topic: add it to publish of its holder",
            (Action::Subscribe(_), []) => {
                "the token does not allow this action: add the topic to subscribe of its holder"
            }
            (Action::Subscribe(_), _) => "the token does not allow this topic: add it to subscribe of its holder",
            (_, []) => "the token does not allow this action",
            _ => "the token does not allow this topic",
        })
    }
}

#[cfg(test)]
mod tests;
