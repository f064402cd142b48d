//! `GET /messages?topic=TOPIC`: messages as they arrive, as server-sent events or as one JSON object per line.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{RawQuery, State};
use axum::http::header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderValue};
use axum::response::sse::{self, Sse};
use axum::response::{IntoResponse, Response};
use futures::future::ready;
use futures::{Stream, StreamExt, stream};
use overlay_client::{Event, Position, SubscribeOptions, Subscription};
use overlay_core::control::MAX_TOPICS;
use overlay_core::identity::TopicFilter;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

use super::Sidecar;
use super::authorization::BearerToken;
use super::cloud_event::CloudEvent;
use super::problem::Problem;
use crate::time_format::parse_duration;

const JSON_LINES: HeaderValue = HeaderValue::from_static("application/x-ndjson");
/// Without a message for this long, a client gets an event that only has an id, so that it doesn't ask for old messages
/// when it comes back. It also keeps proxies from closing the connection.
const HEARTBEAT: Duration = Duration::from_secs(15);
/// Maximum number at the same time. It leaves connections for publishing.
pub(super) const MAX_SUBSCRIPTIONS: usize = 128;

pub(super) async fn subscribe(
    State(sidecar): State<Arc<Sidecar>>,
    BearerToken(token): BearerToken,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let mut options = parse_query(query.as_deref().unwrap_or_default())?;
    if let Some(id) = headers.get("last-event-id") {
        let position = Position::parse(id.to_str().unwrap_or_default());
        options.after = Some(position.map_err(|error| Problem::bad_request(format!("Last-Event-ID: {error}")))?);
    }
    let permit = Arc::clone(&sidecar.subscriptions).try_acquire_owned().map_err(|_| {
        Problem::unavailable(format!(
            "{MAX_SUBSCRIPTIONS} subscriptions are open, which is the maximum: one can have up to {MAX_TOPICS} topics"
        ))
    })?;
    let subscription = sidecar.client.with_token(token).subscribe(options).await?;
    let feed = feed(subscription, permit);
    let accepts = headers.get(ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    let mut response = if prefers_lines(accepts) {
        let lines = feed.filter_map(async |sent| sent.line().map(Ok::<_, Infallible>));
        ([(CONTENT_TYPE, JSON_LINES)], Body::from_stream(lines)).into_response()
    } else {
        let events = feed.map(|sent| Ok::<_, Infallible>(sent.server_sent()));
        Sse::new(events).into_response()
    };
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

/// Whether the header `Accept` names a kind of JSON, but not server-sent events.
fn prefers_lines(accept: &str) -> bool {
    let names = |wanted: &[&str]| {
        let mut types = accept.split(',').filter_map(|part| part.split(';').next());
        types.any(|name| wanted.iter().any(|wanted| name.trim().eq_ignore_ascii_case(wanted)))
    };
    names(&["application/x-ndjson", "application/json"]) && !names(&["text/event-stream"])
}

/// Reads `topic=…&topic=…&since=…`.
fn parse_query(query: &str) -> Result<SubscribeOptions, Problem> {
    let mut options = SubscribeOptions::default();
    for (name, value) in form_urlencoded::parse(query.as_bytes()) {
        match &*name {
            "topic" => {
                let topic = TopicFilter::from_input(&value);
                options
                    .topics
                    .push(topic.map_err(|error| Problem::bad_request(format!("the topic {value:?}: {error}")))?);
            }
            "since" => {
                let since =
                    parse_duration(&value).map_err(|error| Problem::bad_request(format!("since={value} {error}")))?;
                options.since = Some(since);
            }
            other => {
                let detail = format!("there is no parameter {other:?}: topic and since are possible");
                return Err(Problem::bad_request(detail));
            }
        }
    }
    if options.topics.is_empty() || options.topics.len() > MAX_TOPICS {
        let detail = format!("name 1 to {MAX_TOPICS} topics, such as ?topic=news&topic=orders.*");
        return Err(Problem::bad_request(detail));
    }
    Ok(options)
}

/// What a client gets.
enum Sent {
    /// A message, and where to go on after it.
    Message(Box<CloudEvent>, Position),
    Gap(CloudEvent),
    /// The subscription has ended.
    Error(Problem),
    /// Where to go on. Nothing happened, or the session with the mesh was lost or is back.
    Heartbeat(Position),
}

impl Sent {
    fn server_sent(self) -> sse::Event {
        let event = sse::Event::default();
        match self {
            Self::Message(message, position) => event.id(position.to_string()).data(message.json()),
            Self::Gap(gap) => event.event("gap").data(gap.json()),
            Self::Error(problem) => event.event("error").data(problem.json()),
            Self::Heartbeat(position) => event.id(position.to_string()),
        }
    }

    fn line(self) -> Option<String> {
        match self {
            Self::Message(event, _) => Some(event.json() + "\n"),
            Self::Gap(gap) => Some(gap.json() + "\n"),
            Self::Error(problem) => Some(problem.json() + "\n"),
            Self::Heartbeat(_) => None,
        }
    }
}

/// Everything that a client gets. It begins with the position, so that a client that loses its connection before the
/// first message misses none.
fn feed(subscription: Subscription, permit: OwnedSemaphorePermit) -> impl Stream<Item = Sent> {
    let start = Sent::Heartbeat(subscription.position());
    let events = stream::unfold((subscription, 0, permit), async |(mut subscription, mut gaps, permit)| {
        let event = timeout(HEARTBEAT, subscription.next()).await;
        let position = subscription.position();
        let sent = match event {
            Ok(event) => match event? {
                Ok(Event::Message(message)) => Sent::Message(Box::new(CloudEvent::message(&message)), position),
                Ok(Event::Gap { missed, topic }) => {
                    gaps += 1;
                    Sent::Gap(CloudEvent::gap(format!("{position}.{gaps}"), missed, topic))
                }
                Ok(Event::Disconnected(_) | Event::Resumed) => Sent::Heartbeat(position),
                Err(error) => Sent::Error(error.into()),
            },
            Err(_) => Sent::Heartbeat(position),
        };
        Some((sent, (subscription, gaps, permit)))
    });
    stream::once(ready(start)).chain(events)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_who_asks_for_json_gets_lines() {
        for (accept, want) in [
            ("application/x-ndjson", true),
            ("Application/JSON; q=0.9, */*", true),
            ("text/event-stream, application/json", false),
            ("application/problem+json", false),
            ("", false),
        ] {
            assert_eq!(prefers_lines(accept), want, "{accept}");
        }
    }

    #[test]
    fn wrong_queries_are_explained() {
        let options = parse_query("topic=news&topic=orders.*&since=10m").unwrap();
        assert_eq!((options.topics.len(), options.since), (2, Some(Duration::from_secs(600))));
        for (query, part) in [
            ("", "?topic=news"),
            ("topics=news", "\"topics\""),
            ("topic=w/%23", "news.*"),
            ("topic=news&since=10", "500ms"),
        ] {
            let problem = parse_query(query).unwrap_err().json();
            assert!(problem.replace("\\\"", "\"").contains(part), "{query}: {problem}");
        }
    }
}
