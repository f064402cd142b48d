//! The three Secrets with the keys of an installation. Performs no I/O.
//!
//! `overlay-ca` and `overlay-token-root` hold the desired keys, and belong to whoever administers the installation, or
//! to cert-manager. `overlay-trust` belongs to the operator. It holds the keys that sign now, which are the old ones at
//! the start of a rotation, and how far that rotation is.

use std::collections::BTreeMap;
use std::time::SystemTime;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::api::ObjectMeta;
use serde::{Deserialize, Serialize};

use crate::build::{TLS_CERTIFICATE, TLS_KEY, TOKEN_KEYS, TOKEN_ROOT_KEY, labels, names};
use crate::resource::{KeyStatus, TrustStatus};
use crate::trust::{Ca, PublicKey, Rotation, RotationInput, TokenRoot, TrustError, Zeroizing, key_set, try_ca};

/// Annotation of a desired key's Secret. While it has the id of that key, no other one is trusted.
pub const TRUST_ONLY: &str = "overlay.rustyonions.io/trust-only";
/// The same, but the other keys stay until every mesh has the new one, and the daemons with their certificates have been
/// replaced, one at a time.
pub const TRUST_ONLY_SOON: &str = "overlay.rustyonions.io/trust-only-soon";
/// The entry of `overlay-trust` with the [`Rotations`].
const ROTATIONS: &str = "rotation.json";
const FORMAT: u32 = 1;
/// The most ids of dropped keys that are remembered. The oldest is forgotten first.
const MAX_DROPPED: usize = 64;
/// The most items that [`TrustState::unseen`] names.
const MAX_UNSEEN: usize = 8;

/// One of the two keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum KeyKind {
    /// The CA, which issues certificates
    Ca,
    /// The token root, which signs tokens
    TokenRoot,
}

impl KeyKind {
    /// Both kinds.
    pub const ALL: [Self; 2] = [Self::Ca, Self::TokenRoot];

    /// The name of the Secret with the desired key.
    pub fn secret(self) -> &'static str {
        match self {
            Self::Ca => names::CA_SECRET,
            Self::TokenRoot => names::TOKEN_ROOT_SECRET,
        }
    }

    /// Its part of a status.
    pub fn status(self, trust: &TrustStatus) -> &KeyStatus {
        match self {
            Self::Ca => &trust.ca,
            Self::TokenRoot => &trust.token_root,
        }
    }

    /// Generates a key, in its Secret.
    pub fn generate(self, now: SystemTime) -> Result<Secret, TrustError> {
        Ok(match self {
            Self::Ca => {
                let pem = Ca::generate(now)?.to_pem();
                secret(self.secret(), "kubernetes.io/tls", [(TLS_CERTIFICATE, &pem.cert), (TLS_KEY, &pem.key)])
            }
            Self::TokenRoot => {
                let root = TokenRoot::generate()?;
                secret(self.secret(), "Opaque", [(TOKEN_ROOT_KEY, &root.to_pem()), (TOKEN_KEYS, &root.jwks())])
            }
        })
    }

    /// Reads the key in its Secret, and checks that daemons would accept it.
    pub fn parse(self, secret: &Secret, now: SystemTime) -> Result<DesiredKey, TrustError> {
        let (public, private) = match self {
            Self::Ca => {
                let ca = Ca::from_pem(text(secret, TLS_CERTIFICATE), text(secret, TLS_KEY))?;
                try_ca(&ca, now)?;
                let id = blake3::hash(ca.cert_pem().as_bytes()).to_hex()[..16].to_owned();
                (PublicKey { id, text: ca.cert_pem().to_owned() }, text(secret, TLS_KEY))
            }
            Self::TokenRoot => {
                let root = TokenRoot::from_pem(text(secret, TOKEN_ROOT_KEY))?;
                (PublicKey { id: root.kid().to_owned(), text: root.jwks() }, text(secret, TOKEN_ROOT_KEY))
            }
        };
        let is_urgent = secret.annotations().get(TRUST_ONLY) == Some(&public.id);
        let is_hurried = secret.annotations().get(TRUST_ONLY_SOON) == Some(&public.id);
        Ok(DesiredKey { kind: self, public, private: private.to_owned().into(), is_urgent, is_hurried })
    }
}

/// A key that should sign in the end. No `Debug`: it is private.
pub struct DesiredKey {
    /// Which of the two keys it is.
    pub kind: KeyKind,
    /// Its public part.
    pub public: PublicKey,
    private: Zeroizing<String>,
    /// See [`TRUST_ONLY`].
    pub is_urgent: bool,
    /// See [`TRUST_ONLY_SOON`].
    pub is_hurried: bool,
}

/// The content of `overlay-trust`. No `Debug`: it contains private keys.
#[derive(Clone, PartialEq, Eq)]
pub struct TrustState {
    rotations: Rotations,
    ca_key: Zeroizing<String>,
    token_root_key: Zeroizing<String>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Rotations {
    format: u32,
    ca: Rotation,
    token_root: Rotation,
    /// The ids of keys that are no longer trusted. They tell a mesh that is behind from one of another installation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    dropped: Vec<String>,
    /// See [`TrustState::unseen`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unseen: Option<String>,
}

/// The keys that sign certificates and tokens, and those that are trusted.
pub struct InstallationKeys {
    /// Signs certificates.
    pub ca: Ca,
    /// Signs tokens.
    pub tokens: TokenRoot,
    /// The certificates of all trusted CAs, PEM.
    pub ca_bundle: String,
    /// The JSON Web Key Set of all trusted token roots.
    pub token_keys: String,
    /// The state of both rotations, for the status of each mesh.
    pub status: TrustStatus,
    /// See [`Rotation::revoked_before`].
    pub revoked_before: Option<Timestamp>,
    /// Pods from before this time are to be replaced, so that the old CAs can be dropped.
    pub renew_before: Option<Timestamp>,
    /// Why a desired key cannot be used, while the previous one goes on signing.
    pub rejection: Option<String>,
}

/// A rotation of the CA that needs pods to be replaced, because they may have a certificate of an older CA.
#[derive(Clone, Copy)]
pub struct CaRenewal<'a> {
    /// The CA that signs now.
    pub signing_ca: &'a str,
    /// Pods that were created before this time are to be replaced.
    pub renew_before: Timestamp,
}

impl InstallationKeys {
    /// None unless pods are to be replaced.
    pub fn renewal(&self) -> Option<CaRenewal<'_>> {
        Some(CaRenewal { signing_ca: &self.status.ca.signing, renew_before: self.renew_before? })
    }
}

impl TrustState {
    /// See [`Rotation::renew_before`].
    pub fn renew_before(&self, now: Timestamp) -> Option<Timestamp> {
        self.rotations.ca.renew_before(now)
    }

    /// Trusts only these keys.
    pub fn new(ca: &DesiredKey, root: &DesiredKey) -> Self {
        let only = |key: &DesiredKey| Rotation::new(key.public.clone());
        let rotations =
            Rotations { format: FORMAT, ca: only(ca), token_root: only(root), dropped: Vec::new(), unseen: None };
        Self { rotations, ca_key: ca.private.clone(), token_root_key: root.private.clone() }
    }

    /// Reads the Secret `overlay-trust`.
    pub fn parse(secret: &Secret) -> Result<Self, TrustError> {
        let rotations = serde_json::from_str::<Rotations>(text(secret, ROTATIONS)).ok();
        let rotations = rotations.filter(|rotations| rotations.format == FORMAT).ok_or(TrustError::Parse(
            "rotation.json is damaged, or not of format 1: restore the Secret, or delete it if no rotation is under way",
        ))?;
        let key = |name| text(secret, name).to_owned().into();
        Ok(Self { rotations, ca_key: key(TLS_KEY), token_root_key: key(TOKEN_ROOT_KEY) })
    }

    /// The inverse of [`Self::parse`].
    pub fn to_secret(&self) -> Secret {
        let rotations = serde_json::json!(self.rotations).to_string();
        let data = [(ROTATIONS, rotations.as_str()), (TLS_KEY, &self.ca_key), (TOKEN_ROOT_KEY, &self.token_root_key)];
        secret(names::TRUST_SECRET, "Opaque", data)
    }

    /// Takes the steps towards `desired` that are due. An old private key is forgotten as soon as the new one signs.
    pub fn advance(&mut self, desired: &DesiredKey, input: RotationInput<'_>) {
        let (rotation, private) = self.part(desired.kind);
        rotation.advance(input);
        if *rotation.signing() == desired.public {
            *private = desired.private.clone();
        }
    }

    /// Trusts only `desired`, unless it is trusted already.
    pub fn reset_if_unknown(&mut self, desired: &DesiredKey) {
        let (rotation, private) = self.part(desired.kind);
        if !rotation.trusted().any(|key| *key == desired.public) {
            *rotation = Rotation::new(desired.public.clone());
            *private = desired.private.clone();
        }
    }

    /// Drops the old keys whose time is over, and takes no other step.
    pub fn expire(&mut self, now: Timestamp) {
        self.rotations.ca.expire(now);
        self.rotations.token_root.expire(now);
    }

    /// Remembers the keys that `previous` trusted, and this state does not.
    pub fn record_dropped(&mut self, previous: &Self) {
        let trusted = self.trusted_ids();
        let dropped = &mut self.rotations.dropped;
        dropped.extend(previous.trusted_ids());
        dropped.retain(|id| !trusted.contains(id));
        dropped.drain(..dropped.len().saturating_sub(MAX_DROPPED));
    }

    /// The ids of the keys that were dropped. Operators before version 0.8 record none.
    pub fn dropped(&self) -> &[String] {
        &self.rotations.dropped
    }

    /// Stores what the operator can't see, unless the keys have never changed.
    pub fn record_unseen(&mut self, unseen: &[impl ToString]) {
        let has_rotated = self.trusted_ids().len() > KeyKind::ALL.len() || !self.dropped().is_empty();
        let mut names: Vec<String> = unseen.iter().take(MAX_UNSEEN).map(ToString::to_string).collect();
        if unseen.len() > MAX_UNSEEN {
            names.push("and more".to_owned());
        }
        self.rotations.unseen = (has_rotated && !names.is_empty()).then(|| names.join(", "));
    }

    /// Names the objects that the operator can't read, and whose meshes may lack a change of the keys.
    pub fn unseen(&self) -> Option<&str> {
        self.rotations.unseen.as_deref()
    }

    fn trusted_ids(&self) -> Vec<String> {
        let keys = self.rotations.ca.trusted().chain(self.rotations.token_root.trusted());
        keys.map(|key| key.id.clone()).collect()
    }

    fn part(&mut self, kind: KeyKind) -> (&mut Rotation, &mut Zeroizing<String>) {
        match kind {
            KeyKind::Ca => (&mut self.rotations.ca, &mut self.ca_key),
            KeyKind::TokenRoot => (&mut self.rotations.token_root, &mut self.token_root_key),
        }
    }

    /// The state of both rotations.
    pub fn status(&self) -> TrustStatus {
        TrustStatus { ca: self.rotations.ca.status(), token_root: self.rotations.token_root.status() }
    }

    /// The keys that sign now, and all that are trusted.
    pub fn keys(&self) -> Result<InstallationKeys, TrustError> {
        let Rotations { ca, token_root, .. } = &self.rotations;
        Ok(InstallationKeys {
            ca: Ca::from_pem(&ca.signing().text, &self.ca_key)?,
            tokens: TokenRoot::from_pem(&self.token_root_key)?,
            ca_bundle: ca.trusted().map(|key| key.text.as_str()).collect(),
            token_keys: key_set(token_root.trusted().map(|key| key.text.as_str()))?,
            status: self.status(),
            revoked_before: ca.revoked_before(),
            renew_before: None,
            rejection: None,
        })
    }
}

/// An entry of a Secret. Empty if it is missing, or no text.
pub fn text<'a>(secret: &'a Secret, key: &str) -> &'a str {
    secret.data.as_ref().and_then(|data| std::str::from_utf8(&data.get(key)?.0).ok()).unwrap_or_default()
}

fn secret<const N: usize>(name: &str, kind: &str, data: [(&str, &str); N]) -> Secret {
    let labels = BTreeMap::from([
        (labels::MANAGED_BY.to_owned(), labels::OPERATOR.to_owned()),
        ("app.kubernetes.io/part-of".to_owned(), "overlay".to_owned()),
    ]);
    Secret {
        metadata: ObjectMeta { name: Some(name.to_owned()), labels: Some(labels), ..Default::default() },
        type_: Some(kind.to_owned()),
        data: Some(data.into_iter().map(|(key, text)| (key.to_owned(), ByteString(text.into()))).collect()),
        ..Default::default()
    }
}
