//! `GET /messages?topic=TOPIC`: messages as they arrive. `POST /messages` takes more topics than fit into a URL.

use std::io;
use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::http::header::ACCEPT;
use axum::http::{HeaderMap, Method};
use axum::response::{IntoResponse, Response};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use overlay_protocol::client::subscriber::Position;
use overlay_shared_state::CountedBytes;
use tokio::task::yield_now;

use super::Sidecar;
use super::authorization::BearerToken;
use super::bodies;
use super::chunks::Chunks;
use super::event::Unpacked;
use super::feed::{Item, Next, Reader};
use super::framing::Framing;
use super::heartbeat::{Heartbeat, Waited};
use super::memory;
use super::metrics::OpenSubscription;
use super::parameters::{Packs, Parameters};
use super::problem::Problem;
use super::readiness::Member;
use super::subscriptions::Permit;
use super::unwritten::UnwrittenBytes;
use super::warning;

const HOW_TO_PUBLISH: &str = "POST /messages subscribes, and its body is a form. To publish, use POST /topics/TOPIC";
const FORM_TOO_LARGE: &str = "the parameters of a subscription have at most 1 MiB: name prefixes such as orders.*, or open several subscriptions";

pub(super) async fn subscribe(
    State(sidecar): State<Arc<Sidecar>>,
    token: BearerToken,
    headers: HeaderMap,
    request: Request,
) -> Result<Response, Problem> {
    let mut form = Vec::from(request.uri().query().unwrap_or_default());
    let is_post = request.method() == Method::POST;
    if is_post {
        let _permit = sidecar.bodies.reserve(bodies::max_bytes(&request, FORM_TOO_LARGE)?).await?;
        let body = bodies::read(&sidecar.budget, request, FORM_TOO_LARGE).await?;
        form = [&form[..], b"&", body.trim_ascii_end()].concat();
    }
    memory::check_step(&sidecar.budget, form.len() + Parameters::bytes_to_parse(&form))?;
    let Parameters { topics, start, positions, heartbeat, packs, warnings } = match Parameters::parse(&form, &headers) {
        Err(problem) if is_post => return Err(problem.with_advice(HOW_TO_PUBLISH)),
        parsed => parsed?,
    };
    drop(form);
    let permit = sidecar.subscriptions.evict_and_admit(topics.iter())?;
    let own_memory = permit.own_memory.clone();
    let reader =
        memory::counted(sidecar.budget.counter(), Reader::open(Arc::clone(&sidecar.feeds), token, topics, start))
            .await?;
    let accept = headers.get(ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    let mut framing = Framing::new(accept, positions);
    let position = reader.position();
    let doubt = reader.doubt();
    let headers = [
        ("content-type", framing.content_type()),
        // Proxies that compress or buffer would hold events back. nginx buffers unless it is told not to.
        ("cache-control", "no-store, no-transform"),
        ("x-accel-buffering", "no"),
        ("overlay-position", &position.to_string()),
        ("overlay-current", if doubt.is_none() { "true" } else { "false" }),
    ];
    let mut first = Chunks::default();
    framing.start(&position, doubt, &mut first);
    let first = stream::iter([Ok(first.finish())]);
    let heartbeat = Heartbeat::new(heartbeat, sidecar.subscriptions.stopping.clone());
    let metrics = OpenSubscription::new(Arc::clone(&sidecar.metrics));
    let readiness = Member::new(Arc::clone(&sidecar.readiness), doubt);
    let unwritten = UnwrittenBytes::new(&sidecar.budget, &own_memory);
    let memory = own_memory.count(0);
    let events = Box::new(Events {
        metrics,
        readiness,
        reader,
        position,
        packs,
        memory,
        framing,
        heartbeat,
        unwritten,
        stage: Stage::Open,
        permit,
    });
    let parts =
        first.chain(stream::unfold(events, Events::next)).map_ok(|parts| stream::iter(parts).map(Ok::<_, io::Error>));
    let body = Body::from_stream(sidecar.budget.sheddable_body(&own_memory, parts.try_flatten()));
    let mut response = (headers, body).into_response();
    for text in warnings {
        warning::add(&mut response, Some(text));
    }
    Ok(response)
}

enum Stage {
    Open,
    Failed,
    Stopped,
}

/// The body of a response.
struct Events {
    reader: Reader,
    /// The position after the last thing that was written, or that has begun.
    position: Position,
    packs: Packs,
    /// That of the reader's flows, and of a pack that has begun.
    memory: CountedBytes,
    framing: Framing,
    heartbeat: Heartbeat,
    unwritten: UnwrittenBytes,
    stage: Stage,
    metrics: OpenSubscription,
    readiness: Member,
    permit: Permit,
}

impl Events {
    async fn next(mut self: Box<Self>) -> Option<(io::Result<Vec<Bytes>>, Box<Self>)> {
        match self.stage {
            Stage::Open => {}
            Stage::Failed => return None,
            Stage::Stopped => {
                // The server writes the last event while the body has nothing more.
                yield_now().await;
                // An error cuts the connection: some libraries don't reconnect after a complete response.
                self.stage = Stage::Failed;
                return Some((Err(io::ErrorKind::ConnectionAborted.into()), self));
            }
        }
        self.unwritten.ready().await;
        let next =
            if self.framing.is_within_message() { None } else { Some(self.heartbeat.wait(self.reader.next()).await) };
        let mut chunks = Chunks::within(self.unwritten.part_bytes());
        match next {
            Some(next) => self.write(next, &mut chunks),
            None => self.framing.resume(&self.position, &mut chunks),
        }
        while self.may_batch() && !chunks.is_full() {
            let Some(next) = self.reader.next().now_or_never() else { break };
            self.write(Waited::Ready(next), &mut chunks);
        }
        self.memory.set(self.reader.flow_bytes() + self.framing.own_bytes());
        Some((Ok(chunks.finish_in(&self.unwritten)), self))
    }

    fn may_batch(&self) -> bool {
        matches!(self.stage, Stage::Open) && !self.framing.is_within_message() && self.permit.may_batch()
    }

    fn write(&mut self, next: Waited<Result<Next, Problem>>, chunks: &mut Chunks) {
        let position_before = std::mem::replace(&mut self.position, self.reader.position());
        let position = &self.position;
        let doubt = self.reader.doubt();
        match next {
            Waited::Ready(Ok(Next::Doubt)) => {
                self.readiness.set(doubt, self.reader.is_replaying());
                self.framing.state(position, doubt, chunks);
            }
            Waited::Ready(Ok(Next::Item(item))) => {
                self.metrics.count(&item);
                let unpacked = match &item {
                    Item::Message { body, .. } if self.packs == Packs::Unpacked => Unpacked::of(body),
                    _ => None,
                };
                match unpacked {
                    // Without a sign of life, a run of empty packs would look like a sidecar that hangs.
                    Some(events) if events.is_finished() => self.framing.heartbeat(position, doubt, chunks),
                    Some(events) => self.framing.pack(events, &position_before, position, chunks),
                    None => self.framing.item(item, position, chunks),
                }
            }
            Waited::Ready(Err(problem)) => {
                self.framing.error(&problem, position, chunks);
                self.stage = if self.reader.is_lack_of_memory(&problem) { Stage::Stopped } else { Stage::Failed };
            }
            // With the position in its heartbeat, the client doesn't ask for old messages when it comes back.
            Waited::Quiet => self.framing.heartbeat(position, doubt, chunks),
            Waited::Stopping => {
                self.framing.stop(position, doubt, chunks);
                self.stage = Stage::Stopped;
            }
        }
    }
}
