//! `GET /values?key=KEYS`: all their values at once, or with `watch` as events, which their changes follow.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::{RawQuery, State};
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use futures::{FutureExt, stream};
use overlay_client::ValueError;
use overlay_client::{TopicFilter, Watch};
use overlay_formats::json_line;
use overlay_formats::value_json::{self, Encoder};
use overlay_process::budget::Budget;
use overlay_process::excerpt::excerpt;
use overlay_protocol::client::values::Change;
use overlay_shared_state::CountedBytes;
use serde_json::json;
use tokio::task::yield_now;
use tokio_util::sync::CancellationToken;

use super::{READ_TIMEOUT, list, values};
use crate::authorization::BearerToken;
use crate::framing::{self, wants_lines};
use crate::heartbeat::{Heartbeat, Waited, parse_interval};
use crate::parameters::IGNORED;
use crate::pod_token::{Access, TokenGuard};
use crate::problem::Problem;
use crate::readiness::Member;
use crate::subscriptions::Permit;
use crate::unwritten::UnwrittenBytes;
use crate::{Sidecar, memory, warning};

/// Rendering so many bytes of values is a large step, since JSON can make them six times as long.
const LARGE_BATCH_BYTES: usize = 16 << 10;

/// The state at which a watch ends by itself.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Until {
    Ever,
    Synced,
    Unknown,
}

pub(super) struct Query {
    keys: Vec<TopicFilter>,
    /// None for a list.
    until: Option<Until>,
    heartbeat: Option<Duration>,
}

pub(super) fn parse(query: &str) -> Result<Query, Problem> {
    let mut keys = Vec::new();
    let mut until = None;
    let mut heartbeat = None;
    for (name, value) in form_urlencoded::parse(query.as_bytes()) {
        match (&*name, &*value) {
            ("key", text) => keys.push(value_json::keys(text).map_err(Problem::bad_request)?),
            ("watch", "" | "true" | "True" | "1") => until = until.or(Some(Until::Ever)),
            ("watch", "false" | "False" | "0") => {}
            ("until", "synced") => until = Some(Until::Synced),
            ("until", "unknown") => until = Some(Until::Unknown),
            ("heartbeat", text) => heartbeat = Some(parse_interval(text)?),
            ("watch", _) => return Err(Problem::bad_request("watch is true or false")),
            ("until", _) => return Err(Problem::bad_request("until is synced or unknown")),
            (other, _) if IGNORED.contains(&other) => {}
            (other, _) => {
                return Err(Problem::bad_request(format!(
                    "there is no parameter {:?}: key, watch, until and heartbeat are possible",
                    excerpt(other)
                )));
            }
        }
    }
    if keys.is_empty() {
        return Err(Problem::bad_request("name keys or prefixes, such as ?key=flags/*"));
    }
    if heartbeat.is_some() && until.is_none() {
        return Err(Problem::bad_request("a list has no heartbeat: add &watch"));
    }
    Ok(Query { keys, until, heartbeat })
}

pub(crate) async fn list_or_watch(
    State(sidecar): State<Arc<Sidecar>>,
    RawQuery(query): RawQuery,
    token: BearerToken,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let Query { keys, until, heartbeat } = parse(&query.unwrap_or_default())?;
    let hint = keys.iter().find_map(|key| value_json::folder_hint(key.as_str()));
    let permit = sidecar.subscriptions.evict_and_admit(&keys)?;
    let own_memory = permit.own_memory.clone();
    let values = values(&sidecar, &token).with_timeout(READ_TIMEOUT);
    let Some(until) = until else {
        let (values, state) = memory::run_sheddable(&sidecar.budget, &own_memory, Box::pin(values.list(keys))).await?;
        let mut response = list::respond(&sidecar, &values, &state, hint, permit)?;
        warning::add(&mut response, hint);
        return Ok(response);
    };
    let is_lines = wants_lines(headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default());
    let guard = sidecar.pod_token.guard(&token, Access::Values(&keys))?;
    let watch = memory::run_sheddable(&sidecar.budget, &own_memory, Box::pin(values.watch(keys))).await?;
    if until == Until::Unknown {
        watch.require_source()?;
    }
    let events = Events {
        watch,
        guard,
        encoder: Encoder::default(),
        changes: Vec::new().into_iter(),
        budget: Arc::clone(&sidecar.budget),
        changes_memory: own_memory.count(0),
        unwritten: UnwrittenBytes::new(&sidecar.budget, &own_memory),
        heartbeat: Heartbeat::new(heartbeat, CancellationToken::clone(&sidecar.subscriptions.stopping)),
        has_heartbeat_events: heartbeat.is_some(),
        readiness: Member::new(Arc::clone(&sidecar.readiness), None),
        stage: Stage::Open,
        is_lines,
        until,
        _permit: permit,
    };
    let headers = [
        ("content-type", framing::content_type(is_lines)),
        ("cache-control", "no-store, no-transform"),
        ("x-accel-buffering", "no"),
    ];
    let parts = sidecar.budget.sheddable_body(&own_memory, stream::unfold(Box::new(events), Events::next));
    let mut response = (headers, Body::from_stream(parts)).into_response();
    warning::add(&mut response, hint);
    Ok(response)
}

enum Stage {
    Open,
    /// The state that the client has waited for is reached.
    Done,
    Failed,
}

/// The body of a watch.
struct Events {
    watch: Watch,
    guard: TokenGuard,
    encoder: Encoder,
    /// What was taken from the watch, and is not sent yet.
    changes: std::vec::IntoIter<Change>,
    budget: Arc<Budget>,
    changes_memory: CountedBytes,
    unwritten: UnwrittenBytes,
    heartbeat: Heartbeat,
    /// Only a client that has asked for heartbeats knows their type of event.
    has_heartbeat_events: bool,
    readiness: Member,
    stage: Stage,
    is_lines: bool,
    until: Until,
    _permit: Permit,
}

impl Events {
    async fn next(mut self: Box<Self>) -> Option<(io::Result<Bytes>, Box<Self>)> {
        match self.stage {
            Stage::Open => {}
            Stage::Done => return None,
            Stage::Failed => {
                // The server writes the last event meanwhile. Then the connection is cut, so that no client takes this for `until`.
                yield_now().await;
                self.stage = Stage::Done;
                return Some((Err(io::ErrorKind::ConnectionAborted.into()), self));
            }
        }
        self.unwritten.ready().await;
        let mut part = Vec::with_capacity(512);
        if self.changes.as_slice().is_empty() {
            match self.wait().await {
                Waited::Ready(Ok(changes)) => self.changes = changes.into_iter(),
                Waited::Ready(Err(error)) => {
                    // An open watch gets this error only if its values have outgrown the memory for them.
                    if matches!(error, ValueError::Unknown(_)) && self.budget.limit().is_some() {
                        self.budget.count_disconnects(1);
                    }
                    self.fail(&error.into(), &mut part);
                }
                Waited::Stopping => self.fail(&Problem::unavailable("the sidecar is stopping: watch again"), &mut part),
                Waited::Quiet if self.has_heartbeat_events => {
                    frame(self.is_lines, &mut part, |to| to.extend(br#"{"type":"heartbeat"}"#));
                }
                // JSON may begin with spaces, but an empty line is no JSON.
                Waited::Quiet => part.extend(if self.is_lines { &b" "[..] } else { b":\n" }),
            }
        }
        // Each watch renders its own copy of a value.
        if self.changes.as_slice().iter().map(bytes_of).sum::<usize>() >= LARGE_BATCH_BYTES {
            self.budget.await_allocator().await;
        }
        self.budget.await_evictions().await;
        if matches!(self.stage, Stage::Open)
            && let Err(problem) = self.guard.check(Access::Values(self.watch.keys()))
        {
            self.changes = Vec::new().into_iter();
            self.fail(&problem, &mut part);
        }
        let part_bytes = self.unwritten.part_bytes();
        while part.len() < part_bytes
            && let Some(change) = self.changes.next()
        {
            let encoder = &mut self.encoder;
            frame(self.is_lines, &mut part, |to| encoder.change(&change, to));
            if let Change::State(state) = change {
                self.readiness.set(state.doubt, false);
                match self.until {
                    Until::Synced if state.is_synced() => self.stage = Stage::Done,
                    Until::Unknown if state.unknown.is_some() => self.stage = Stage::Done,
                    _ => {}
                }
            }
        }
        self.count_unsent_changes();
        Some((Ok(self.unwritten.push(part)), self))
    }

    /// Waits for changes, or for the time of a heartbeat.
    async fn wait(&mut self) -> Waited<Result<Vec<Change>, ValueError>> {
        let max_bytes = self.unwritten.part_bytes();
        match self.heartbeat.wait(self.watch.next_batch_of(max_bytes)).await {
            // A heartbeat says that the last state still holds. After a sleep of the machine, only a new read shows that.
            Waited::Quiet => self.watch.next_batch_of(max_bytes).now_or_never().map_or(Waited::Quiet, Waited::Ready),
            waited => waited,
        }
    }

    /// The copy may replace these entries while the client doesn't read, and then only this watch holds them.
    fn count_unsent_changes(&mut self) {
        let unsent: Vec<Change> = std::mem::take(&mut self.changes).collect();
        // An idle watch keeps no buffer.
        let unsent = if unsent.is_empty() { Vec::new() } else { unsent };
        let unsent_bytes = unsent.capacity() * size_of::<Change>() + unsent.iter().map(bytes_of).sum::<usize>();
        self.changes_memory.set(unsent_bytes + self.watch.own_bytes());
        self.changes = unsent.into_iter();
    }

    fn fail(&mut self, problem: &Problem, part: &mut Vec<u8>) {
        let mut members = json!(problem);
        members["type"] = "error".into();
        frame(self.is_lines, part, |to| to.extend(json_line::to_string(&members).bytes()));
        self.stage = Stage::Failed;
    }
}

fn bytes_of(change: &Change) -> usize {
    match change {
        Change::Entry(entry) => usize::try_from(entry.memory()).unwrap_or(usize::MAX),
        Change::State(_) => 0,
    }
}

fn frame(is_lines: bool, part: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let (before, after): (&[u8], &[u8]) = if is_lines { (b"", b"\n") } else { (b"data: ", b"\n\n") };
    part.extend_from_slice(before);
    write(part);
    part.extend_from_slice(after);
}
