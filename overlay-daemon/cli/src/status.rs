//! `overlay-daemon status`: prints a daemon's report, as a table or as JSON.

use std::cmp::Reverse;
use std::fmt::Write;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use indicatif::HumanBytes;
use overlay_client::{Rejection, Session, SessionError, printable};
use overlay_formats::time::{duration, rfc3339};
use overlay_process::stdout::write_text;
use overlay_protocol::control::{self, Operation};
use overlay_protocol::frame::{AppProto, Flags, Frame};
use overlay_protocol::identity::TenantId;
use overlay_protocol::report::{ApplicationReport, CauseReport, Condition, Report, SessionReport};
use overlay_transport::system::clock::Clock;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;

use super::args::{StatusArgs, StatusFormat};
use super::connect::{connect, connect_local};
use super::error::CliError;
use super::locate::read_token;
use super::locate::{Environment, LocateError};

/// How long to wait for each part of a report.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a report, in bytes.
const MAX_REPORT: usize = 64 << 20;

pub(super) async fn run(args: StatusArgs) -> Result<(), CliError> {
    let (client, token_file) = match (connect_local(&args.local).await, Environment::of_process().url) {
        (Err(CliError::Locate(LocateError::NoneFound(_) | LocateError::SeveralFound(_))), Some(_)) => {
            return through_sidecar(args).await;
        }
        (connected, _) => connected?,
    };
    let mut session = client.open_session().await?;
    let token = read_token(&token_file)?;
    let (json, report) =
        request_report(&mut session, &token).await.map_err(|error| error.with_token_file(&token_file))?;
    session.close().await;
    let text = match args.output {
        StatusFormat::Table => table(&report, Clock::start().unix_ms()),
        StatusFormat::Json => format!("{}\n", String::from_utf8_lossy(&json).trim_end()),
    };
    write_text(&mut std::io::stdout(), &text).map_err(CliError::Output)
}

/// An application's token shows no report. So this says whether the sidecar reaches a daemon, and where the report is.
async fn through_sidecar(args: StatusArgs) -> Result<(), CliError> {
    let (client, _) = connect(&super::TargetArgs { local: args.local, remote: super::RemoteArgs::default() }).await?;
    let incarnation = client.open_session().await?.daemon().map(String::from);
    let text = match args.output {
        StatusFormat::Json => {
            format!("{}\n", serde_json::json!({ "format": Report::FORMAT, "daemon": { "incarnation": incarnation } }))
        }
        StatusFormat::Table => format!(
            "The sidecar reaches a daemon (incarnation {}). Only a daemon's own socket gives its report:\n  \
             kubectl exec MESH-0 -- overlay-daemon status\n",
            incarnation.unwrap_or_default()
        ),
    };
    write_text(&mut std::io::stdout(), &text).map_err(CliError::Output)
}

/// Says how many values there are, and what is wrong with them. None if there is nothing to say.
fn values(stats: overlay_protocol::values::ValueStats, unix_ms: u64) -> Option<String> {
    let first_end = rfc3339(stats.default_expiry_ms).unwrap_or_default();
    let expiring = format!("some have no ttl and expire from {first_end} on: set them again, or give them a source");
    let problems = [
        (!stats.is_current, "not current"),
        (stats.unknown_sources > 0, "a source has to fill its prefix or key"),
        (stats.lost_contents > 0, "some keys are lost: 'value delete-lost --dry-run' names them"),
        (stats.is_full, "some were dropped for lack of room"),
        (stats.differing_peers > 0, "a peer has other values"),
        (stats.has_wrong_clock, "writes are refused, since the clock is far from those of the peers"),
        (stats.has_expiring_values(unix_ms), &expiring),
    ];
    let problems: String =
        problems.iter().filter(|(applies, _)| *applies).map(|(_, text)| format!("; {text}")).collect();
    let keys = if stats.values == 1 { "1 key".to_owned() } else { format!("{} keys", stats.values) };
    let deleted = stats.tombstones.saturating_sub(stats.lost_contents);
    let used = HumanBytes(stats.bytes);
    let limit = HumanBytes(stats.max_bytes);
    (stats.bytes > 0 || stats.unknown_sources > 0 || stats.has_wrong_clock)
        .then(|| format!("{keys} and {deleted} deleted, of at most {}; {used} of {limit}{problems}", stats.max_keys))
}

/// Requests the daemon's report. Returns its JSON text too.
async fn request_report<S: AsyncRead + AsyncWrite>(
    session: &mut Session<S>,
    token: &Bytes,
) -> Result<(Bytes, Report), CliError> {
    request_admin(session, token, &Operation::Sessions {}).await
}

/// Sends a request of the admin protocol. Returns the answer as text, and decoded.
pub(super) async fn request_admin<S: AsyncRead + AsyncWrite, T: DeserializeOwned>(
    session: &mut Session<S>,
    token: &Bytes,
    operation: &impl Serialize,
) -> Result<(Bytes, T), CliError> {
    let (stream, first) = session.open_encoded(AppProto::ADMIN, TenantId(0), token, control::json(operation)).await?;
    let mut json = BytesMut::from(&first.payload[..]);
    let mut last = first;
    while !last.flags.has(Flags::END) {
        let late = Err(SessionError::Timeout("with its report", TIMEOUT));
        last = timeout(TIMEOUT, session.next()).await.unwrap_or(late)?;
        stream.check(&last)?;
        append(&mut json, &last)?;
    }
    let report = serde_json::from_slice(&json)
        .map_err(|_| SessionError::Protocol("the daemon sent a report that cannot be read"))?;
    Ok((json.freeze(), report))
}

fn append(json: &mut BytesMut, frame: &Frame) -> Result<(), SessionError> {
    if frame.code >= 400 {
        return Err(SessionError::Rejected(Rejection::from_frame(frame)));
    }
    if json.len() + frame.payload.len() > MAX_REPORT {
        return Err(SessionError::Protocol("the daemon sent a report of more than 64 MiB"));
    }
    json.extend_from_slice(&frame.payload);
    Ok(())
}

/// Formats a report at `unix_ms`, in milliseconds since 1970.
fn table(report: &Report, unix_ms: u64) -> String {
    let mut out = String::new();
    let Report { daemon, messages, objects, .. } = report;
    let ready = if report.ready { "ready" } else { "not ready" };
    // Writing to a String cannot fail.
    let _ = writeln!(out, "{}: {ready}", printable(&daemon.name));
    let _ = writeln!(out, "  identity     {}", printable(&daemon.identity));
    let _ = writeln!(out, "  incarnation  {}", printable(&daemon.incarnation));
    let _ = writeln!(out, "  version      {}", printable(&daemon.version));
    for (name, expires) in [("certificate", daemon.certificate_expires_ms), ("token", daemon.token_expires_ms)] {
        if let Some(expires) = expires {
            let _ = writeln!(out, "  {name:<11}  {}", expiry(expires, unix_ms));
        }
    }
    let _ = writeln!(out, "  current      {}", currency(report));
    if let Some(cause) = &report.throttling {
        let _ = writeln!(out, "  throttling   {}", cause_text(cause));
    }
    let _ = writeln!(out, "  messages     {} kept, {}", messages.held, HumanBytes(messages.bytes));
    let _ = writeln!(out, "  history      {}, for subscribers that begin earlier or resume", age(messages.history_ms));
    if objects.memory_bytes > 0 {
        let kept = objects.kept;
        let cached = objects.cached;
        let unpaired = if report.peers.is_empty() { kept } else { objects.unpaired };
        let room =
            format!("{} in memory, {} on disk", HumanBytes(objects.memory_bytes), HumanBytes(objects.disk_bytes));
        let _ =
            writeln!(out, "  objects      {kept} kept ({unpaired} without a second keeper), {cached} cached; {room}");
    }
    if let Some(values) = values(report.values, unix_ms) {
        let _ = writeln!(out, "  values       {values}");
    }

    columns(&mut out, &["CONDITION", "OK", "REASON"], report.conditions.iter().map(condition_row).collect());

    let troubled = report.peers.iter().filter(|peer| !peer.ready || peer.problem.is_some());
    let troubled: Vec<_> = troubled
        .map(|peer| {
            let ready = if peer.ready { "yes" } else { "no" };
            let problem = peer.problem.as_deref().unwrap_or("not connected yet");
            vec![peer.name.clone(), ready.to_owned(), peer.address.clone(), problem.to_owned()]
        })
        .collect();
    if !troubled.is_empty() {
        columns(&mut out, &["PEER", "READY", "ADDRESS", "PROBLEM"], troubled);
    }

    if !report.applications.is_empty() {
        let rows = report.applications.iter().map(|ApplicationReport { name, rps, requests, rejected, .. }| {
            let sessions = report.sessions.iter().filter(|session| session.application.as_ref() == Some(name)).count();
            vec![name.clone(), sessions.to_string(), format!("{rps}/s"), requests.to_string(), rejected.to_string()]
        });
        columns(&mut out, &["APPLICATION", "SESSIONS", "RESERVED", "REQUESTS", "REJECTED"], rows.collect());
    }

    clients(&mut out, &report.sessions);

    let sessions = report.sessions.iter().map(|session| {
        let unlisted = session.daemon.as_ref().map(|name| format!("{name} (not in the peers file)"));
        vec![
            session.id.to_string(),
            session.kind.clone(),
            session.peer.clone().or(unlisted).unwrap_or_else(|| "-".to_owned()),
            session.state.clone(),
            session.direction.clone(),
            session.transport.clone(),
            session.group.clone(),
            age(session.age_ms),
            age(session.idle_ms),
            session.queued_frames.to_string(),
            session.streams.to_string(),
            if session.lag_ms == 0 { "-".to_owned() } else { age(session.lag_ms) },
            session.identity.clone(),
        ]
    });
    let headings = [
        "SESSION",
        "KIND",
        "PEER",
        "STATE",
        "DIR",
        "TRANSPORT",
        "GROUP",
        "AGE",
        "IDLE",
        "QUEUED",
        "STREAMS",
        "LAG",
        "IDENTITY",
    ];
    columns(&mut out, &headings, sessions.collect());
    out
}

/// Writes the table of clients, with those first that have lately published the most.
fn clients(out: &mut String, sessions: &[SessionReport]) {
    let has_published = |session: &SessionReport| session.published.messages > 0;
    let mut clients: Vec<_> =
        sessions.iter().filter(|session| session.kind == "client" || has_published(session)).collect();
    clients.sort_by_key(|session| Reverse((session.recently_published, session.published)));
    let row = |session: &SessionReport| {
        let recent = session.recently_published;
        vec![
            session.address.as_ref().unwrap_or(&session.kind).clone(),
            session.application.as_deref().unwrap_or("-").to_owned(),
            HumanBytes(recent.bytes).to_string(),
            recent.messages.to_string(),
            HumanBytes(session.published.bytes).to_string(),
            session.id.to_string(),
        ]
    };
    let rows: Vec<_> = clients.into_iter().map(row).collect();
    if !rows.is_empty() {
        columns(out, &["CLIENT", "APPLICATION", "RECENT BYTES", "RECENT MESSAGES", "TOTAL BYTES", "SESSION"], rows);
    }
}

/// Rewords a condition for people. The report keeps its released names and reasons, which scripts read.
fn condition_row(condition: &Condition) -> Vec<String> {
    let name = if condition.name == "draining" { "not-draining" } else { &condition.name };
    let ok = if condition.ok { "yes" } else { "no" };
    let reason = match condition.peers {
        Some(count) => format!("{} connected, {} needed{}", count.connected, count.needed, count.effect()),
        None => condition.reason.clone(),
    };
    vec![name.to_owned(), ok.to_owned(), reason]
}

/// Writes a table. Each column is as wide as its widest cell.
fn columns(out: &mut String, headings: &[&str], rows: Vec<Vec<String>>) {
    let headings = headings.iter().map(|heading| (*heading).to_owned()).collect();
    let rows = std::iter::once(headings).chain(rows);
    let rows = rows.map(|row| row.iter().map(|cell| printable(cell)).collect::<Vec<_>>());
    let _ = writeln!(out, "\n{}", overlay_process::table::align(rows, 2).join("\n"));
}

/// Says whether the daemon is current, and if not, for how long and why.
fn currency(report: &Report) -> String {
    match (report.current, &report.doubt) {
        (true, _) => "yes".to_owned(),
        (false, None) => "no".to_owned(),
        (false, Some(cause)) => format!("no, {}", cause_text(cause)),
    }
}

fn cause_text(cause: &CauseReport) -> String {
    format!("for {} ({}): {}", age(cause.for_ms), printable(&cause.reason), printable(&cause.detail))
}

/// Says when a credential expires or has expired.
fn expiry(expires_ms: u64, unix_ms: u64) -> String {
    let at = rfc3339(expires_ms).unwrap_or_else(|| "after the year 9999".to_owned());
    match expires_ms.checked_sub(unix_ms) {
        Some(left @ 1..) => format!("expires {at}, {} left", duration(left / 1_000)),
        _ => format!("EXPIRED {at}, {} ago", duration((unix_ms - expires_ms) / 1_000)),
    }
}

/// Formats milliseconds like [`duration`], or as they are if they are less than a second.
fn age(ms: u64) -> String {
    if ms < 1_000 { format!("{ms}ms") } else { duration(ms / 1_000) }
}

#[cfg(test)]
mod tests;
