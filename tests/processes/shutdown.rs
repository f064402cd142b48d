//! What SIGTERM does to a daemon, and what a second one does.

use anyhow::{Result, ensure};
use bytes::Bytes;
use overlay_protocol::config::Profile;
use overlay_protocol::control::Operation;
use overlay_protocol::frame::Flags;
use overlay_protocol::record::Publish;
use overlay_tests::daemon::Daemon;
use overlay_tests::oap::{LocalClient, request};
use overlay_tests::trust::NODE;
use overlay_tests::{http, on_both_profiles, wait};
use rustix::process::Signal;

on_both_profiles!(sigterm_drains_and_a_second_one_ends_the_process);

/// I-6, G-3: after SIGTERM the daemon is unready but still serves old and new clients for the drain delay. A
/// second SIGTERM ends it at once, with exit code 1.
fn sigterm_drains_and_a_second_one_ends_the_process(profile: Profile) -> Result<()> {
    // Only the second signal ends the delay.
    let mut daemon = Daemon::start(profile, |config| config.drain.delay_ms = 600_000)?;
    let publish = Operation::publish("t".parse()?);
    let (mut old, _) = daemon.tls_options(NODE)?.open_session(daemon.address)?;
    ensure!(old.start(3, &publish, daemon.token(NODE)?)? == 200);
    daemon.process.signal(Signal::TERM);
    wait::until_true("the daemon to drain", || Ok(!daemon.condition("draining")?.0))?;
    ensure!(http::get(daemon.admin, "/readyz")?.status == 503, "a draining daemon is ready");
    ensure!(http::get(daemon.admin, "/healthz")?.status == 200, "a draining daemon is not alive");

    let mut new = LocalClient::local(&daemon.socket())?;
    ensure!(new.start(3, &publish, daemon.local_token()?)? == 200, "a new client is rejected");
    let message = request(3, Flags::default(), Publish::message(Bytes::from_static(b"late")).encode());
    old.send(&message)?;
    new.send(&message)?;
    ensure!(old.receive_code()? == 200 && new.receive_code()? == 200, "a message is rejected");

    daemon.process.signal(Signal::TERM);
    let status = daemon.process.wait()?;
    ensure!(status.code() == Some(1), "{status}: {}", daemon.process.log_tail());
    ensure!(daemon.process.log().contains("stopped at once by a second signal"), "{}", daemon.process.log_tail());
    Ok(())
}
