//! What a request for messages asks for.

use std::time::Duration;

use axum::http::HeaderMap;
use overlay_client::TopicFilter;
use overlay_formats::time::parse_duration;
use overlay_process::excerpt::excerpt;
use overlay_protocol::client::feeds::Topics;
use overlay_protocol::client::subscriber::{Position, PositionError, Start};
use percent_encoding::percent_decode;

use super::heartbeat::parse_interval;
use super::problem::Problem;

const MAX_TOPICS: usize = 65_536;
/// What a topic takes besides its text, while a list of them becomes a set.
const TOPIC_BYTES: usize = 160;
/// Libraries add these by themselves: `padding` for old browsers, the others against caches. Any other unknown
/// parameter is refused, since a misspelt `since` or `after` would lose messages silently.
pub(super) const IGNORED: [&str; 3] = ["padding", "_", "r"];
/// Such a topic has U+FFFD in it. That is no error, so that the other topics are served.
const NOT_UTF8: &str = "a topic is not percent-encoded UTF-8, and gets no messages";
/// Users of MQTT and NATS mean a wildcard, but Socket.IO has such names.
const NO_WILDCARD: &str = "'#', '>' and '+' are no wildcards here, and match only themselves: end a prefix with '*'. For example, write a.* in place of a.>";

/// How a subscriber gets a pack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Packs {
    Unpacked,
    Whole,
}

/// The parameters of a subscription.
#[derive(Debug)]
pub(super) struct Parameters {
    pub(super) topics: Topics,
    pub(super) start: Start,
    /// Whether to send events that only have a position. The default depends on the format.
    pub(super) positions: Option<bool>,
    pub(super) heartbeat: Option<Duration>,
    pub(super) packs: Packs,
    /// Why a topic may not get the messages that the client expects.
    pub(super) warnings: Vec<&'static str>,
}

impl Parameters {
    /// The most that [`Self::parse`] takes. Decoding a parameter that is not UTF-8 takes eight times its length.
    pub(super) fn bytes_to_parse(form: &[u8]) -> usize {
        let lengths = || form.split(|byte| *byte == b'&').map(<[u8]>::len);
        lengths().count().min(MAX_TOPICS) * TOPIC_BYTES + 4 * form.len() + 8 * lengths().max().unwrap_or(0)
    }

    /// Reads `topic=…&topic=…&since=…`. Libraries add `Last-Event-ID` or `lastEventId` to their first request when
    /// they connect again, so these override the start.
    pub(super) fn parse(form: &[u8], headers: &HeaderMap) -> Result<Self, Problem> {
        let mut last_event = None;
        let mut topics = Vec::new();
        let mut topic_count = 0;
        let mut start = Start::Now;
        let mut after = None;
        let mut positions = None;
        let mut heartbeat = None;
        for (name, value) in form_urlencoded::parse(form) {
            match &*name {
                "topic" => {
                    let topic = value.parse::<TopicFilter>();
                    let wrong = |error| Problem::bad_request(format!("the topic {:?}: {error}", excerpt(&value)));
                    topics.push(topic.map_err(wrong)?);
                    topics.truncate(MAX_TOPICS);
                    topic_count += 1;
                }
                "since" => {
                    let since = parse_duration(&value)
                        .map_err(|error| Problem::bad_request(format!("since={} {error}", excerpt(&value))))?;
                    start = Start::Since(since.as_millis().try_into().unwrap_or(u64::MAX));
                }
                "after" => after = position("after", &value)?,
                "lastEventId" => last_event = position("lastEventId", &value)?,
                "positions" => {
                    positions = Some(
                        value
                            .to_ascii_lowercase()
                            .parse()
                            .map_err(|_| Problem::bad_request("positions is true or false"))?,
                    );
                }
                "heartbeat" => heartbeat = Some(parse_interval(&value)?),
                other if IGNORED.contains(&other) => {}
                other => {
                    let other = excerpt(other);
                    let detail = format!(
                        "there is no parameter {other:?}: topic, since, after, lastEventId, positions and heartbeat are possible"
                    );
                    return Err(Problem::bad_request(detail));
                }
            }
        }
        if !(1..=MAX_TOPICS).contains(&topic_count) {
            let detail =
                format!("name 1 to {MAX_TOPICS} topics, not {topic_count}, such as ?topic=news&topic=orders.*");
            return Err(Problem::bad_request(detail));
        }
        if let Some(id) = headers.get("last-event-id") {
            last_event = position("Last-Event-ID", &String::from_utf8_lossy(id.as_bytes()))?.or(last_event);
        }
        let start = last_event.or(after).map_or(start, Start::After);
        // It is a header, since a sidecar of 0.12 refuses an unknown parameter.
        let packs = match headers.get("overlay-packs") {
            None => Packs::Unpacked,
            Some(value) if value.as_bytes().eq_ignore_ascii_case(b"whole") => Packs::Whole,
            Some(_) => return Err(Problem::bad_request("the header Overlay-Packs is 'whole', or absent")),
        };
        let mut warnings = Vec::new();
        if percent_decode(form).decode_utf8().is_err() {
            warnings.push(NOT_UTF8);
        }
        if topics.iter().any(|topic| TopicFilter::from_input(topic.as_str()).is_err()) {
            warnings.push(NO_WILDCARD);
        }
        // Most libraries show a program no other kind of heartbeat.
        let positions = positions.or(heartbeat.map(|_| true));
        Ok(Self { topics: topics.into_iter().collect(), start, positions, heartbeat, packs, warnings })
    }
}

/// An empty text says that the client has no position yet.
fn position(name: &str, text: &str) -> Result<Option<Position>, Problem> {
    let position = (!text.is_empty()).then(|| text.parse()).transpose();
    position.map_err(|error| {
        let advice = if error == PositionError::Invalid {
            ": send one unchanged, or subscribe without it"
        } else {
            ": upgrade, or subscribe without it"
        };
        Problem::bad_request(format!("{name}: {error}{advice}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_start_counts() {
        let after = |unix_ms| Start::After(Position::uncounted(unix_ms, None));
        for (query, id, want) in [
            ("topic=a&after=", "", Start::Now),
            ("topic=a&since=10m", "", Start::Since(600_000)),
            ("topic=a&after=1&since=10m", "", after(1)),
            ("topic=a&after=1", "2", after(2)),
            ("topic=a&lastEventId=3&after=1&padding=true&_=17", "", after(3)),
            ("topic=a&lastEventId=3", "2", after(2)),
            ("topic=a&topic=%ff&lastEventId=", "", Start::Now),
        ] {
            let headers = HeaderMap::from_iter([("last-event-id".parse().unwrap(), id.parse().unwrap())]);
            assert_eq!(Parameters::parse(query.as_bytes(), &headers).unwrap().start, want, "{query}");
        }
    }

    #[test]
    fn wrong_queries_are_explained() {
        for (query, part) in [
            ("", "?topic=news"),
            ("topics=news", "\"topics\""),
            ("topic=news&since=10", "500ms"),
            ("topic=news&after=v3.1", "version 3"),
        ] {
            let problem = serde_json::json!(Parameters::parse(query.as_bytes(), &HeaderMap::new()).unwrap_err());
            assert!(problem["detail"].as_str().unwrap().contains(part), "{query}: {problem}");
        }
    }
}
