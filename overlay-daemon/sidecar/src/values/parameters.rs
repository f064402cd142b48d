//! What the query and the headers of a write say.

use std::fmt::Display;

use axum::extract::Request;
use axum::http::header;
use overlay_client::{ObjectName, SetOptions, TopicFilter};
use overlay_service::excerpt::excerpt;

use crate::format::time::parse_duration;
use crate::format::value_json;
use crate::problem::Problem;
use crate::publish::idempotency_key;

#[derive(Default)]
pub(super) struct Parameters {
    pub(super) options: SetOptions,
    pub(super) object: Option<ObjectName>,
    pub(super) complete: Option<TopicFilter>,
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
        }
        for (name, value) in form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes()) {
            let wrong = |advice: &dyn Display| Problem::bad_request(format!("{name}={} {advice}", excerpt(&value)));
            match Some(&*name).filter(|name| possible.contains(name)) {
                Some("ttl") => {
                    let ttl = parse_duration(&value).ok().filter(|ttl| !ttl.is_zero());
                    let ttl = ttl.ok_or_else(|| wrong(&"must be a number above 0 with a unit, such as 60s or 7d"))?;
                    own.options = own.options.with_ttl(ttl);
                }
                Some("object") => own.object = Some(value.parse().map_err(|error| wrong(&error))?),
                Some("complete") => own.complete = Some(value_json::keys(&value).map_err(Problem::bad_request)?),
                _ => return Err(unknown(&name, possible)),
            }
        }
        Ok(own)
    }
}

fn unknown(name: &str, possible: &[&str]) -> Problem {
    let possible = if possible.is_empty() { "none".to_owned() } else { possible.join(", ") };
    Problem::bad_request(format!("there is no parameter {:?}: this request takes {possible}", excerpt(name)))
}
