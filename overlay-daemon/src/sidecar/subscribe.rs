//! `GET /messages?topic=TOPIC`: messages as they arrive. `POST /messages` takes more topics than fit into a URL.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::http::header::ACCEPT;
use axum::http::{HeaderMap, Method};
use axum::response::{IntoResponse, Response};
use futures::{StreamExt, stream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::Sidecar;
use super::authorization::BearerToken;
use super::feed::{Interest, Reader};
use super::framing::Framing;
use super::metrics::OpenSubscription;
use super::parameters::Parameters;
use super::problem::Problem;

/// Without an event for this long, a client gets a sign of life. With the position in it, the client doesn't ask for old
/// messages when it comes back.
const HEARTBEAT: Duration = Duration::from_secs(15);
/// Maximum number at the same time.
pub(super) const MAX_SUBSCRIPTIONS: u32 = 4_096;
/// A subscription counts once for each so many topics.
const TOPICS_PER_PERMIT: usize = 64;
/// How long subscriptions may take to send their last event when the sidecar stops.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// Bounds the open subscriptions. One more gets 503.
#[derive(Debug)]
pub(super) struct Subscriptions {
    permits: Arc<Semaphore>,
    stopping: CancellationToken,
}

impl Default for Subscriptions {
    fn default() -> Self {
        Self { permits: Arc::new(Semaphore::new(MAX_SUBSCRIPTIONS as usize)), stopping: CancellationToken::new() }
    }
}

impl Subscriptions {
    async fn admit(&self, topics: usize) -> Result<OwnedSemaphorePermit, Problem> {
        if self.stopping.is_cancelled() {
            // EventSource tries again after a lost connection, but not after an error status.
            return pending().await;
        }
        let permits = u32::try_from(topics.div_ceil(TOPICS_PER_PERMIT)).unwrap_or(u32::MAX);
        Arc::clone(&self.permits).try_acquire_many_owned(permits).map_err(|_| {
            Problem::unavailable(format!(
                "at most {MAX_SUBSCRIPTIONS} subscriptions can be open, and {TOPICS_PER_PERMIT} topics count as one"
            ))
        })
    }

    /// Tells every client its position.
    pub(super) async fn stop(&self) {
        self.stopping.cancel();
        let _ = timeout(STOP_TIMEOUT, self.permits.acquire_many(MAX_SUBSCRIPTIONS)).await;
    }
}

pub(super) async fn subscribe(
    State(sidecar): State<Arc<Sidecar>>,
    token: BearerToken,
    headers: HeaderMap,
    request: Request,
) -> Result<Response, Problem> {
    let mut form = Vec::from(request.uri().query().unwrap_or_default());
    if request.method() == Method::POST {
        let (_permit, body) = sidecar.bodies.read(request).await?;
        form = [&form[..], b"&", body.trim_ascii_end()].concat();
    }
    let Parameters { topics, start, positions } = Parameters::parse(&form, &headers)?;
    drop(form);
    let permit = sidecar.subscriptions.admit(topics.len()).await?;
    let reader = Reader::open(Arc::clone(&sidecar.feeds), Interest::new(token, topics)?, start).await?;
    let accept = headers.get(ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    let (mut framing, position) = (Framing::new(accept, positions), reader.position());
    let headers = [
        ("content-type", framing.content_type()),
        ("cache-control", "no-store"),
        ("overlay-position", &position.to_string()),
    ];
    let first = stream::iter([framing.start(position)]);
    let stopping = sidecar.subscriptions.stopping.clone();
    let metrics = OpenSubscription::new(Arc::clone(&sidecar.metrics));
    let events = Events { metrics, reader, framing, stopping, stage: Stage::Open, _permit: permit };
    let parts = first.chain(stream::unfold(events, Events::next)).flat_map(stream::iter);
    Ok((headers, Body::from_stream(parts.map(Ok::<_, Infallible>))).into_response())
}

enum Stage {
    Open,
    Failed,
    Stopped,
}

/// The body of a response.
struct Events {
    reader: Reader,
    framing: Framing,
    stopping: CancellationToken,
    stage: Stage,
    metrics: OpenSubscription,
    _permit: OwnedSemaphorePermit,
}

impl Events {
    async fn next(mut self) -> Option<(Vec<Bytes>, Self)> {
        match self.stage {
            Stage::Open => {}
            Stage::Failed => return None,
            Stage::Stopped => {
                // The connection is cut instead: some libraries don't reconnect after a complete response.
                drop(self);
                return pending().await;
            }
        }
        let next = self.stopping.run_until_cancelled(timeout(HEARTBEAT, self.reader.next())).await;
        let position = self.reader.position();
        let (parts, stage) = match next {
            Some(Ok(Ok(item))) => {
                self.metrics.count(&item);
                (self.framing.item(item, position), Stage::Open)
            }
            Some(Ok(Err(problem))) => (self.framing.error(&problem, position), Stage::Failed),
            Some(Err(_)) => (self.framing.heartbeat(position), Stage::Open),
            None => (self.framing.stop(position), Stage::Stopped),
        };
        Some((parts, Self { stage, ..self }))
    }
}
