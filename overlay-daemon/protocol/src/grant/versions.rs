//! The versions of tokens. Version 1 has one list of `topics` for all its `actions`. Version 2 has the claims of
//! [`Claims`]. The names of the claims tell them apart.

use serde::Deserialize;

use super::{Claims, ObjectRights, ValueRights};
use crate::identity::{SpiffeId, TenantId, TopicFilter};

/// The version of tokens with [`Claims`].
pub const TOKEN_VERSION: u16 = 2;

/// An action that a token of version 1 may allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Version1Action {
    /// Publish. Between daemons, gossip.
    Publish,
    /// Subscribe.
    Subscribe,
    /// Read objects.
    Get,
    /// Store and remove objects.
    Put,
    /// Read the state of the daemon.
    Admin,
}

/// The claims of a token, and its version.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(from = "AnyClaims")]
pub struct VersionedClaims {
    /// What it allows.
    pub claims: Claims,
    /// 1 or [`TOKEN_VERSION`].
    pub version: u16,
}

/// The claims of both versions. Others are ignored, so a new claim may only allow more.
#[derive(Deserialize)]
struct AnyClaims {
    aud: SpiffeId,
    sub: String,
    tenants: Vec<TenantId>,
    #[serde(default)]
    publish: Vec<TopicFilter>,
    #[serde(default)]
    subscribe: Vec<TopicFilter>,
    #[serde(default)]
    get: bool,
    #[serde(default)]
    put: bool,
    #[serde(default)]
    read: Vec<TopicFilter>,
    #[serde(default)]
    write: Vec<TopicFilter>,
    #[serde(default)]
    admin: bool,
    /// Any text: version 1 has no rules for patterns.
    topics: Option<Vec<String>>,
    actions: Option<Vec<Version1Action>>,
    nbf: u64,
    exp: u64,
}

impl From<AnyClaims> for VersionedClaims {
    fn from(any: AnyClaims) -> Self {
        let AnyClaims {
            aud,
            sub,
            tenants,
            publish,
            subscribe,
            get,
            put,
            read,
            write,
            admin,
            topics,
            actions,
            nbf,
            exp,
        } = any;
        let values = ValueRights { read, write };
        let (Some(topics), Some(actions)) = (topics, actions) else {
            let objects = ObjectRights { get, put };
            let claims = Claims { aud, sub, tenants, publish, subscribe, objects, values, admin, nbf, exp };
            return Self { claims, version: TOKEN_VERSION };
        };
        // What isn't a filter matches no topic.
        let topics: Vec<TopicFilter> = topics.iter().filter_map(|topics| topics.parse().ok()).collect();
        let allowed = |action| if actions.contains(&action) { topics.clone() } else { Vec::new() };
        let publish = allowed(Version1Action::Publish);
        let subscribe = allowed(Version1Action::Subscribe);
        let admin = actions.contains(&Version1Action::Admin);
        let objects =
            ObjectRights { get: actions.contains(&Version1Action::Get), put: actions.contains(&Version1Action::Put) };
        Self { claims: Claims { aud, sub, tenants, publish, subscribe, objects, values, admin, nbf, exp }, version: 1 }
    }
}

impl From<VersionedClaims> for Claims {
    fn from(versioned: VersionedClaims) -> Self {
        versioned.claims
    }
}
