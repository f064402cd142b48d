//! What a session guarantees to clients and peers, over every transport and on both profiles.

use std::fs;
use std::io::Write;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use overlay_protocol::config::{DaemonConfig, Profile};
use overlay_protocol::control::{HelloReply, Operation};
use overlay_protocol::frame::Flags;
use overlay_protocol::grant::Claims;
use overlay_protocol::record::{Publish, Record};
use overlay_protocol::status::ErrorBody;
use overlay_protocol::transport::Transport;
use overlay_tests::daemon::Daemon;
use overlay_tests::files::replace;
use overlay_tests::local_mesh::{self, Mesh, one_mesh};
use overlay_tests::oap::{AnyClient, request};
use overlay_tests::profile::amnesia;
use overlay_tests::status::status;
use overlay_tests::tls_options::{TLS12_ONLY, TlsOptions};
use overlay_tests::trust::{Authority, NODE, forge};
use overlay_tests::{http, wait};
use rustix::process::Signal;
use rustls::AlertDescription as Alert;
use rustls::crypto::SupportedKxGroup;
use rustls::crypto::aws_lc_rs::kx_group;

const CLIENT: &str = "spiffe://overlay.test/ns/test/client/parity";

/// What a test runs on.
#[derive(Clone, Copy)]
struct Case {
    profile: Profile,
    transport: Transport,
}

impl Case {
    /// The line of `/metrics` for this number of sessions with the hybrid key exchange.
    fn active_sessions(self, count: u32) -> String {
        format!("overlay_sessions_active{{group=\"hybrid\",amnesia=\"{}\"}} {count}\n", amnesia(self.profile))
    }
}

/// Makes a test of each function for each listed transport and each profile: `NAME::tcp::micronode`.
macro_rules! on_each_transport {
    ($($test:ident: $($module:ident $transport:ident),+;)+) => {$(
        mod $test {$(
            mod $module {
                use overlay_protocol::config::Profile;
                use overlay_protocol::transport::Transport;

                use crate::transports::Case;

                #[test]
                fn micronode() -> anyhow::Result<()> {
                    crate::transports::$test(Case { profile: Profile::Micronode, transport: Transport::$transport })
                }

                #[test]
                fn macronode() -> anyhow::Result<()> {
                    crate::transports::$test(Case { profile: Profile::Macronode, transport: Transport::$transport })
                }
            }
        )+}
    )+};
}

// For Tor, clients connect as an onion service forwards them. Daemons that are peers over a Tor network are
// tested in `tests/programs/tor`.
on_each_transport!(
    a_handshake_with_less_is_rejected: tcp Tcp, quic Quic, tor Tor;
    status_and_metrics_show_the_transport: tcp Tcp, quic Quic, tor Tor;
    every_start_needs_a_token_for_this_client: tcp Tcp, quic Quic, tor Tor;
    messages_arrive_complete_and_in_order: tcp Tcp, quic Quic, tor Tor;
    an_upload_above_one_mebibyte_is_rejected: tcp Tcp, quic Quic, tor Tor;
    a_broken_frame_is_answered_and_ends_the_session: tcp Tcp, quic Quic, tor Tor;
    an_idle_session_is_closed: tcp Tcp, quic Quic, tor Tor;
    s1_a_reader_that_stops_is_closed: tcp Tcp, quic Quic, tor Tor;
    k1_an_expired_token_ends_only_its_stream: tcp Tcp, quic Quic, tor Tor;
    t6_sessions_outlive_changed_keys: tcp Tcp, quic Quic, tor Tor;
    accepted_messages_are_delivered_after_sigterm: tcp Tcp, quic Quic, tor Tor;
    peers_carry_messages_and_files: tcp Tcp, quic Quic;
    a_killed_peer_rejoins: tcp Tcp, quic Quic;
);

/// A daemon that listens for the transport.
struct Target {
    case: Case,
    daemon: Daemon,
}

impl Target {
    fn start(case: Case) -> Result<Self> {
        Self::start_with(case, |_| {})
    }

    fn start_with(case: Case, change: impl FnOnce(&mut DaemonConfig)) -> Result<Self> {
        let daemon = Daemon::start(case.profile, |config| {
            config.tor.listen = (case.transport == Transport::Tor).then_some(config.overlay.listen);
            config.overlay.listen_quic = (case.transport == Transport::Quic).then_some(config.overlay.listen);
            change(config);
        })?;
        Ok(Self { case, daemon })
    }

    /// Asserts that `action` adds one to the rejections for `reason`.
    fn counts_rejection(&self, reason: &str, action: impl FnOnce() -> Result<()>) -> Result<()> {
        let before = self.daemon.rejected(reason)?;
        action()?;
        wait::until_true(&format!("a rejection for {reason}"), || Ok(self.daemon.rejected(reason)? == before + 1.0))
    }

    fn open_session(&self, options: &TlsOptions) -> Result<(AnyClient, HelloReply)> {
        options.open_session_over(self.case.transport, self.daemon.listener(self.case.transport)?)
    }

    fn client(&self) -> Result<AnyClient> {
        Ok(self.open_session(&self.daemon.tls_options(CLIENT)?)?.0)
    }

    /// A client that subscribes to `news` on stream 3 and publishes on stream 5.
    fn subscriber(&self) -> Result<AnyClient> {
        let mut client = self.client()?;
        let token = self.daemon.token(CLIENT)?;
        ensure!(client.start(3, &Operation::subscribe(vec!["news".parse()?]), token.clone())? == 200);
        ensure!(client.start(5, &Operation::publish("news".parse()?), token)? == 200);
        Ok(client)
    }

    /// Asserts that the daemon rejects a client with one of these alerts, and counts it.
    fn rejects_with(&self, options: &TlsOptions, alerts: &[Alert]) -> Result<()> {
        let Case { transport, .. } = self.case;
        self.counts_rejection("tls", || options.expect_alert_over(transport, self.daemon.listener(transport)?, alerts))
    }

    fn wait_for_sessions(&self, count: u32) -> Result<()> {
        wait::until_true(&format!("{count} sessions"), || {
            Ok(self.daemon.metrics()?.contains(&self.case.active_sessions(count)))
        })
    }
}

/// Publishes on stream 5.
fn publish(client: &mut AnyClient, payload: Bytes) -> Result<()> {
    client.send(&request(5, Flags::default(), Publish::message(payload).encode()))
}

/// The payload of the next message. Skips answers to published messages, which must be 200.
fn next_message(client: &mut AnyClient) -> Result<Bytes> {
    loop {
        let frame = client.receive()?.context("the daemon closed the session")?;
        if frame.flags.has(Flags::RESP) {
            ensure!(frame.code == 200, "an answer with {}", frame.code);
        } else if !frame.flags.has(Flags::END) {
            return match Record::decode(frame.payload).context("an event that is no record")? {
                Record::Message { payload, .. } => Ok(payload),
                other => bail!("not a message: {other:?}"),
            };
        }
    }
}

/// Asserts that a session of [`Target::subscriber`] still publishes and receives.
fn still_works(client: &mut AnyClient) -> Result<()> {
    publish(client, "hello".into())?;
    ensure!(next_message(client)? == "hello");
    Ok(())
}

/// I-11, G-10: without the hybrid key exchange, TLS 1.3, a certificate of this CA or the right ALPN a client is
/// rejected with an alert and counted. None of them disturbs the next client.
fn a_handshake_with_less_is_rejected(case: Case) -> Result<()> {
    let mut target = Target::start(case)?;
    let accepted = target.daemon.tls_options(CLIENT)?;
    let (_, reply) = target.open_session(&accepted)?;
    ensure!(reply.max_frame == 1_048_576 && reply.daemon.is_some_and(|daemon| daemon.name == "target"));
    ensure!(reply.transports.contains(&case.transport.label().to_owned()), "{:?}", reply.transports);

    let classical = TlsOptions { groups: vec![kx_group::X25519], ..accepted.clone() };
    target.rejects_with(&classical, &[Alert::HandshakeFailure])?;
    let both: Vec<&dyn SupportedKxGroup> = vec![kx_group::X25519, kx_group::X25519MLKEM768];
    target.open_session(&TlsOptions { groups: both, ..accepted.clone() }).context("hybrid among others")?;

    // QUIC has no other version of TLS.
    if case.transport != Transport::Quic {
        let tls12 = TlsOptions { versions: &TLS12_ONLY, groups: vec![kx_group::X25519], ..accepted.clone() };
        target.rejects_with(&tls12, &[Alert::ProtocolVersion, Alert::HandshakeFailure])?;
    }
    target.rejects_with(&TlsOptions { certificate: None, ..accepted.clone() }, &[Alert::CertificateRequired])?;
    let foreign = TlsOptions { certificate: Some(Authority::new()?.leaf(NODE)?), ..accepted.clone() };
    target.rejects_with(&foreign, &[Alert::UnknownCA, Alert::BadCertificate, Alert::DecryptError])?;
    let other_alpn = TlsOptions { alpn: vec![b"h3".to_vec()], ..accepted.clone() };
    target.counts_rejection("tls", || {
        ensure!(target.open_session(&other_alpn).is_err(), "another ALPN was accepted");
        Ok(())
    })?;

    target.open_session(&accepted).context("an honest client afterwards")?;
    target.daemon.assert_alive()
}

fn status_and_metrics_show_the_transport(case: Case) -> Result<()> {
    let target = Target::start(case)?;
    let client = target.client()?;
    let token = target.daemon.folder().join("local-token");
    fs::write(&token, target.daemon.local_token()?)?;
    let table = status(&target.daemon.socket(), Some(&token), "table")?;
    let line = table.lines().find(|line| line.contains(CLIENT)).context("the client is not in the table")?;
    ensure!(line.contains(case.transport.label()) && line.contains("hybrid"), "{line}");
    target.wait_for_sessions(1)?;
    drop(client);
    target.wait_for_sessions(0)
}

/// P-4: START without a token, with a local client's, with another client's or with a forged one is rejected.
fn every_start_needs_a_token_for_this_client(case: Case) -> Result<()> {
    let target = Target::start(case)?;
    let publish = Operation::publish("news".parse()?);
    let valid = target.daemon.token(CLIENT)?;
    let mut client = target.client()?;
    let cases = [
        (Bytes::new(), 401),
        (target.daemon.local_token()?, 401),
        (target.daemon.token("spiffe://overlay.test/ns/test/client/other")?, 401),
        (forge(&valid), 401),
        (valid, 200),
    ];
    for (n, (token, code)) in (1_u64..).zip(cases) {
        let got = client.start(2 * n + 1, &publish, token)?;
        ensure!(got == code, "token {n}: {got}, not {code}");
    }
    Ok(())
}

/// Small messages and messages of 60 KiB, to two sessions.
fn messages_arrive_complete_and_in_order(case: Case) -> Result<()> {
    let target = Target::start(case)?;
    let mut publisher = target.subscriber()?;
    let mut other = target.subscriber()?;
    for (number, size) in (0_u32..).zip([0, 1, 1_000, 60_000, 7, 60_000, 60_000, 2]) {
        let payload = Bytes::from([&number.to_be_bytes()[..], &vec![7; size]].concat());
        publish(&mut publisher, payload.clone())?;
        for client in [&mut publisher, &mut other] {
            let received = next_message(client)?;
            ensure!(received == payload, "message {number}: received {} bytes", received.len());
        }
    }
    Ok(())
}

/// G-6, I-9: the session goes on.
fn an_upload_above_one_mebibyte_is_rejected(case: Case) -> Result<()> {
    let target = Target::start(case)?;
    let mut client = target.subscriber()?;
    target.counts_rejection("size", || {
        let begin = Publish::begin((1 << 20) + 1, [7; 32]).encode();
        client.send(&request(5, Flags::default(), begin))?;
        ensure!(client.receive_code()? == 413);
        Ok(())
    })?;
    still_works(&mut client)
}

/// G-1: a frame length above 1 MiB or below the header is rejected without waiting for the rest.
fn a_broken_frame_is_answered_and_ends_the_session(case: Case) -> Result<()> {
    let mut target = Target::start(case)?;
    for (length, reason, code) in [(0x0010_0001_u32, "size", 413), (0x25, "protocol", 400)] {
        let mut client = target.client()?;
        target.counts_rejection(reason, || Ok(client.stream.write_all(&length.to_be_bytes())?))?;
        let rejection = client.receive()?.context("the session ended without an answer")?;
        let body: ErrorBody = serde_json::from_slice(&rejection.payload)?;
        ensure!((rejection.code, body.retryable) == (code, false), "{body:?}");
        ensure!(client.receive()?.is_none(), "the session goes on");
    }
    target.client()?;
    target.daemon.assert_alive()
}

/// I-2.
fn an_idle_session_is_closed(case: Case) -> Result<()> {
    let target = Target::start_with(case, |config| {
        config.overlay.idle_timeout_ms = 600;
        config.tor.idle_timeout_ms = 600;
    })?;
    let mut idle = target.client()?;
    let end = idle.receive().map(|frame| frame.is_none());
    // The client's own QUIC connection may time out first.
    ensure!(end.as_ref().is_ok_and(|ended| *ended) || case.transport == Transport::Quic, "{end:?}");
    target.wait_for_sessions(0)?;
    target.client().map(drop)
}

/// S1, I-2, I-5: it is counted, and another subscriber receives every message.
fn s1_a_reader_that_stops_is_closed(case: Case) -> Result<()> {
    let target = Target::start_with(case, |config| {
        config.overlay.write_timeout_ms = 30_000;
        config.tor.write_timeout_ms = 30_000;
    })?;
    let mut stopped = target.client()?;
    let mut healthy = target.subscriber()?;
    let subscribe = Operation::subscribe(vec!["news".parse()?]);
    ensure!(stopped.start(3, &subscribe, target.daemon.token(CLIENT)?)? == 200);
    let timeouts = target.daemon.rejected("timeout")?;
    let payload = Bytes::from(vec![7; 60_000]);
    wait::until_true("the stopped reader to be closed", || {
        for _ in 0..10 {
            publish(&mut healthy, payload.clone())?;
            ensure!(next_message(&mut healthy)? == payload, "the healthy subscriber missed a message");
        }
        Ok(target.daemon.rejected("timeout")? > timeouts)
    })?;
    target.wait_for_sessions(1)
}

/// K1, P-4.
fn k1_an_expired_token_ends_only_its_stream(case: Case) -> Result<()> {
    let target = Target::start(case)?;
    let mut client = target.subscriber()?;
    let mut opened = None;
    // A token that expired before START proves nothing: try a longer one.
    for (stream, lifetime) in [(7, 2), (9, 8), (11, 32), (13, 128)] {
        let claims = Authority::claims(CLIENT)?;
        let token = target.daemon.authority.token(&Claims { exp: claims.nbf + lifetime, ..claims })?;
        if client.start(stream, &Operation::publish("news".parse()?), token)? == 200 {
            opened = Some(stream);
            break;
        }
    }
    let stream = opened.context("every token expired before START")?;
    let end = client.receive()?.context("the daemon closed the session")?;
    ensure!((end.corr_id, end.code, end.flags.has(Flags::END)) == (stream, 401, true), "{end:?}");
    still_works(&mut client)
}

/// T6: neither a broken certificate nor a new one ends a session or rejects a client.
fn t6_sessions_outlive_changed_keys(case: Case) -> Result<()> {
    let target = Target::start(case)?;
    let mut client = target.subscriber()?;
    let folder = target.daemon.folder();
    let reloads = |result: &str| {
        let label = format!("result=\"{result}\"");
        http::sample(&target.daemon.metrics()?, "overlay_key_reloads_total", &label)
    };
    let reloaded = reloads("ok")?;
    let failed = reloads("failed")?;
    let (certificate, key) = target.daemon.authority.leaf_pem(NODE)?;
    replace(&folder.join("tls.crt"), "no certificate")?;
    wait::until_true("the broken file to be counted", || Ok(reloads("failed")? > failed))?;
    target.client()?;
    replace(&folder.join("tls.key"), key)?;
    replace(&folder.join("tls.crt"), certificate)?;
    wait::until_true("the new key to be used", || Ok(reloads("ok")? > reloaded))?;
    target.client()?;
    still_works(&mut client)
}

/// S5: every message that got 200 is delivered, and the process ends with success.
fn accepted_messages_are_delivered_after_sigterm(case: Case) -> Result<()> {
    let mut target = Target::start(case)?;
    let mut client = target.subscriber()?;
    for number in 0..40_u32 {
        publish(&mut client, Bytes::from([&number.to_be_bytes()[..], &[7; 8_000]].concat()))?;
    }
    let mut accepted = 0;
    let mut delivered = 0;
    while let Some(frame) = client.receive()? {
        if frame.flags.has(Flags::RESP) {
            if frame.code == 200 && frame.corr_id == 5 && !frame.flags.has(Flags::END) {
                accepted += 1;
                if accepted == 1 {
                    target.daemon.process.signal(Signal::TERM);
                }
            }
        } else if let Some(Record::Message { .. }) = Record::decode(frame.payload) {
            delivered += 1;
        }
    }
    ensure!(accepted > 0 && delivered == accepted, "{accepted} messages were accepted, {delivered} delivered");
    let status = target.daemon.process.wait()?;
    ensure!(status.success(), "{status}: {}", target.daemon.process.log_tail());
    Ok(())
}

fn start_mesh(case: Case) -> Result<Mesh> {
    let transport = match case.transport {
        Transport::Quic => "transports: {quic: {enabled: true}}, peers: {transport: QUIC}",
        _ => "peers: {transport: TCP}",
    };
    Mesh::start(&one_mesh("mesh", case.profile, &format!("replicas: 3, readiness: {{minPeers: 2}}, {transport}")))
}

fn peers_carry_messages_and_files(case: Case) -> Result<()> {
    let mesh = start_mesh(case)?;
    let daemons = mesh.ready()?;
    for receiver in &daemons[1..] {
        mesh.deliver(&daemons[0], receiver, &format!("news for {}", receiver.name), "hello")?;
    }
    mesh.deliver_mebibyte(&daemons[0], &daemons[1])?;
    for daemon in &daemons {
        wait::until_true(&format!("{} to have a session with each peer", daemon.name), || {
            let table = status(&daemon.socket, None, "table")?;
            let is_over = |line: &&str| line.contains(case.transport.label()) && line.contains("hybrid");
            Ok(table.lines().filter(is_over).count() >= 2)
        })?;
    }
    Ok(())
}

fn a_killed_peer_rejoins(case: Case) -> Result<()> {
    let mesh = start_mesh(case)?;
    let daemons = mesh.ready()?;
    local_mesh::kill(mesh.process_of(&daemons[2])?)?;
    mesh.event("exited")?;
    mesh.deliver(&daemons[0], &daemons[1], "news", "still here")?;
    mesh.event("started")?;
    wait::until_true("mesh-2 to be ready again", || Ok(daemons[2].is_ready()))?;
    mesh.deliver(&daemons[0], &daemons[2], "later news", "welcome back")
}
