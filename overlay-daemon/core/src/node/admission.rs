//! Whether a session, request or stream may start. Cheap limits are checked first, then the memory budget.

use super::context::Context;
use super::events::{Arrival, NewSession, SessionId};
use super::request::Request;
use super::request_kind::{Access, InFlight, RequestKind};
use super::session_state::StreamKind;
use crate::grant::Principal;
use crate::memory::{SESSION_BYTES, WRITE_BYTES};
use crate::message::chunk_count;
use crate::readiness::Shedding;
use crate::routine::STOPPING;
use crate::status::{Reason, Rejection, Status};
use crate::time::Millis;
use crate::transport::Transport;

/// Sessions that are kept open at once only until their rejection is sent. Further ones are closed
/// without an answer.
pub(super) const MAX_REJECTED_SESSIONS: usize = 256;

const TOO_MANY_SESSIONS: Rejection = Rejection::retry_after(
    Status::QuotaExhausted,
    "the daemon has too many sessions: raise overlay.max_sessions (spec.limits.maxSessions)",
    1_000,
);
pub(super) const OUT_OF_MEMORY: Rejection = Rejection::retry_after(
    Status::Unavailable,
    "the daemon's memory is used up: raise overlay.memory_bytes (spec.limits.memory)",
    1_000,
);
const UNKNOWN_CLIENT: Rejection = Rejection::new(
    Status::Forbidden,
    "the daemon does not accept this client: list it in auth.clients, or in overlay.clients",
);
const SHEDDING: Rejection = Rejection::retry_after(
    Status::Unavailable,
    "the daemon sheds writes: its queues, memory or file descriptors have reached readiness.shed_at_percent \
     (spec.readiness.shedAtPercent)",
    500,
);
const SHORT_OF_MEMORY: Rejection = Rejection::retry_after(
    Status::Unavailable,
    "the daemon sheds writes, because memory is short: raise overlay.memory_bytes (spec.limits.memory)",
    500,
);
const UNREAD_ANSWERS: Rejection = Rejection::retry_after(
    Status::QuotaExhausted,
    "the session has not read its earlier answers, and the daemon's memory is too short to queue more",
    500,
);

/// Admits a session. If there is no capacity, closes an idle client to make some.
///
/// # Errors
/// The answer to its HELLO.
pub(super) fn admit_session(cx: &mut Context, new: &NewSession, now: Millis) -> Result<(), Rejection> {
    let rejection = match check_session(cx, new) {
        Ok(()) => return Ok(()),
        Err(rejection) => rejection,
    };
    let needed = match &rejection {
        _ if rejection == TOO_MANY_SESSIONS => 0,
        _ if rejection == OUT_OF_MEMORY => SESSION_BYTES + new.transport_bytes(),
        _ => return Err(rejection),
    };
    // HELLO takes no token: without this, anyone with a certificate could hold every session.
    let mut idle = cx.sessions.idle_clients(cx.config.overlay.handshake_timeout_ms, now);
    let Some(oldest) = idle.find(|(_, _, memory)| *memory >= needed).map(|(id, ..)| id) else {
        return Err(rejection);
    };
    drop(idle);
    cx.sessions.close(oldest, Some(Reason::Quota));
    Ok(())
}

fn check_session(cx: &Context, new: &NewSession) -> Result<(), Rejection> {
    if cx.is_draining {
        return Err(STOPPING);
    }
    if !accepts(cx, &new.principal) {
        return Err(UNKNOWN_CLIENT);
    }
    // Configured peers are few, and clients must not keep them out.
    let is_peer = match &new.principal {
        _ if new.dialed_peer.is_some() => true,
        Principal::Certificate(identity) => cx.expects_peer(identity),
        Principal::Local => false,
    };
    if is_peer {
        return Ok(());
    }
    if !cx.sessions.has_memory_for(SESSION_BYTES + new.transport_bytes(), 100) {
        return Err(OUT_OF_MEMORY);
    }
    let max = cx.config.overlay.max_sessions as usize;
    if cx.sessions.admitted() + cx.missing_peers().len() < max { Ok(()) } else { Err(TOO_MANY_SESSIONS) }
}

fn accepts(cx: &Context, principal: &Principal) -> bool {
    match principal {
        Principal::Local => true,
        Principal::Certificate(identity) => cx.config.overlay.accepts(identity),
    }
}

/// Closes the sessions of clients that the configuration no longer lists. Nothing more is sent to them: when
/// they connect again, they get the reason.
pub(super) fn close_removed_clients(cx: &mut Context) {
    let removed = cx.sessions.iter().filter(|(id, state)| {
        !accepts(cx, &state.principal) && state.rejection.is_none() && !cx.sessions.is_closing(*id)
    });
    let removed: Vec<SessionId> = removed.map(|(id, _)| id).collect();
    removed.into_iter().for_each(|id| cx.sessions.close(id, Some(Reason::Auth)));
}

/// Closes idle QUIC clients, the oldest first, while memory is so short that writes are shed
/// (I-6). Each takes so much memory that clients without a token could stop the daemon.
pub(super) fn close_idle_under_pressure(cx: &mut Context, now: Millis) {
    let percent = cx.config.readiness.shed_at_percent;
    if cx.sessions.memory_utilization() < percent {
        return;
    }
    let enough = cx.sessions.memory_limit() / 100 * u64::from(percent);
    let mut used = cx.sessions.memory_used().saturating_sub(cx.sessions.closing_memory());
    let idle = cx.sessions.idle_clients(cx.config.overlay.handshake_timeout_ms, now);
    let mut closing = Vec::new();
    for (id, _, memory) in idle.filter(|(_, state, _)| state.transport == Some(Transport::Quic)) {
        if used < enough {
            break;
        }
        used = used.saturating_sub(memory);
        closing.push(id);
    }
    closing.into_iter().for_each(|id| cx.sessions.close(id, Some(Reason::Quota)));
}

/// Begins a request with a payload of `bytes`, if the rules of its kind admit it (I-6, I-9).
///
/// # Errors
/// The request has ended, and the caller sends this rejection.
pub(super) fn begin_request(
    cx: &mut Context,
    id: SessionId,
    kind: RequestKind,
    bytes: u64,
    arrival: Arrival,
) -> Result<Request, Rejection> {
    let request = Request { kind, received_at: arrival.received_at, has_slot: false };
    match admit_request(cx, id, kind, bytes, arrival.time.now) {
        Ok(()) => Ok(request),
        Err(rejection) => {
            cx.sessions.end_request(id, request);
            Err(rejection)
        }
    }
}

fn admit_request(cx: &mut Context, id: SessionId, kind: RequestKind, bytes: u64, now: Millis) -> Result<(), Rejection> {
    let rules = kind.rules();
    cx.sessions.check_slot(id, rules.in_flight)?;
    // In the quota of an application, each chunk counts.
    let chunks = chunk_count(u32::try_from(bytes).unwrap_or(u32::MAX));
    cx.sessions.take_rate(id, rules.rate, chunks.max(1), now)?;
    check_pressure(cx, rules.access, bytes)
}

/// Admits a batch of a write of values. `kind` is what a request with only this batch would be.
///
/// The first batch completes the start of the request, and so does a batch to which stricter rules apply than to the
/// earlier ones. Any other batch only needs memory, since a write does not announce its size.
pub(super) fn admit_batch(
    cx: &mut Context,
    id: SessionId,
    corr_id: u64,
    kind: RequestKind,
    bytes: u64,
) -> Result<(), Rejection> {
    let Some(kind_so_far) = cx.sessions.pending_kind(id, corr_id) else { return Ok(()) };
    let rules = kind.rules();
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
    if kind_so_far.rules().in_flight == InFlight::Exempt {
        cx.sessions.check_slot(id, rules.in_flight)?;
    }
    check_pressure(cx, rules.access, bytes)
}

/// Admits a piece of an upload. An upload goes on while new writes are shed, but leaves half of the memory above that
/// threshold to readers and peers.
pub(super) fn admit_piece(cx: &Context, bytes: u64) -> Result<(), Rejection> {
    let percent = cx.config.readiness.shed_at_percent.midpoint(100);
    if cx.sessions.has_memory_for(bytes, percent) { Ok(()) } else { Err(SHORT_OF_MEMORY) }
}

/// Writes are the first to fail under pressure (I-6).
fn check_pressure(cx: &Context, access: Access, bytes: u64) -> Result<(), Rejection> {
    if cx.is_draining && access != Access::Control {
        return Err(STOPPING);
    }
    // Much memory can be used up between two updates of readiness.
    check_memory(cx, access, bytes)?;
    match (access, cx.shedding) {
        (Access::Write | Access::LightWrite, Shedding::ForLoad) => Err(SHEDDING),
        (Access::Write, Shedding::ForMemory) => Err(SHORT_OF_MEMORY),
        (Access::LightWrite, Shedding::ForMemory) | (Access::Control | Access::Read, _) | (_, Shedding::Off) => Ok(()),
    }
}

fn check_memory(cx: &Context, access: Access, bytes: u64) -> Result<(), Rejection> {
    match access {
        Access::Write if !cx.sessions.has_memory_for(bytes, cx.config.readiness.shed_at_percent) => {
            Err(SHORT_OF_MEMORY)
        }
        Access::LightWrite if !cx.sessions.has_memory_for(bytes, 100) => Err(OUT_OF_MEMORY),
        Access::Write | Access::LightWrite | Access::Control | Access::Read => Ok(()),
    }
}

/// Admits an answer that is queued at once, however slowly the session reads. When memory gets short, a session
/// must first read its earlier answers.
pub(super) fn admit_answer(cx: &Context, id: SessionId) -> Result<(), Rejection> {
    let is_behind = cx.sessions.unsent_bytes(id) >= WRITE_BYTES as u64;
    let is_memory_short = !cx.sessions.has_memory_for(0, cx.config.readiness.shed_at_percent / 4 * 3);
    if is_behind && is_memory_short { Err(UNREAD_ANSWERS) } else { Ok(()) }
}

/// Admits a stream if there is memory for it. Hundreds of streams take more than their session.
pub(super) fn admit_stream(cx: &Context, kind: StreamKind) -> Result<StreamKind, Rejection> {
    if cx.sessions.has_memory_for(kind.memory(), 100) { Ok(kind) } else { Err(OUT_OF_MEMORY) }
}
