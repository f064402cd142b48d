//! `POST /topics/TOPIC`: the body is the payload.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderMap, StatusCode};
use overlay_client::{Client, OutgoingMessage, PublishError};
use overlay_core::identity::Topic;
use serde::Serialize;
use tokio::time::timeout;

use super::Sidecar;
use super::authorization::BearerToken;
use super::event::{EVENT_ID, EventName, Publication};
use super::problem::Problem;

/// How long a request waits for its message to be accepted: long enough to try another daemon if one has failed.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a message with an idempotency key is repeated. Requests with the same key wait for its answer meanwhile.
const KEYED_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_KEY_BYTES: usize = 255;

/// The answer to an accepted message.
#[derive(Serialize)]
pub(super) struct Accepted {
    /// The id of the CloudEvent that subscribers get.
    id: String,
}

pub(super) async fn publish(
    State(sidecar): State<Arc<Sidecar>>,
    Path(topic): Path<String>,
    token: BearerToken,
    headers: HeaderMap,
    request: Request,
) -> Result<Json<Accepted>, Problem> {
    let topic: Topic = topic.parse().map_err(|error| Problem::bad_request(format!("the topic {topic:?}: {error}")))?;
    let key = text(&headers, "idempotency-key")?;
    let (_permit, payload) = sidecar.bodies.read(request).await?;
    let Publication { message, event } = Publication::of(topic, &headers, payload)?;
    let client = sidecar.client.with_token(token.token());
    let id = match key {
        None => client.with_publish_timeout(ANSWER_TIMEOUT).publish(message).await?.to_string(),
        Some(key) => publish_once(&sidecar, client, key, message, event.as_ref()).await?,
    };
    Ok(Json(Accepted { id: event.map_or(id, |event| event.id) }))
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a str>, Problem> {
    let value = headers.get(name).map(|value| value.to_str()).transpose();
    value.map_err(|_| Problem::bad_request(format!("the header {name} is not text")))
}

/// Publishes a message unless this sidecar has done it under the same key before. If another one has done it, or this one
/// before it restarted, or the mesh didn't answer for a minute, subscribers may get it again, as the same event.
async fn publish_once(
    sidecar: &Sidecar,
    client: Client,
    key: &str,
    message: OutgoingMessage,
    event: Option<&EventName>,
) -> Result<String, Problem> {
    if key.is_empty() || key.len() > MAX_KEY_BYTES {
        return Err(Problem::bad_request(format!("an Idempotency-Key has 1 to {MAX_KEY_BYTES} bytes")));
    }
    let key = *blake3::hash(key.as_bytes()).as_bytes();
    let mut content = blake3::Hasher::new();
    content.update(message.topic.as_str().as_bytes()).update(&[0]).update(&message.payload);
    if let Some(EventName { source, id }) = event {
        content.update(&[0]).update(source.as_bytes()).update(&[0]).update(id.as_bytes());
    }
    let content = *content.finalize().as_bytes();
    let event_id = blake3::hash(&[key, content].concat()).to_string();
    let message = message.with_header(EVENT_ID, &*event_id);
    let attempt = sidecar.idempotency.attempt(key, content).map_err(|_| {
        let detail = "this Idempotency-Key was used for another message: take a new key for each";
        Problem::new(StatusCode::UNPROCESSABLE_ENTITY, detail)
    })?;
    let client = client.with_publish_timeout(KEYED_TIMEOUT);
    let answer = timeout(ANSWER_TIMEOUT, attempt.answer(client.send(message))).await;
    let answer = answer.unwrap_or_else(|_| Err(PublishError::Unknown("the mesh has not accepted it yet".to_owned())));
    answer.map_err(|error| Problem::from(error).or_repeat())?;
    Ok(event_id)
}
