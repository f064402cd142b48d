//! What the query and the headers of a write say.

use std::fmt::Display;

use axum::extract::Request;
use axum::http::header;
use overlay_client::{ObjectName, SetOptions, TopicFilter, Version};
use overlay_formats::time::parse_value_ttl;
use overlay_formats::value_json;
use overlay_process::excerpt::excerpt;

use crate::problem::Problem;
use crate::publish::idempotency_key;

#[derive(Default)]
pub(super) struct Parameters {
    pub(super) options: SetOptions,
    pub(super) has_idempotency_key: bool,
    pub(super) object: Option<ObjectName>,
    pub(super) complete: Option<TopicFilter>,
    pub(super) version: Option<Version>,
    prefix: Option<TopicFilter>,
    /// The prefix `*` is meant.
    is_all: bool,
}

impl Parameters {
    /// Refuses all parameters but the `possible` ones.
    pub(super) fn of(request: &Request, possible: &[&str]) -> Result<Self, Problem> {
        let headers = request.headers();
        let conditions = [header::IF_MATCH, header::IF_NONE_MATCH, header::IF_UNMODIFIED_SINCE];
        if conditions.iter().any(|condition| headers.contains_key(condition)) {
            return Err(Problem::bad_request("a write has no conditions: the last writer wins"));
        }
        let mut own = Self::default();
        if let Some(key) = idempotency_key(headers)? {
            own.options = own.options.with_idempotency_key(key);
            own.has_idempotency_key = true;
        }
        for (name, value) in form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes()) {
            let wrong = |advice: &dyn Display| Problem::bad_request(format!("{name}={} {advice}", excerpt(&value)));
            match Some(&*name).filter(|name| possible.contains(name)) {
                Some("ttl") => {
                    let ttl = parse_value_ttl(&value).map_err(|advice| wrong(&advice))?;
                    own.options = own.options.with_ttl(ttl);
                }
                Some("object") => own.object = Some(value.parse().map_err(|error| wrong(&error))?),
                Some("complete") => own.complete = Some(value_json::keys(&value).map_err(Problem::bad_request)?),
                Some("version") => {
                    own.version = Some(value.parse().map_err(|_| wrong(&"must be the version from POST /versions"))?);
                }
                Some("prefix") if own.prefix.is_some() => return Err(wrong(&"is a second prefix: a request has one")),
                Some("prefix") => own.prefix = Some(value_json::prefix(&value).map_err(Problem::bad_request)?),
                Some("all") => {
                    own.is_all = value.to_ascii_lowercase().parse().map_err(|_| wrong(&"is true or false"))?
                }
                _ => return Err(unknown(&name, possible)),
            }
        }
        Ok(own)
    }

    /// The prefix that the request must name.
    pub(super) fn prefix(&self) -> Result<&TopicFilter, Problem> {
        self.prefix.as_ref().ok_or_else(|| {
            Problem::bad_request("name a prefix, such as ?prefix=flags/*. For one key, the path is /values/KEY")
        })
    }

    /// The prefix whose keys the request removes. An unset variable before a `*` must not remove all keys.
    pub(super) fn prefix_to_clear(&self) -> Result<&TopicFilter, Problem> {
        let prefix = self.prefix()?;
        if *prefix == TopicFilter::all() && !self.is_all {
            return Err(Problem::bad_request("prefix=* covers every key of the mesh: if you mean that, add &all=true"));
        }
        Ok(prefix)
    }
}

fn unknown(name: &str, possible: &[&str]) -> Problem {
    let possible = if possible.is_empty() { "none".to_owned() } else { possible.join(", ") };
    Problem::bad_request(format!("there is no parameter {:?}: this request takes {possible}", excerpt(name)))
}
