//! A sidecar and a follower with a copy of a client's Secret.

use std::time::{Duration, UNIX_EPOCH};

use overlay_protocol::grant::Claims;
use overlay_tests::daemon::Daemon;
use overlay_tests::files::replace;
use overlay_tests::http;
use overlay_tests::trust::{Authority, ca_params, leaf_params};

use super::*;

pub(super) const CLIENT: &str = "spiffe://overlay.test/ns/test/client/target.vm";
const EXPIRY: &str = "overlay_sidecar_credentials_expiry_timestamp_seconds";
const DAY: u64 = 86_400;

/// Starts a command with the credentials in `folder`.
pub(super) fn start_client(daemon: &Daemon, folder: &Path, name: &str, line: &str) -> Result<Process> {
    Process::start(name, &programs::built("overlay-daemon")?, &folder.join(name), |command| {
        command.args(line.split(' ')).args(["--credentials", ".", "--connect", &daemon.address.to_string()]);
        command.current_dir(folder).env("OVERLAY_TOKEN_FILE", "of-another-mesh");
    })
}

#[test]
fn an_expired_copy_is_reported_and_replaced_without_a_restart() -> Result<()> {
    let daemon = Daemon::start(profile::primary(), |_| {})?;
    let folder = tempfile::tempdir()?;
    let claims = Authority::claims(CLIENT)?;
    let now = claims.nbf;
    let issued = now - 80 * DAY;
    let copy = |certificate_expiry: u64, token_expiry: u64| {
        let key = rcgen::KeyPair::generate()?;
        let mut params = leaf_params(CLIENT)?;
        params.not_before = (UNIX_EPOCH + Duration::from_secs(issued)).into();
        params.not_after = (UNIX_EPOCH + Duration::from_secs(certificate_expiry)).into();
        let token = daemon.authority.token(&Claims { nbf: issued, exp: token_expiry, ..claims.clone() })?;
        fs::write(folder.path().join("ca.crt"), daemon.authority.ca_pem())?;
        fs::write(folder.path().join("tls.crt"), daemon.authority.issue(&params, &key)?.pem())?;
        fs::write(folder.path().join("tls.key"), key.serialize_pem())?;
        fs::write(folder.path().join("token"), &token)?;
        anyhow::Ok(String::from_utf8(token.to_vec())?)
    };
    let start = |name: &str, line: &str| start_client(&daemon, folder.path(), name, line);
    let serve = "sidecar --listen 127.0.0.1:0 --metrics-listen 127.0.0.1:0";
    let mut early = start("early", serve)?;
    ensure!(!early.wait()?.success() && early.log().contains("--credentials: "), "{}", early.log());

    copy(now - DAY, now + DAY)?;
    let sidecar = Sidecar::of(start("sidecar", serve)?)?;
    let expiry = || anyhow::Ok(http::metric_sum(&http::get(sidecar.metrics_address()?, "/metrics")?.body, EXPIRY));
    wait::until_text("warning: the credentials have expired", || Ok(sidecar.process.log()))?;
    assert_eq!(expiry()?, Some((now - DAY) as f64));

    let token_expiry = now + 5 * DAY + DAY / 2;
    let token = copy(now + 300 * DAY, token_expiry)?;
    assert_eq!(expiry()?, Some(token_expiry as f64));
    let written = sidecar.send("PUT", "/values/flag", "on", &[("authorization", &format!("Bearer {token}"))])?;
    ensure!(written.status().is_success(), "{written:?}");
    let follower = start("follower", "value follow flag flag")?;
    wait::until_text("warning: the credentials expire in 5d", || Ok(follower.log()))?;
    wait::until_text("on", || Ok(fs::read_to_string(folder.path().join("flag")).unwrap_or_default()))?;

    fs::write(folder.path().join("tls.key"), rcgen::KeyPair::generate()?.serialize_pem())?;
    for (name, line) in [("second sidecar", serve), ("reader", "value get flag")] {
        let process = start(name, line)?;
        wait::until_text("--credentials: ./tls.key: is not the private key of tls.crt", || Ok(process.log()))?;
    }

    fs::remove_file(folder.path().join("tls.crt"))?;
    assert_eq!(expiry()?, Some(0.0));
    Ok(())
}

#[test]
fn a_certificate_without_its_key_is_reported_and_does_not_count() -> Result<()> {
    let daemon = Daemon::start(profile::primary(), |_| {})?;
    let folder = tempfile::tempdir()?;
    let write = |name: &str, text: String| replace(&folder.path().join(name), text);
    let claims = Authority::claims(CLIENT)?;
    let [old_expiry, new_expiry, token_expiry] = [100, 200, 300].map(|days| claims.nbf + days * DAY);
    let write_certificate = |expiry: u64| {
        let key = rcgen::KeyPair::generate()?;
        let mut params = leaf_params(CLIENT)?;
        params.not_after = (UNIX_EPOCH + Duration::from_secs(expiry)).into();
        write("tls.crt", daemon.authority.issue(&params, &key)?.pem())?;
        anyhow::Ok(key.serialize_pem())
    };
    let start = |name: &str, line: &str| start_client(&daemon, folder.path(), name, line);
    fs::write(folder.path().join("ca.crt"), daemon.authority.ca_pem())?;
    fs::write(folder.path().join("token"), daemon.authority.token(&Claims { exp: token_expiry, ..claims })?)?;
    write("tls.key", write_certificate(old_expiry)?)?;
    write("original", "on".to_owned())?;
    let sidecar = Sidecar::of(start("sidecar", "sidecar --listen 127.0.0.1:0 --metrics-listen 127.0.0.1:0")?)?;
    let source = start("source", "value sync original flag --watch")?;
    let follower = start("follower", "value follow flag flag")?;
    wait::until_text("on", || Ok(fs::read_to_string(folder.path().join("flag")).unwrap_or_default()))?;
    let expiry = || anyhow::Ok(http::metric_sum(&http::get(sidecar.metrics_address()?, "/metrics")?.body, EXPIRY));
    let clients = [&sidecar.process, &source, &follower];

    let new_key = write_certificate(new_expiry)?;
    assert_eq!(expiry()?, Some(old_expiry as f64));
    for client in clients {
        wait::until_text("warning: ./tls.key is not the private key of ./tls.crt", || Ok(client.log()))?;
    }

    write("tls.key", new_key)?;
    assert_eq!(expiry()?, Some(new_expiry as f64));
    for client in clients {
        wait::until_text("match again", || Ok(client.log()))?;
        ensure!(client.log().matches("is not the private key").count() == 1, "{}", client.log());
    }
    Ok(())
}

#[test]
fn a_foreign_ca_is_named_with_the_side_that_distrusts_it() -> Result<()> {
    let daemon = Daemon::start(profile::primary(), |_| {})?;
    let folder = tempfile::tempdir()?;
    let mut params = ca_params();
    params.distinguished_name.push(rcgen::DnType::CommonName, "foreign");
    let foreign = rcgen::CertifiedIssuer::self_signed(params, rcgen::KeyPair::generate()?)?;
    let key = rcgen::KeyPair::generate()?;
    fs::write(folder.path().join("tls.crt"), leaf_params(CLIENT)?.signed_by(&key, &foreign)?.pem())?;
    fs::write(folder.path().join("tls.key"), key.serialize_pem())?;
    fs::write(folder.path().join("token"), daemon.token(CLIENT)?)?;

    for (trusted, expected) in [
        (foreign.pem(), "this side does not trust the other's CA"),
        (foreign.pem() + daemon.authority.ca_pem(), "the daemon refuses this client's certificate"),
    ] {
        fs::write(folder.path().join("ca.crt"), trusted)?;
        // A reset of the connection may overtake the daemon's alert.
        wait::until_text(expected, || {
            let mut publisher = start_client(&daemon, folder.path(), "publisher", "pub news hello")?;
            ensure!(!publisher.wait()?.success(), "{}", publisher.log());
            Ok(publisher.log())
        })?;
    }
    Ok(())
}
