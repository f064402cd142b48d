//! `POST /topics/TOPIC`: the body is the payload.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderMap, StatusCode};
use overlay_client::{Client, PublishError, Reservation};
use overlay_process::budget::Priority;
use overlay_process::excerpt::excerpt;
use overlay_protocol::identity::Topic;
use serde::Serialize;
use tokio::time::{Instant, timeout};

use super::authorization::{BearerToken, bearer};
use super::event::{MAX_HEADERS_BYTES, MAX_NAMED_HEADERS_BYTES, OctetStream, Publication};
use super::idempotency::{KEY_BYTES, KeyedRequest};
use super::problem::Problem;
use super::{Sidecar, bodies, digest, memory, warning};

/// How long a request waits for its message to be accepted: long enough to try another daemon if one has failed.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a message with an idempotency key is repeated. Requests with the same key wait for its answer meanwhile.
const KEYED_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_KEY_BYTES: usize = 255;
const TOO_LARGE: &str = "a message has at most 1 MiB: PUT what is larger to /objects, and publish its name";
const OTHER_ATTRIBUTES: &str = "this Idempotency-Key and body were published before with another content type or other \
                                ce- headers, and subscribers get only that message";

/// The answer to an accepted message.
#[derive(Serialize)]
pub(super) struct Accepted {
    /// The id of the CloudEvent that subscribers get.
    id: String,
    /// How the message differs from what the request seems to mean.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

pub(super) async fn route(
    State(sidecar): State<Arc<Sidecar>>,
    Path(topic): Path<String>,
    request: Request,
) -> Result<Json<Accepted>, Problem> {
    publish(&sidecar, topic, request).await
}

pub(super) async fn publish(sidecar: &Sidecar, topic: String, mut request: Request) -> Result<Json<Accepted>, Problem> {
    let headers = std::mem::take(request.headers_mut());
    let token = BearerToken::parse(bearer(&headers)?)?;
    let topic: Topic =
        topic.parse().map_err(|error| Problem::bad_request(format!("the topic {:?}: {error}", excerpt(&topic))))?;
    let ignored_query = warning::about_query(request.uri());
    let key = idempotency_key(&headers)?;
    let client = sidecar.client.with_token(token.token()).with_publish_timeout(ANSWER_TIMEOUT);
    // The body is read only once there is capacity for it, and a burst beyond the quota is refused before that. A repeated request
    // needs no capacity for another message, so it gets its answer during a burst too.
    let bytes = bodies::max_bytes(&request, TOO_LARGE)?;
    let (reservation, _permit) = if key.is_some_and(|key| sidecar.idempotency.knows(key)) {
        (None, Some(sidecar.bodies.reserve(bytes).await?))
    } else {
        if key.is_some() && sidecar.idempotency.needs_admission() {
            memory::check(&sidecar.budget, Priority::Lasting, KEY_BYTES)?;
        }
        (Some(client.reserve(topic.clone(), bytes).await?), None)
    };
    let payload = bodies::read(&sidecar.budget, request, TOO_LARGE).await?;
    let keyed = key.map(|key| KeyedRequest::new(key, &topic, &headers, &payload));
    let event_id = keyed.as_ref().map(KeyedRequest::event_id);
    let within = |bytes| Publication::of(topic.clone(), &headers, payload.clone(), event_id.as_deref(), bytes);
    let mut accepted = match send(sidecar, &client, reservation, within(MAX_HEADERS_BYTES), keyed).await {
        // Only the daemon knows whether it adds the name of an application to the headers.
        Err(problem) if problem.status() == StatusCode::PAYLOAD_TOO_LARGE => {
            send(sidecar, &client, None, within(MAX_NAMED_HEADERS_BYTES), keyed).await
        }
        answer => answer,
    }?;
    // Released versions publish such a message, and its subscribers get the digest too.
    accepted.warnings.extend(digest::check(&headers, &payload).err().map(|mismatch| mismatch.to_string()));
    accepted.warnings.extend(ignored_query.map(str::to_owned));
    Ok(Json(accepted))
}

pub(super) fn idempotency_key(headers: &HeaderMap) -> Result<Option<&str>, Problem> {
    let Some(key) = headers.get("idempotency-key") else { return Ok(None) };
    let key = key.to_str().ok().filter(|key| (1..=MAX_KEY_BYTES).contains(&key.len()));
    key.map(Some)
        .ok_or_else(|| Problem::bad_request(format!("an Idempotency-Key has 1 to {MAX_KEY_BYTES} bytes of ASCII")))
}

/// Publishes a message, unless this sidecar has done it under the same key. If another one has done it, or this one
/// before it restarted, or the mesh didn't answer for a minute, subscribers may get it again, as the same event.
async fn send(
    sidecar: &Sidecar,
    client: &Client,
    reservation: Option<Reservation>,
    Publication { message, own_id, mut warnings }: Publication,
    keyed: Option<KeyedRequest>,
) -> Result<Accepted, Problem> {
    let topic = message.topic.clone();
    let bytes = message.payload.len();
    let capacity = async {
        match reservation {
            Some(reservation) => Ok(reservation),
            None => client.reserve(topic, bytes).await,
        }
    };
    let id = match keyed {
        None => capacity.await?.send(message).await?.await?.to_string(),
        Some(keyed) => {
            let attempt = sidecar.idempotency.attempt(keyed, Instant::now())?;
            // Both futures are large, and are boxed so that requests without a key don't carry them.
            let sent = memory::counted(sidecar.budget.counter(), async {
                capacity.await?.with_timeout(KEYED_TIMEOUT).send(message).await
            });
            let answer = Box::pin(timeout(ANSWER_TIMEOUT, attempt.answer(sent))).await;
            let answer = answer.unwrap_or_else(|_| {
                let why = client.attempts().last_failure().map(|failure| format!(": {}", failure.reason));
                Err(PublishError::Unknown(format!("the mesh has not accepted it yet{}", why.unwrap_or_default())))
            });
            answer.map_err(|error| Problem::from(error).or_repeat())?;
            warnings.extend(attempt.has_other_attributes(keyed).then(|| OTHER_ATTRIBUTES.to_owned()));
            keyed.event_id()
        }
    };
    let id = if sidecar.octet_stream == OctetStream::Base64 { own_id.unwrap_or(id) } else { id };
    Ok(Accepted { id, warnings })
}
