//! T1, T2, T4, T5, T7, T10: what clients can do to the daemon before they are authenticated.

use std::io::Write;
use std::net::TcpStream;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use overlay_protocol::codec;
use overlay_protocol::config::Profile;
use overlay_tests::oap::hello;
use overlay_tests::tls_options::{TLS12_ONLY, TlsOptions, connect};
use overlay_tests::trust::{NODE, ca_params, leaf_params};
use overlay_tests::{on_both_profiles, profile, wait};
use rcgen::{Issuer, KeyPair, PKCS_ED25519, PKCS_RSA_SHA256, PublicKeyData, SanType, SignatureAlgorithm};
use rustls::crypto::aws_lc_rs::kx_group;
use rustls::pki_types::CertificateDer;
use rustls::sign::{CertifiedKey, Signer, SigningKey};
use rustls::{AlertDescription as Alert, SignatureScheme};

use super::honest_client::HonestClient;
use super::soak::scale;
use super::target::{CLIENT, TIMEOUT_MS, Target, is_closed, wait_until_closed};

// The others end before the profile matters.
on_both_profiles!(
    #[ignore = "loads the machine: tests/run attacks"]
    t1_one_deadline_ends_silent_and_slow_handshakes,
    #[ignore = "loads the machine: tests/run attacks"]
    t4_only_hybrid_tls13_with_the_right_alpn_is_accepted,
);

fn connect_silently(target: &Target, count: usize) -> Result<Vec<TcpStream>> {
    (0..count).map(|_| Ok(TcpStream::connect(target.address)?)).collect()
}

/// T1, P-2: connections that send nothing, or a ClientHello byte by byte, are closed by one deadline for the
/// whole handshake. Honest handshakes beside them succeed.
fn t1_one_deadline_ends_silent_and_slow_handshakes(profile: Profile) -> Result<()> {
    let target = Target::start(profile, |config| config.overlay.max_pending = scale(512, 4_096) as u32)?;
    let honest = HonestClient::start(&target)?;
    let options = target.tls_options(CLIENT)?;
    let client_hello = options.client_hello()?;
    let attack = || anyhow::Ok((connect_silently(&target, scale(1_000, 10_000))?, connect_silently(&target, 100)?));
    // First without a timeout that a busy machine could miss: the attack keeps nobody out.
    let (silent, mut slow) = attack()?;
    for byte in client_hello.chunks(1).take(10) {
        slow.retain_mut(|stream| stream.write_all(byte).is_ok());
        options.open_session(target.address).context("an honest handshake")?;
    }
    drop((silent, slow));

    let file = target.folder().join("overlay.toml");
    let mut config =
        overlay_protocol::config::parse_daemon(&std::fs::read_to_string(&file)?).ok().context("its own file")?;
    config.overlay.handshake_timeout_ms = 3_000;
    overlay_tests::files::replace(&file, config.to_toml()?)?;
    wait::until_true("the timeout to change", || Ok(target.metric("overlay_config_reloads_total")? > 0.0))?;
    let (mut silent, mut slow) = attack()?;
    let mut sent = 0;
    wait::until_true("slow handshakes to be closed", || {
        // One more byte each: a deadline for each read would never pass.
        let byte = *client_hello.get(sent).context("the daemon waited for a whole ClientHello")?;
        sent += 1;
        let mut is_open = false;
        for stream in &mut slow {
            is_open |= !is_closed(stream)? && stream.write_all(&[byte]).is_ok();
        }
        silent.push(TcpStream::connect(target.address)?);
        Ok(!is_open)
    })?;
    wait_until_closed(&mut silent)?;
    target.wait_for_connections(1)?;
    target.finish("t1", honest)
}

/// T2: a ClientHello followed by close_notify. An acceptor that asks such a connection for more may spin
/// forever, and one that ignores the alert keeps it until the handshake timeout. The daemon closes it.
#[test]
#[ignore = "loads the machine: tests/run attacks"]
fn t2_close_notify_after_the_client_hello_ends_the_connection() -> Result<()> {
    const IN_PARALLEL: usize = 100;
    let target = Target::start(profile::secondary(), |_| {})?;
    let honest = HonestClient::start(&target)?;
    let mut bytes = target.tls_options(CLIENT)?.client_hello()?;
    bytes.extend([21, 3, 3, 0, 2, 1, 0]); // an alert record: warning, close_notify
    let timeouts = target.rejected("timeout")?;
    for _ in 0..scale(20, 1_000) {
        let mut streams = connect_silently(&target, IN_PARALLEL)?;
        for stream in &mut streams {
            stream.write_all(&bytes)?;
        }
        wait_until_closed(&mut streams)?;
    }
    target.wait_for_connections(1)?;
    ensure!(target.rejected("timeout")? == timeouts, "connections were kept until the handshake timeout");
    target.measure_cpu("t2: afterwards, for each message of the honest client", 100, || {
        honest.while_answered(100, || Ok(()))
    })?;
    target.finish("t2", honest)
}

/// T4, I-11, G-10: a daemon that requires the hybrid key exchange rejects and counts clients without it,
/// with TLS 1.2, and with no ALPN or another one.
fn t4_only_hybrid_tls13_with_the_right_alpn_is_accepted(profile: Profile) -> Result<()> {
    let target = Target::start(profile, |_| {})?;
    let honest = HonestClient::start(&target)?;
    let accepted = target.tls_options(CLIENT)?;
    let is_counted = |reject: &dyn Fn() -> Result<()>| -> Result<()> {
        let rejected = target.rejected("tls")?;
        let opened = target.metric("session_open_total")?;
        reject()?;
        wait::until_true("the rejection to be counted", || Ok(target.rejected("tls")? == rejected + 1.0))?;
        ensure!(target.metric("session_open_total")? == opened, "a session was opened");
        Ok(())
    };
    for group in [kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1, kx_group::MLKEM768] {
        let options = TlsOptions { groups: vec![group], ..accepted.clone() };
        is_counted(&|| options.expect_alert(target.address, &[Alert::HandshakeFailure]))
            .with_context(|| format!("{group:?}"))?;
    }
    let tls12 = TlsOptions { versions: &TLS12_ONLY, groups: vec![kx_group::X25519], ..accepted.clone() };
    is_counted(&|| tls12.expect_alert(target.address, &[Alert::ProtocolVersion, Alert::HandshakeFailure]))?;
    for alpn in [vec![], vec![b"h2".to_vec()]] {
        let options = TlsOptions { alpn, ..accepted.clone() };
        // The daemon may choose any alert.
        is_counted(&|| {
            ensure!(options.open_session(target.address).is_err(), "accepted with ALPN {:?}", options.alpn);
            Ok(())
        })?;
    }
    accepted.open_session(target.address)?;
    target.finish("t4", honest)
}

/// An RSA public key without a private key.
struct RsaPublicKey(Vec<u8>);

impl RsaPublicKey {
    /// PKCS #1: SEQUENCE { modulus, 65537 }.
    fn new(bits: usize) -> Self {
        let mut modulus = vec![0xa5; bits / 8];
        modulus[bits / 8 - 1] |= 1;
        let mut body = der(0x02, &[&[0], &modulus[..]].concat());
        body.extend(der(0x02, &[1, 0, 1]));
        Self(der(0x30, &body))
    }
}

fn der(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = u32::try_from(content.len()).unwrap_or(u32::MAX).to_be_bytes();
    let length = &length[length.iter().take_while(|byte| **byte == 0).count()..];
    let mut out = vec![tag];
    if content.len() >= 128 {
        out.push(0x80 | length.len() as u8);
    }
    out.extend(length);
    out.extend(content);
    out
}

impl PublicKeyData for RsaPublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_RSA_SHA256
    }
}

/// Signs for an RSA key of any size with bytes that do not verify.
#[derive(Debug)]
struct InvalidSigner {
    signature_bytes: usize,
}

impl SigningKey for InvalidSigner {
    fn choose_scheme(&self, _: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        Some(Box::new(Self { signature_bytes: self.signature_bytes }))
    }

    fn algorithm(&self) -> rustls::SignatureAlgorithm {
        rustls::SignatureAlgorithm::RSA
    }
}

impl Signer for InvalidSigner {
    fn sign(&self, _: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        Ok(vec![0x17; self.signature_bytes])
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::RSA_PSS_SHA256
    }
}

/// A leaf below `length` intermediate CAs, all with the name of the CA that the daemon trusts.
fn forged_chain(length: usize) -> Result<Vec<CertificateDer<'static>>> {
    let mut issuer = Issuer::new(ca_params(), KeyPair::generate_for(&PKCS_ED25519)?);
    let mut chain = Vec::with_capacity(length + 1);
    for _ in 0..length {
        let key = KeyPair::generate_for(&PKCS_ED25519)?;
        chain.push(ca_params().signed_by(&key, &issuer)?.der().clone());
        issuer = Issuer::new(ca_params(), key);
    }
    let leaf = leaf_params(NODE)?.signed_by(&KeyPair::generate_for(&PKCS_ED25519)?, &issuer)?;
    chain.push(leaf.der().clone());
    chain.reverse();
    Ok(chain)
}

/// T5: huge keys, long chains and thousands of names, some of them certified by the real CA, are rejected
/// and counted. What each costs the daemon is a figure of the soak.
#[test]
#[ignore = "loads the machine: tests/run attacks"]
fn t5_expensive_certificates_are_rejected() -> Result<()> {
    const ATTEMPTS: usize = 20;
    let target = Target::start(profile::secondary(), |_| {})?;
    let honest = HonestClient::start(&target)?;
    let accepted = target.tls_options(CLIENT)?;
    let valid_key = Arc::clone(&accepted.certificate.as_ref().context("no certificate")?.key);
    let with = |chain: Vec<CertificateDer<'static>>, key: Arc<dyn SigningKey>| TlsOptions {
        certificate: Some(Arc::new(CertifiedKey::new(chain, key))),
        ..accepted.clone()
    };
    let rsa = |bits: usize| -> Result<TlsOptions> {
        let leaf = target.authority.issue(&leaf_params(CLIENT)?, &RsaPublicKey::new(bits))?;
        Ok(with(vec![leaf.der().clone()], Arc::new(InvalidSigner { signature_bytes: bits / 8 })))
    };
    let chain = |length: usize| anyhow::Ok(with(forged_chain(length)?, Arc::clone(&valid_key)));
    let names = |count: usize| -> Result<TlsOptions> {
        let mut params = leaf_params(NODE)?;
        for n in 0..count {
            params.subject_alt_names.push(SanType::DnsName(format!("{n:x}").try_into()?));
        }
        let leaf = target.authority.issue(&params, &KeyPair::generate_for(&PKCS_ED25519)?)?;
        Ok(with(vec![leaf.der().clone()], Arc::clone(&valid_key)))
    };
    target.measure_cpu("t5: an accepted handshake", ATTEMPTS, || {
        (0..ATTEMPTS).try_for_each(|_| accepted.open_session(target.address).map(drop))
    })?;
    for (what, options) in [
        ("a certified 8,192-bit RSA key", rsa(8_192)?),
        ("a certified 16,384-bit RSA key", rsa(16_384)?),
        ("a chain of 3", chain(3)?),
        ("a chain of 10", chain(10)?),
        ("a chain of 100", chain(100)?),
        ("7,000 certified names", names(7_000)?),
        ("10,000 certified names", names(10_000)?),
    ] {
        let rejected = target.rejected("tls")?;
        target.measure_cpu(&format!("t5: {what}"), ATTEMPTS, || {
            for _ in 0..ATTEMPTS {
                ensure!(options.open_session(target.address).is_err(), "{what} was accepted");
            }
            Ok(())
        })?;
        wait::until_true("each rejection to be counted", || Ok(target.rejected("tls")? == rejected + ATTEMPTS as f64))
            .context(what)?;
    }
    accepted.open_session(target.address)?;
    target.finish("t5", honest)
}

/// Number of connections on which the daemon has answered a ClientHello with its half of the key exchange.
fn answered(streams: &[TcpStream]) -> Result<usize> {
    const HANDSHAKE_RECORD: u8 = 22;
    let mut answered = 0;
    for stream in streams {
        stream.set_nonblocking(true)?;
        let mut first = [0];
        answered += usize::from(matches!(stream.peek(&mut first), Ok(1)) && first[0] == HANDSHAKE_RECORD);
    }
    Ok(answered)
}

/// T7: of many simultaneous handshakes only the configured number is processed. The others wait or are
/// rejected, and existing sessions go on.
#[test]
#[ignore = "loads the machine: tests/run attacks"]
fn t7_simultaneous_handshakes_are_limited() -> Result<()> {
    const MAX: usize = 16;
    let target = Target::start(profile::secondary(), |config| config.overlay.max_handshakes_in_flight = MAX as u32)?;
    let honest = HonestClient::start(&target)?;
    let client_hello = target.tls_options(CLIENT)?.client_hello()?;
    let mut streams = connect_silently(&target, scale(1_000, 10_000))?;
    for stream in &mut streams {
        // The daemon may have closed it already.
        let _ = stream.write_all(&client_hello);
    }
    wait::until_true("the limit to be reached", || Ok(answered(&streams)? >= MAX))?;
    honest.while_answered(100, || {
        let answered = answered(&streams)?;
        ensure!(answered == MAX, "{answered} handshakes are processed at once");
        Ok(())
    })?;
    drop(streams);
    target.wait_for_connections(1)?;
    target.tls_options(CLIENT)?.open_session(target.address).context("an honest handshake afterwards")?;
    target.finish("t7", honest)
}

/// T10: the daemon issues no ticket for early data. Application data before the end of the handshake,
/// announced as early data or not, opens no session.
#[test]
#[ignore = "loads the machine: tests/run attacks"]
fn t10_early_data_is_rejected() -> Result<()> {
    const EARLY_DATA: u16 = 42;
    let target = Target::start(profile::secondary(), |config| config.overlay.handshake_timeout_ms = TIMEOUT_MS)?;
    let honest = HonestClient::start(&target)?;
    let options = target.tls_options(CLIENT)?;
    let mut config = options.config()?;
    config.enable_early_data = true;
    let config = Arc::new(config);
    for _ in 0..2 {
        let mut client = connect(Arc::clone(&config), target.address)?;
        ensure!(client.stream.conn.early_data().is_none(), "an earlier ticket allows early data");
        client.hello()?;
        ensure!(client.stream.conn.handshake_kind() == Some(rustls::HandshakeKind::Full));
        ensure!(client.stream.conn.tls13_tickets_received() == 0, "the daemon issued a ticket");
        ensure!(!client.stream.conn.is_early_data_accepted());
    }
    target.wait_for_connections(1)?;

    let opened = target.metric("session_open_total")?;
    let plain = options.client_hello()?;
    let frame = codec::encoded(&hello())?;
    let mut record = vec![23, 3, 3]; // application data
    record.extend(u16::try_from(frame.len())?.to_be_bytes());
    record.extend(&frame);
    for client_hello in [with_extension(&plain, EARLY_DATA)?, plain] {
        let bytes = [client_hello, record.repeat(20)].concat();
        let mut stream = TcpStream::connect(target.address)?;
        stream.write_all(&bytes)?;
        wait_until_closed(std::slice::from_mut(&mut stream))?;
    }
    target.wait_for_connections(1)?;
    ensure!(target.metric("session_open_total")? == opened, "early data opened a session");
    options.open_session(target.address)?;
    target.finish("t10", honest)
}

/// Adds an empty extension to a ClientHello in one record.
fn with_extension(client_hello: &[u8], extension: u16) -> Result<Vec<u8>> {
    // Record header 5, handshake header 4, version 2, random 32; then session id, cipher suites,
    // compression methods and extensions, each after its length.
    let mut at = 5 + 4 + 2 + 32;
    at += 1 + usize::from(client_hello[at]);
    at += 2 + usize::from(u16::from_be_bytes([client_hello[at], client_hello[at + 1]]));
    at += 1 + usize::from(client_hello[at]);
    let mut out = client_hello.to_vec();
    for length in [3, 7, at] {
        let longer = u16::from_be_bytes([out[length], out[length + 1]]) + 4;
        out[length..length + 2].copy_from_slice(&longer.to_be_bytes());
    }
    // First, since pre_shared_key must be the last one.
    let extension = [&extension.to_be_bytes()[..], &[0, 0]].concat();
    out.splice(at + 2..at + 2, extension);
    ensure!(usize::from(u16::from_be_bytes([out[3], out[4]])) + 5 == out.len(), "not one record");
    Ok(out)
}
