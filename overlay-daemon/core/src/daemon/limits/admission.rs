//! Admission: whether a session, request or stream may start.
//!
//! An overloaded daemon must stay within its memory budget, and should go on serving readers and peers. So writes fail
//! first (I-6). For example, with `shed_at_percent` at 80, new writes are shed once 80% of the working memory is used.
//! Uploads of objects continue up to 90%, and new sessions and streams are admitted up to 100%. But sessions
//! and subscriptions last, so they have [limits of their own](SteadyLimits), which lie below the threshold.
//!
//! For a request, the quotas are checked first, and then the memory. [`crate::admission`] has the rules.
//!
//! The `Daemon` calls this module at these points:
//!
//! | Event | Function |
//! | --- | --- |
//! | A connection is authenticated. Its first request, HELLO, gets the answer. | `admit_session` |
//! | A request arrives, such as START, the frame that opens a stream. | `begin_request` |
//! | A stream is about to be opened. | `admit_stream` |
//! | A write of values, or the upload of an object, continues. | `admit_batch`, `admit_piece` |
//! | A client reads a value. | `admit_answer` |

use overlay_protocol::grant::Principal;
use overlay_protocol::limits::WRITE_BYTES;
use overlay_protocol::record::MAX_RECORD_BYTES;
use overlay_protocol::rejection::Rejection;
use overlay_protocol::status::{Reason, Setting, Status};
use overlay_protocol::time::Millis;
use overlay_protocol::transport::Transport;

use crate::admission::request_kind::{Access, InFlight, RequestKind};
use crate::daemon::model::events::{Arrival, NewSession, SessionId};
use crate::daemon::model::request::Request;
use crate::daemon::state::context::Context;
use crate::daemon::state::session_state::StreamKind;
use crate::memory::{SESSION_BYTES, SteadyLimits};
use crate::readiness::Shedding;
use crate::routine::STOPPING;

/// The maximum number of sessions that are kept open only to send their rejection. Further rejected sessions are closed
/// without an answer.
pub(in crate::daemon) const MAX_REJECTED_SESSIONS: usize = 256;

const TOO_MANY_SESSIONS: Rejection = Rejection::retry_after(
    Status::QuotaExhausted,
    "the daemon has too many sessions: raise overlay.max_sessions (spec.limits.maxSessions)",
    1_000,
)
.capped_by(Setting::MaxSessions);
pub(in crate::daemon) const OUT_OF_MEMORY: Rejection = Rejection::retry_after(
    Status::Unavailable,
    "the daemon's memory is used up: raise overlay.memory_bytes (spec.limits.memory)",
    1_000,
)
.capped_by(Setting::MemoryBytes);
const UNKNOWN_CLIENT: Rejection = Rejection::new(
    Status::Forbidden,
    "the daemon does not accept this client: list it in auth.clients, or in overlay.clients",
);
const SHEDDING: Rejection = Rejection::retry_after(
    Status::Unavailable,
    "the daemon sheds writes: its queues, memory or file descriptors have reached readiness.shed_at_percent \
     (spec.readiness.shedAtPercent)",
    500,
)
.capped_by(Setting::ShedAtPercent);
const SHORT_OF_MEMORY: Rejection = Rejection::retry_after(
    Status::Unavailable,
    "the daemon sheds writes, because memory is short: raise overlay.memory_bytes (spec.limits.memory)",
    500,
)
.capped_by(Setting::MemoryBytes);
const UNREAD_ANSWERS: Rejection = Rejection::retry_after(
    Status::QuotaExhausted,
    "the session has not read its earlier answers, and the daemon's memory is too short to queue more",
    500,
);

/// Admits a session. If the daemon is full, evicts the oldest idle client that frees enough memory.
///
/// # Errors
/// The rejection with which to answer the session's HELLO.
pub(in crate::daemon) fn admit_session(cx: &mut Context, new: &NewSession, now: Millis) -> Result<(), Rejection> {
    let rejection = match check_session(cx, new) {
        Ok(()) => return Ok(()),
        Err(rejection) => rejection,
    };
    // Any evicted client makes room in the number of sessions. For memory, the client must free as much as the new
    // session takes. Eviction does not help against the other rejections.
    let bytes_to_free = if rejection == TOO_MANY_SESSIONS {
        0
    } else if rejection == OUT_OF_MEMORY {
        SESSION_BYTES + new.transport_bytes()
    } else {
        return Err(rejection);
    };

    // HELLO needs no token. Without eviction, anyone with a certificate could occupy every session.
    // A client that is younger than the handshake timeout is spared, so that it has time to open its first stream.
    let min_age_ms = cx.config.overlay.handshake_timeout_ms;
    let evicted = cx.sessions.idle_clients(min_age_ms, now).find(|client| client.memory_bytes >= bytes_to_free);
    let Some(evicted) = evicted else { return Err(rejection) };
    cx.sessions.close(evicted.id, Some(Reason::Quota));
    Ok(())
}

/// Checks a new session against the drain, the list of clients, the memory budget and the limit on sessions.
fn check_session(cx: &Context, new: &NewSession) -> Result<(), Rejection> {
    if cx.is_draining {
        return Err(STOPPING);
    }
    if !accepts(cx, &new.principal) {
        return Err(UNKNOWN_CLIENT);
    }
    // Peers are exempt from the limits, so that clients can't lock them out. There are only a few peers.
    let is_peer = match &new.principal {
        _ if new.dialed_peer.is_some() => true,
        Principal::Certificate(identity) => cx.expects_peer(identity),
        Principal::Local => false,
    };
    if is_peer {
        return Ok(());
    }
    let bytes = SESSION_BYTES + new.transport_bytes();
    // An administrator's commands use the Unix socket, and must work when other clients have filled the daemon.
    let may_stay = new.principal == Principal::Local || steady_bytes(cx) + bytes <= steady_limits(cx).for_sessions;
    if !may_stay || !cx.sessions.has_memory_soon_for(bytes, 100) {
        return Err(OUT_OF_MEMORY);
    }

    // A session is reserved for each peer that has not connected yet.
    let max = cx.config.overlay.max_sessions as usize;
    if cx.sessions.admitted() + cx.missing_peers().len() < max { Ok(()) } else { Err(TOO_MANY_SESSIONS) }
}

/// The memory that neither shedding nor a shorter history would free.
fn steady_bytes(cx: &Context) -> u64 {
    cx.sessions.steady_bytes() + cx.gossip.id_footprint()
}

fn steady_limits(cx: &Context) -> SteadyLimits {
    SteadyLimits::new(cx.sessions.memory_limit(), cx.config.readiness.shed_at_percent)
}

/// Whether the other end of a session may connect. A `Local` one uses the Unix socket, and has no certificate to check.
fn accepts(cx: &Context, principal: &Principal) -> bool {
    match principal {
        Principal::Local => true,
        Principal::Certificate(identity) => cx.config.overlay.accepts(identity),
    }
}

/// Closes the sessions of clients that the configuration no longer lists. Such a client learns the reason only when it
/// reconnects.
pub(in crate::daemon) fn close_removed_clients(cx: &mut Context) {
    let removed = cx.sessions.iter().filter(|(id, state)| {
        !accepts(cx, &state.principal) && state.rejection.is_none() && !cx.sessions.is_closing(*id)
    });
    let removed: Vec<SessionId> = removed.map(|(id, _)| id).collect();
    for id in removed {
        cx.sessions.close(id, Some(Reason::Auth));
    }
}

/// Evicts idle QUIC clients, oldest first, until memory is below the shed threshold (I-6).
///
/// A QUIC session takes so much memory that clients without a token could otherwise block all writes.
/// The `Daemon` calls this at each tick.
pub(in crate::daemon) fn close_idle_under_pressure(cx: &mut Context, now: Millis) {
    let percent = cx.config.readiness.shed_at_percent;
    if cx.sessions.memory_utilization() < percent {
        return;
    }
    let shed_threshold = cx.sessions.memory_limit() / 100 * u64::from(percent);
    // Sessions that are closing will free their memory anyway, so no further client is evicted for those bytes.
    let mut used = cx.sessions.memory_used().saturating_sub(cx.sessions.closing_memory());
    let idle = cx.sessions.idle_clients(cx.config.overlay.handshake_timeout_ms, now);
    let mut closing = Vec::new();
    for client in idle.filter(|client| client.transport == Some(Transport::Quic)) {
        if used < shed_threshold {
            break;
        }
        used = used.saturating_sub(client.memory_bytes);
        closing.push(client.id);
    }
    for id in closing {
        cx.sessions.close(id, Some(Reason::Quota));
    }
}

/// Begins a request with a payload of `bytes`, if the rules of its kind admit it (I-6, I-9).
///
/// # Errors
/// The request has ended, and the caller sends this rejection.
pub(in crate::daemon) fn begin_request(
    cx: &mut Context,
    id: SessionId,
    kind: RequestKind,
    bytes: u64,
    arrival: Arrival,
) -> Result<Request, Rejection> {
    // Admission only checks that a slot is free. The request takes the slot later, if it has to wait.
    let request = Request { kind, received_at: arrival.received_at, has_slot: false };
    match admit_request(cx, id, kind, bytes, arrival.time.now) {
        Ok(()) => Ok(request),
        Err(rejection) => {
            cx.sessions.end_request(id, request);
            Err(rejection)
        }
    }
}

/// Checks the limits on requests in flight, then those on requests per second, and then the daemon's load.
fn admit_request(cx: &mut Context, id: SessionId, kind: RequestKind, bytes: u64, now: Millis) -> Result<(), Rejection> {
    let rules = kind.rules();
    cx.sessions.check_slot(id, rules.in_flight)?;
    if matches!(kind, RequestKind::Publish(_) | RequestKind::ChunkedPublish(_)) {
        cx.sessions.check_debt(id, now)?;
    }
    cx.sessions.take_rate(id, rules.rate, now)?;
    let allowance = match kind {
        RequestKind::ChunkedPublish(_) => cx.sessions.socket_allowance(cx.config.readiness.shed_at_percent),
        _ => 0,
    };
    check_pressure(cx, rules.access, bytes + allowance)
}

/// Admits one batch of entries in the write of values on the stream `corr_id`. `kind` classifies this batch alone.
///
/// The START of a write names no keys, so admission is completed at the first batch. It is repeated if a later batch
/// has stricter rules, for example if values follow deletions. Every other batch is only checked for memory, because a
/// write does not announce its size.
pub(in crate::daemon) fn admit_batch(
    cx: &mut Context,
    id: SessionId,
    corr_id: u64,
    kind: RequestKind,
    bytes: u64,
) -> Result<(), Rejection> {
    let Some(kind_so_far) = cx.sessions.pending_kind(id, corr_id) else { return Ok(()) };
    let rules = kind.rules();
    // A `Report` is exempt from the limits on requests in flight, so any other batch ends that exemption. A
    // `ValueDelete` is admitted while memory is short, so a batch with values ends that privilege. A `ValueWrite` has
    // the strictest rules already.
    let changes_kind = match kind_so_far {
        RequestKind::UnclassifiedWrite => true,
        RequestKind::Report => kind != RequestKind::Report,
        RequestKind::ValueDelete => kind == RequestKind::ValueWrite,
        _ => false,
    };
    if !changes_kind {
        return check_memory(cx, rules.access, bytes);
    }
    cx.sessions.set_pending_kind(id, corr_id, kind);

    // A write that was exempt so far has no slot yet among the requests in flight.
    if kind_so_far.rules().in_flight == InFlight::Exempt {
        cx.sessions.check_slot(id, rules.in_flight)?;
    }
    check_pressure(cx, rules.access, bytes)
}

/// Admits a piece of an object's upload. A running upload continues while new writes are shed, but leaves half of the
/// memory above the shed threshold to readers and peers.
pub(in crate::daemon) fn admit_piece(cx: &Context, bytes: u64) -> Result<(), Rejection> {
    let percent = cx.config.readiness.shed_at_percent.midpoint(100);
    if cx.sessions.has_memory_for(bytes, percent) { Ok(()) } else { Err(SHORT_OF_MEMORY) }
}

/// Checks a request against the drain, the memory budget and load shedding.
fn check_pressure(cx: &Context, access: Access, bytes: u64) -> Result<(), Rejection> {
    if cx.is_draining && access != Access::Control {
        return Err(STOPPING);
    }
    // `cx.shedding` changes only when readiness is updated, and memory can fill up between two updates.
    check_memory(cx, access, bytes)?;
    match (access, cx.shedding) {
        (Access::Write | Access::LightWrite, Shedding::ForLoad) => Err(SHEDDING),
        (Access::Write, Shedding::ForMemory) => Err(SHORT_OF_MEMORY),
        (Access::LightWrite, Shedding::ForMemory) | (Access::Control | Access::Read, _) | (_, Shedding::Off) => Ok(()),
    }
}

/// Checks that a write stays within the shed threshold. A `LightWrite`, such as a deletion, stores no new data, so it
/// is admitted until the working memory is full.
fn check_memory(cx: &Context, access: Access, bytes: u64) -> Result<(), Rejection> {
    // A broadcast keeps out no small write. A large one would take its memory before the subscribers have freed theirs.
    let fits_below = |percent| {
        if bytes <= MAX_RECORD_BYTES as u64 {
            cx.sessions.has_memory_soon_for(bytes, percent)
        } else {
            cx.sessions.has_memory_for(bytes, percent)
        }
    };
    match access {
        Access::Write if !fits_below(cx.config.readiness.shed_at_percent) => Err(SHORT_OF_MEMORY),
        Access::LightWrite if !fits_below(100) => Err(OUT_OF_MEMORY),
        Access::Write | Access::LightWrite | Access::Control | Access::Read => Ok(()),
    }
}

/// Admits an answer that is queued at once, however slowly the session reads. Above three quarters of the shed
/// threshold, a session must first read its earlier answers, so that they don't pile up until writes are shed.
pub(in crate::daemon) fn admit_answer(cx: &Context, id: SessionId) -> Result<(), Rejection> {
    let is_behind = cx.sessions.unsent_bytes(id) >= WRITE_BYTES as u64;
    let is_memory_short = !cx.sessions.has_memory_for(0, cx.config.readiness.shed_at_percent / 4 * 3);
    if is_behind && is_memory_short { Err(UNREAD_ANSWERS) } else { Ok(()) }
}

/// Admits a stream if there is memory for it. Hundreds of streams take more memory than their session does.
pub(in crate::daemon) fn admit_stream(cx: &Context, kind: StreamKind) -> Result<StreamKind, Rejection> {
    let bytes = kind.memory();
    let stays_open = matches!(kind, StreamKind::Subscribe(_) | StreamKind::Values { watched: 1.., .. });
    let may_stay = !stays_open || steady_bytes(cx) + bytes <= steady_limits(cx).total;
    if may_stay && cx.sessions.has_memory_soon_for(bytes, 100) { Ok(kind) } else { Err(OUT_OF_MEMORY) }
}
