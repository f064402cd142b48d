//! `GET /session`: the connection becomes a session with a daemon. With that, the command line and the library need only
//! the sidecar's URL and the token. The daemon checks the token of every stream, as it does for all other requests.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::header::{CONNECTION, UPGRADE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use overlay_client::TUNNEL_PROTOCOL;
use overlay_process::budget::{Budget, Priority};
use overlay_process::http::Tunnel;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::Sidecar;
use super::authorization::BearerToken;
use super::memory::{self, SESSION_BYTES};
use super::problem::Problem;
use super::receive_buffers::{ReceiveBuffers, SMALL_BYTES};

/// How many may be open at a time.
const MAX_SESSIONS: usize = 64;
/// The sessions with a large receive buffer: enough for a follower's watch and its download.
const LARGE_BUFFERS: usize = 2;
/// The client waits a second longer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);

/// Bounds the open sessions.
#[derive(Debug)]
pub(super) struct Tunnels {
    free: Arc<Semaphore>,
    buffers: ReceiveBuffers,
}

impl Tunnels {
    pub(super) fn new(budget: Arc<Budget>) -> Self {
        Self { free: Arc::new(Semaphore::new(MAX_SESSIONS)), buffers: ReceiveBuffers::new(budget, LARGE_BUFFERS) }
    }
}

pub(super) async fn open(
    State(sidecar): State<Arc<Sidecar>>,
    _: BearerToken,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let upgrade = [(CONNECTION, "upgrade"), (UPGRADE, TUNNEL_PROTOCOL)];
    if headers.get(UPGRADE).is_none_or(|protocol| protocol != TUNNEL_PROTOCOL) {
        let detail = "this is for overlay-daemon and its library, which send 'Upgrade: oap/1'";
        return Ok((upgrade, Problem::new(StatusCode::UPGRADE_REQUIRED, detail)).into_response());
    }
    let tunnel = memory::counted(sidecar.budget.counter(), connect(&sidecar))
        .await
        .inspect_err(|_| sidecar.metrics.sessions().handle_failure())?;
    Ok((StatusCode::SWITCHING_PROTOCOLS, upgrade, axum::Extension(tunnel), ()).into_response())
}

async fn connect(sidecar: &Sidecar) -> Result<Tunnel, Problem> {
    let permit = Arc::clone(&sidecar.tunnels.free).try_acquire_owned();
    let permit =
        permit.map_err(|_| Problem::unavailable(format!("the sidecar passes on at most {MAX_SESSIONS} sessions")))?;
    let own_bytes = SESSION_BYTES + Tunnel::BYTES;
    let mut counted = memory::evict_and_admit(&sidecar.budget, Priority::Lasting, own_bytes + SMALL_BYTES)?;
    // In an outage, those that dial must not fill the budget with buffers that they never get.
    counted.set(SESSION_BYTES);
    let mut buffer = sidecar.tunnels.buffers.choose();
    let connected = timeout(CONNECT_TIMEOUT, sidecar.client.open_connection(buffer.size)).await;
    let connected = connected.map_err(|_| Problem::unavailable("no daemon answers the sidecar"))?;
    let connection =
        connected.map_err(|error| Problem::unavailable(format!("the sidecar reaches no daemon: {error}")))?;
    // Others may have taken the room meanwhile.
    evict_for_buffer(&sidecar.budget, buffer.bytes)?;
    drop(counted);
    let own_memory = sidecar.budget.counter().child();
    let counted = own_memory.count(own_bytes);
    buffer.count();
    Ok(Tunnel::new(sidecar.metrics.sessions().observe(connection), own_memory, (permit, counted, buffer)))
}

/// Evicts reclaimable memory until a tunnel and its receive buffer fit, or refuses with 503. However large the buffer
/// is, the client has nothing to split, so the refusal is not that of a large request.
fn evict_for_buffer(budget: &Budget, buffer_bytes: usize) -> Result<(), Problem> {
    let admitted = budget.evict_and_admit(Priority::Lasting, Tunnel::BYTES + buffer_bytes);
    admitted.map(drop).ok_or_else(|| memory::used_up(budget))
}

#[cfg(test)]
mod tests {
    use overlay_shared_state::ByteCounter;

    use super::*;
    use crate::receive_buffers::MAX_LARGE_BYTES;

    #[test]
    fn a_session_whose_large_buffer_no_longer_fits_is_told_that_the_budget_is_used_up() {
        let budget = Budget::fixed(ByteCounter::default(), 111 << 20, ());
        assert_eq!(evict_for_buffer(&budget, MAX_LARGE_BYTES), Ok(()));
        let _others = budget.count(108 << 20);
        assert_eq!(evict_for_buffer(&budget, MAX_LARGE_BYTES), Err(memory::used_up(&budget)));
    }
}
