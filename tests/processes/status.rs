//! What a daemon reports about its sessions: `overlay-daemon status` and the log.

use std::fs;
use std::io::Write;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use overlay_protocol::config::{LogLevel, Profile};
use overlay_protocol::control::Operation;
use overlay_protocol::frame::Flags;
use overlay_protocol::record::Publish;
use overlay_tests::daemon::Daemon;
use overlay_tests::oap::{LocalClient, request};
use overlay_tests::on_both_profiles;
use overlay_tests::wait::{self, Poll};
use serde_json::Value;

on_both_profiles!(status_shows_each_session_and_its_queue, the_log_says_why_each_session_ended);

const CLIENT: &str = "spiffe://overlay.test/ns/test/client/status";

fn status(daemon: &Daemon, output: &str) -> Result<String> {
    let token = daemon.folder().join("status-token");
    fs::write(&token, daemon.local_token()?)?;
    overlay_tests::status::status(&daemon.socket(), Some(&token), output)
}

fn report(daemon: &Daemon) -> Result<Value> {
    Ok(serde_json::from_str(&status(daemon, "json")?)?)
}

/// The session of an identity.
fn session_of(report: &Value, identity: &str) -> Result<Value> {
    let sessions = report["sessions"].as_array().context("no sessions")?;
    let found = sessions.iter().find(|session| session["identity"] == identity);
    found.cloned().with_context(|| format!("no session of {identity} in {report}"))
}

fn number(value: &Value) -> Result<u64> {
    value.as_u64().with_context(|| format!("{value} is not a number"))
}

/// I-10: the report shows identity, state, transport, key exchange, age and queue of a session that reads
/// nothing. I-8: messages that are kept for repair expire.
fn status_shows_each_session_and_its_queue(profile: Profile) -> Result<()> {
    const MESSAGE_BYTES: usize = 60_000;
    let daemon = Daemon::start(profile, |config| config.gossip.dedupe_window_ms = 2_000)?;
    let (mut reader, _) = daemon.tls_options(CLIENT)?.open_session(daemon.address)?;
    ensure!(reader.start(3, &Operation::subscribe(vec!["t".parse()?]), daemon.token(CLIENT)?)? == 200);
    let before = report(&daemon)?;
    let idle = session_of(&before, CLIENT)?;
    for (name, value) in
        [("kind", "client"), ("state", "active"), ("direction", "in"), ("transport", "tcp+tls"), ("group", "hybrid")]
    {
        ensure!(idle[name] == value, "{name}: {idle}");
    }
    ensure!(idle["streams"] == 1 && idle["queued_frames"] == 0, "{idle}");
    let local = session_of(&before, "local")?;
    for (name, value) in [("kind", "local"), ("state", "active"), ("transport", "unix"), ("group", "none")] {
        ensure!(local[name] == value, "{name}: {local}");
    }
    ensure!(number(&before["messages"]["held"])? == 0, "{before}");

    let mut publisher = LocalClient::local(&daemon.socket())?;
    ensure!(publisher.start(3, &Operation::publish("t".parse()?), daemon.local_token()?)? == 200);
    let queued = wait::until("messages to queue for the reader", || {
        // Many at a time: the sockets buffer megabytes.
        for _ in 0..32 {
            let message = Publish::message(Bytes::from(vec![7; MESSAGE_BYTES])).encode();
            publisher.send(&request(3, Flags::default(), message))?;
            let code = publisher.receive_code()?;
            ensure!([200, 429, 503].contains(&code), "a message got {code}");
        }
        let report = report(&daemon)?;
        let session = session_of(&report, CLIENT)?;
        let messages = &report["messages"];
        let is_kept = number(&messages["held"])? > 0 && number(&messages["bytes"])? > MESSAGE_BYTES as u64;
        Ok(if is_kept && number(&session["queued_frames"])? > 0 && number(&session["lag_ms"])? > 0 {
            Poll::Ready(session)
        } else {
            Poll::Pending(session.to_string())
        })
    })?;
    ensure!(number(&queued["queued_bytes"])? > MESSAGE_BYTES as u64, "{queued}");
    ensure!(number(&queued["age_ms"])? > number(&idle["age_ms"])?, "{idle}, then {queued}");
    ensure!(number(&queued["idle_ms"])? <= number(&queued["age_ms"])?, "{queued}");
    ensure!(queued["id"] == idle["id"], "{idle}, then {queued}");
    let table = status(&daemon, "table")?;
    let line = table.lines().find(|line| line.contains(CLIENT)).context("not in the table")?;
    let cells: Vec<&str> = line.split_whitespace().collect();
    ensure!(cells[..7] == [&queued["id"].to_string(), "client", "-", "active", "in", "tcp+tls", "hybrid"], "{line}");
    wait::until("the messages to expire", || {
        let messages = report(&daemon)?["messages"].clone();
        let have_expired = messages["held"] == 0 && messages["bytes"] == 0;
        Ok(if have_expired { Poll::Ready(()) } else { Poll::Pending(messages.to_string()) })
    })
}

/// Every line about a session has its number.
fn the_log_says_why_each_session_ended(profile: Profile) -> Result<()> {
    let mut daemon = Daemon::start(profile, |config| {
        config.observability.log_level = LogLevel::Debug;
        config.overlay.read_timeout_ms = 500;
    })?;
    let options = daemon.tls_options(CLIENT)?;
    let (mut broken, _) = options.open_session(daemon.address)?;
    broken.stream.write_all(&[0xff; 64])?;
    ensure!(broken.receive_code()? == 413, "a frame of 4 GiB");
    let (mut stalled, _) = options.open_session(daemon.address)?;
    stalled.stream.write_all(&[0])?;
    wait::until_true("both sessions to end", || Ok(daemon.metric("session_close_total")? == 2.0))?;
    drop((broken, stalled));
    daemon.process.stop()?;
    let log = daemon.process.log();
    let lines =
        log.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>().context("a line is no JSON")?;
    let lines_with =
        |message: &str| -> Vec<&Value> { lines.iter().filter(|line| line["message"] == message).collect() };
    let opened = lines_with("session opened");
    ensure!(opened.len() == 2 && opened.iter().all(|line| line["identity"] == CLIENT), "{opened:?}");
    let session = |line: &Value| line["span"]["session"].clone();
    let first = session(opened[0]);
    let second = session(opened[1]);
    ensure!(first.is_u64() && second.is_u64() && first != second, "{opened:?}");
    let rejected = lines_with("framing error");
    ensure!(rejected.len() == 1 && session(rejected[0]) == first && rejected[0]["code"] == 413, "{rejected:?}");
    let closed = lines_with("session closed");
    let reason = |of: &Value| closed.iter().find(|line| session(line) == *of).map(|line| line["reason"].clone());
    ensure!(reason(&first).context("the first session")? == "this side closed it", "{log}");
    let timeout = "the read timeout passed in the middle of a frame";
    ensure!(reason(&second).context("the second session")? == timeout, "{log}");
    Ok(())
}
