//! CAs and certificates that change while two daemons hold a session.

use std::fs;
use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};
use overlay_tests::files::replace;
use overlay_tests::local_mesh::{Daemon, Mesh, one_mesh};
use overlay_tests::trust::{Authority, leaf_params};
use overlay_tests::wait::{self, Poll};
use overlay_tests::{http, profile};
use rcgen::{ExtendedKeyUsagePurpose, KeyPair, PKCS_ED25519};

const NODE: &str = "spiffe://overlay.local/ns/default/overlaynode/two";

/// A certificate for the daemons of the mesh, and its key.
fn leaf(authority: &Authority, lifetime: Duration) -> Result<[String; 2]> {
    let key = KeyPair::generate_for(&PKCS_ED25519)?;
    let mut params = leaf_params(NODE)?;
    params.not_after = (SystemTime::now() + lifetime).into();
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    Ok([authority.issue(&params, &key)?.pem(), key.serialize_pem()])
}

/// A mesh of two daemons.
struct Target {
    mesh: Mesh,
    daemons: Vec<Daemon>,
}

impl Target {
    fn start() -> Result<Self> {
        let spec = "replicas: 2, readiness: {minPeers: 1}";
        let mesh = Mesh::start(&one_mesh("two", profile::primary(), spec))?;
        let daemons = mesh.ready()?;
        Ok(Self { mesh, daemons })
    }

    fn trust_bundle(&self) -> Result<String> {
        Ok(fs::read_to_string(self.daemons[0].file("trust/ca.crt"))?)
    }

    /// Replaces trust files of both daemons, and waits until both use them.
    fn write_trust(&self, files: &[(&str, &str)]) -> Result<()> {
        let before = self.reloads()?;
        for daemon in &self.daemons {
            for (name, text) in files {
                replace(&daemon.file("trust").join(name), text)?;
            }
        }
        wait::until_true("the daemons to reload their keys", || {
            Ok(self.reloads()?.iter().zip(&before).all(|(now, before)| now > before))
        })
    }

    fn reloads(&self) -> Result<Vec<f64>> {
        let count = |daemon: &Daemon| http::sample(&daemon.metrics()?, "overlay_key_reloads_total", "result=\"ok\"");
        self.daemons.iter().map(count).collect()
    }

    /// Ids of the sessions between the two daemons, as the first one reports them.
    fn peer_sessions(&self) -> Result<Vec<u64>> {
        self.daemons[0].peer_sessions()
    }

    /// Replaces the certificates, which must not end the session. When both daemons dialed at the same time,
    /// they close one of the two sessions: if that happens meanwhile, this replaces the certificates again.
    fn renew_certificates(&self, authority: &Authority) -> Result<()> {
        wait::until("new certificates to leave the session open", || {
            let before = self.peer_sessions()?;
            let [certificate, key] = leaf(authority, Duration::from_secs(3_600))?;
            self.write_trust(&[("tls.crt", &certificate), ("tls.key", &key)])?;
            let after = self.peer_sessions()?;
            let message = format!("{before:?} became {after:?}");
            Ok(if after == before { Poll::Ready(()) } else { Poll::Pending(message) })
        })
    }

    /// Waits until other sessions have replaced these, and returns their ids.
    fn wait_for_successor(&self, old: &[u64]) -> Result<Vec<u64>> {
        wait::until("a new session to replace the old one", || {
            let now = self.peer_sessions()?;
            let is_replaced = !now.is_empty() && now.iter().all(|id| !old.contains(id));
            Ok(if is_replaced { Poll::Ready(now) } else { Poll::Pending(format!("{now:?}")) })
        })
    }

    fn deliver(&self, message: &str) -> Result<()> {
        self.mesh.deliver(&self.daemons[0], &self.daemons[1], "news", message)
    }
}

/// A CA is rotated in a running mesh: both CAs in the trust bundle, certificates of the new one, then the old
/// one removed. Only that ends the session that was authenticated by the old CA.
#[test]
fn a_session_ends_when_its_ca_leaves_the_trust_bundle() -> Result<()> {
    let target = Target::start()?;
    let next = Authority::new()?;
    let [certificate, key] = leaf(&next, Duration::from_secs(3_600))?;
    let old_bundle = target.trust_bundle()?;
    let first = [target.mesh.lasting_session(&target.daemons[0], &target.daemons[1])?];
    target.write_trust(&[("ca.crt", &format!("{old_bundle}{}", next.ca_pem()))])?;
    target.write_trust(&[("tls.crt", &certificate), ("tls.key", &key)])?;
    assert_eq!(target.peer_sessions()?, first, "the session ended too early");
    target.write_trust(&[("ca.crt", next.ca_pem())])?;
    target.wait_for_successor(&first)?;
    target.deliver("by the next CA")
}

/// Before the certificate of a session expires, another session replaces it: there is always one.
#[test]
#[ignore = "takes long: tests/run processes"]
fn a_session_is_replaced_before_its_certificate_expires() -> Result<()> {
    const LIFETIME: Duration = Duration::from_secs(40);
    let target = Target::start()?;
    let authority = Authority::new()?;
    let old_bundle = target.trust_bundle()?;
    let first = target.peer_sessions()?;
    target.write_trust(&[("ca.crt", &format!("{old_bundle}{}", authority.ca_pem()))])?;
    let expires = SystemTime::now() + LIFETIME;
    let [certificate, key] = leaf(&authority, LIFETIME)?;
    target.write_trust(&[("tls.crt", &certificate), ("tls.key", &key)])?;
    target.write_trust(&[("ca.crt", authority.ca_pem())])?; // ends the session of the old CA
    let short = target.wait_for_successor(&first)?;
    target.renew_certificates(&authority)?;
    wait::until_true("the first certificate to expire", || {
        ensure!(!target.peer_sessions()?.is_empty(), "there is no session");
        Ok(SystemTime::now() > expires)
    })?;
    ensure!(target.peer_sessions()?.iter().all(|id| !short.contains(id)), "the session outlived its certificate");
    target.deliver("by the successor")
}
