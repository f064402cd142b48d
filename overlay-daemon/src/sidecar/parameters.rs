//! What a request for messages asks for.

use axum::http::HeaderMap;
use overlay_client::{Position, TopicFilter};
use percent_encoding::percent_decode;

use super::feed::{Start, Topics};
use super::problem::Problem;
use crate::time_format::parse_duration;

const MAX_TOPICS: usize = 65_536;

/// The parameters of a subscription.
#[derive(Debug)]
pub(super) struct Parameters {
    pub(super) topics: Topics,
    pub(super) start: Start,
    /// Whether to send events that only have a position. The default depends on the format.
    pub(super) positions: Option<bool>,
}

impl Parameters {
    /// Reads `topic=…&topic=…&since=…`. `Last-Event-ID` overrides the start: libraries add it to their first URL.
    pub(super) fn parse(form: &[u8], headers: &HeaderMap) -> Result<Self, Problem> {
        if percent_decode(form).decode_utf8().is_err() {
            return Err(Problem::bad_request("a topic or another parameter is not percent-encoded UTF-8"));
        }
        let (mut topics, mut start, mut after, mut positions) = (Vec::new(), Start::Now, None, None);
        for (name, value) in form_urlencoded::parse(form) {
            match &*name {
                "topic" => {
                    let topic = TopicFilter::from_input(&value);
                    topics.push(topic.map_err(|error| Problem::bad_request(format!("the topic {value:?}: {error}")))?);
                }
                "since" => {
                    let since = parse_duration(&value)
                        .map_err(|error| Problem::bad_request(format!("since={value} {error}")))?;
                    start = Start::Since(since);
                }
                "after" => after = position("after", &value)?,
                "positions" => {
                    positions = Some(
                        value
                            .to_ascii_lowercase()
                            .parse()
                            .map_err(|_| Problem::bad_request("positions is true or false"))?,
                    );
                }
                other => {
                    let detail =
                        format!("there is no parameter {other:?}: topic, since, after and positions are possible");
                    return Err(Problem::bad_request(detail));
                }
            }
        }
        if topics.is_empty() || topics.len() > MAX_TOPICS {
            let detail = format!("name 1 to {MAX_TOPICS} topics, such as ?topic=news&topic=orders.*");
            return Err(Problem::bad_request(detail));
        }
        if let Some(id) = headers.get("last-event-id") {
            after = position("Last-Event-ID", &String::from_utf8_lossy(id.as_bytes()))?.or(after);
        }
        Ok(Self { topics: topics.into_iter().collect(), start: after.map_or(start, Start::After), positions })
    }
}

/// An empty text says that the client has no position yet.
fn position(name: &str, text: &str) -> Result<Option<Position>, Problem> {
    let position = (!text.is_empty()).then(|| Position::parse(text)).transpose();
    position.map_err(|error| Problem::bad_request(format!("{name}: {error}")))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_latest_start_counts() {
        let after = |unix_ms| Start::After(Position::new(unix_ms, None));
        for (query, id, want) in [
            ("topic=a&after=", "", Start::Now),
            ("topic=a&since=10m", "", Start::Since(Duration::from_secs(600))),
            ("topic=a&after=1&since=10m", "", after(1)),
            ("topic=a&after=1", "2", after(2)),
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
            ("topic=w/%23", "news.*"),
            ("topic=%ff", "UTF-8"),
            ("topic=news&since=10", "500ms"),
            ("topic=news&after=v2.1", "version 2"),
        ] {
            let problem = serde_json::json!(Parameters::parse(query.as_bytes(), &HeaderMap::new()).unwrap_err());
            assert!(problem["detail"].as_str().unwrap().contains(part), "{query}: {problem}");
        }
    }
}
