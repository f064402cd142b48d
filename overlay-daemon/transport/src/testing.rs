//! Real key material for tests: a CA that issues certificates, a token issuer, and the key files of a
//! daemon that trusts both.

#![allow(missing_docs, clippy::unwrap_used, clippy::missing_panics_doc, clippy::new_without_default)]

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, EncodingKey};
use overlay_protocol::config::{KeyExchange, Tls, Token};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, PKCS_ED25519, SanType,
    date_time_ymd,
};
use rustls::ClientConfig;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::TransportConfig;
use crate::credentials::{ClientKeys, Keys};
use crate::system::clock::Clock;

pub const CONFIG: TransportConfig = TransportConfig {
    handshake_timeout: Duration::from_secs(3),
    read_timeout: Duration::from_secs(5),
    write_timeout: Duration::from_secs(5),
    idle_timeout: Duration::from_secs(15),
    max_handshakes: 64,
    max_pending: 4_096,
    max_read_bytes: 32 << 20,
    decompression_ratio: overlay_protocol::compress::MAX_RATIO,
    lane_depth_frames: 256,
};

/// The keys of a daemon with a certificate from `ca`.
pub fn keys(ca: &TestCa, policy: KeyExchange) -> Keys {
    let volume = KeyVolume::new(&KeyVolume::files(ca, &TokenIssuer::new(), LeafOptions::default()));
    let (tls, token) = volume.config(policy);
    Keys::load(&tls, &token, Clock::start().unix_ms()).unwrap()
}

/// The TLS configuration of a client with a certificate from `ca`.
pub fn client(ca: &TestCa, policy: KeyExchange) -> Arc<ClientConfig> {
    let volume = KeyVolume::new(&KeyVolume::files(ca, &TokenIssuer::new(), LeafOptions::default()));
    ClientKeys::read(&volume.config(policy).0, Clock::start().unix_ms()).unwrap().tls
}

/// The identity of the daemon under test.
pub const DAEMON: &str = "spiffe://overlay.local/ns/a/overlaynode/mesh";
/// A time in 2026, in milliseconds, at which certificates and tokens are valid.
pub const NOW_MS: u64 = 1_790_000_000_000;

/// A certificate authority.
pub struct TestCa {
    issuer: Issuer<'static, KeyPair>,
    pub pem: String,
}

/// What distinguishes a certificate from a valid daemon's.
pub struct LeafOptions<'a> {
    pub uris: &'a [&'a str],
    pub until_year: i32,
    pub usages: Vec<ExtendedKeyUsagePurpose>,
}

impl Default for LeafOptions<'_> {
    fn default() -> Self {
        use ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
        Self { uris: &[DAEMON], until_year: 2400, usages: vec![ServerAuth, ClientAuth] }
    }
}

impl TestCa {
    pub fn new() -> Self {
        let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "a test CA");
        let pem = params.self_signed(&key).unwrap().pem();
        Self { issuer: Issuer::new(params, key), pem }
    }

    /// An intermediate CA that this one has certified.
    pub fn intermediate(&self, name: &str) -> Self {
        let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let pem = params.signed_by(&key, &self.issuer).unwrap().pem();
        Self { issuer: Issuer::new(params, key), pem }
    }

    /// Issues a certificate. Returns it and its private key, both PEM.
    pub fn issue(&self, options: LeafOptions<'_>) -> (String, String) {
        let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
        let mut params = CertificateParams::default();
        params.subject_alt_names = options.uris.iter().map(|uri| SanType::URI((*uri).try_into().unwrap())).collect();
        params.not_after = date_time_ymd(options.until_year, 1, 1);
        params.extended_key_usages = options.usages;
        (params.signed_by(&key, &self.issuer).unwrap().pem(), key.serialize_pem())
    }
}

/// Issues capability tokens.
pub struct TokenIssuer {
    pub key: KeyPair,
    pub kid: String,
}

impl TokenIssuer {
    pub fn new() -> Self {
        let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
        let kid = blake3::hash(key.public_key_raw()).to_hex()[..16].to_owned();
        Self { key, kid }
    }

    pub fn jwk(&self) -> Value {
        let x = base64url(self.key.public_key_raw());
        json!({"kty": "OKP", "crv": "Ed25519", "alg": "EdDSA", "use": "sig", "kid": self.kid, "x": x})
    }

    /// Signs any header and claims, whether they are valid or not.
    pub fn sign(&self, header: &str, claims: &str) -> String {
        let message = format!("{}.{}", base64url(header.as_bytes()), base64url(claims.as_bytes()));
        let key = EncodingKey::from_ed_der(&self.key.serialize_der());
        let signature = jsonwebtoken::crypto::sign(message.as_bytes(), &key, Algorithm::EdDSA).unwrap();
        format!("{message}.{signature}")
    }

    /// The header of a valid token.
    pub fn header(&self) -> Value {
        json!({"alg": "EdDSA", "typ": "JWT", "kid": self.kid})
    }

    /// Issues a token with a valid header.
    pub fn issue(&self, claims: &Value) -> String {
        self.sign(&self.header().to_string(), &claims.to_string())
    }
}

/// The claims of a local client's token.
pub fn local_claims() -> Value {
    let now = NOW_MS / 1_000;
    json!({"aud": DAEMON, "sub": "local", "tenants": ["0"], "publish": ["*"], "subscribe": ["*"],
           "admin": true, "nbf": now - 60, "exp": now + 3_600})
}

pub fn base64url(bytes: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// A folder laid out as the kubelet lays out a volume: each name is a link through `..data`, which is
/// replaced as a whole.
pub struct KeyVolume {
    folder: TempDir,
    version: u32,
}

pub const FILE_NAMES: [&str; 5] = ["tls.crt", "tls.key", "ca.crt", "token-keys.json", "peer"];

impl KeyVolume {
    pub fn new(files: &[String; 5]) -> Self {
        let mut volume = Self { folder: tempfile::tempdir().unwrap(), version: 0 };
        for name in FILE_NAMES {
            std::os::unix::fs::symlink(format!("..data/{name}"), volume.path(name)).unwrap();
        }
        volume.replace(files);
        volume
    }

    /// The texts of a daemon's key files, in the order of [`FILE_NAMES`].
    pub fn files(ca: &TestCa, issuer: &TokenIssuer, options: LeafOptions<'_>) -> [String; 5] {
        let (certificate, key) = ca.issue(options);
        let jwks = json!({"keys": [issuer.jwk()]}).to_string();
        [certificate, key, ca.pem.clone(), jwks, issuer.issue(&local_claims()) + "\n"]
    }

    /// Replaces all files at once, as the kubelet does.
    pub fn replace(&mut self, files: &[String; 5]) {
        self.version += 1;
        let name = format!("..version{}", self.version);
        fs::create_dir(self.path(&name)).unwrap();
        for (file, text) in FILE_NAMES.iter().zip(files) {
            fs::write(self.path(&name).join(file), text).unwrap();
        }
        std::os::unix::fs::symlink(&name, self.path("..data_tmp")).unwrap();
        fs::rename(self.path("..data_tmp"), self.path("..data")).unwrap();
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    pub fn config(&self, key_exchange: KeyExchange) -> (Tls, Token) {
        let tls =
            Tls { certificate: self.path("tls.crt"), key: self.path("tls.key"), ca: self.path("ca.crt"), key_exchange };
        (tls, Token { keys: self.path("token-keys.json"), file: self.path("peer") })
    }
}
