//! `PUT` and `DELETE /values/KEY`, and `POST /values` for many keys.

use std::io;
use std::sync::Arc;

use axum::Json;
use axum::body::HttpBody;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures::TryStreamExt;
use overlay_client::{ObjectName, SetOptions, TopicFilter};
use overlay_core::values::MAX_CONTENT_BYTES;
use serde_json::json;
use tokio_util::io::StreamReader;

use super::{etag, values};
use crate::authorization::BearerToken;
use crate::format::time::parse_duration;
use crate::format::value_json::{self, Encoder};
use crate::problem::Problem;
use crate::publish::idempotency_key;
use crate::{Sidecar, bodies, digest, objects};

/// The most bytes of a request that sets many keys.
pub(crate) const MAX_FILL_BYTES: usize = bodies::BUDGET_BYTES;
const FILL_TOO_LARGE: &str = "one request sets at most 16 MiB of values";

/// What the query and the headers of a write say.
#[derive(Default)]
struct Parameters {
    options: SetOptions,
    object: Option<ObjectName>,
    complete: Option<TopicFilter>,
}

impl Parameters {
    fn of(request: &Request, possible: &[&str]) -> Result<Self, Problem> {
        let (headers, mut own): (&HeaderMap, _) = (request.headers(), Self::default());
        if [header::IF_MATCH, header::IF_NONE_MATCH, header::IF_UNMODIFIED_SINCE]
            .iter()
            .any(|it| headers.contains_key(it))
        {
            return Err(Problem::bad_request("a write has no conditions: the last writer wins"));
        }
        own.options = idempotency_key(headers)?.into_iter().fold(own.options, SetOptions::with_idempotency_key);
        for (name, value) in form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes()) {
            let wrong = |advice: &dyn std::fmt::Display| Problem::bad_request(format!("{name}={value:.80} {advice}"));
            match Some(&*name).filter(|name| possible.contains(name)) {
                Some("ttl") => {
                    let ttl = parse_duration(&value).ok().filter(|ttl| !ttl.is_zero());
                    own.options = own.options.with_ttl(
                        ttl.ok_or_else(|| wrong(&"must be a number above 0 with a unit, such as 60s or 7d"))?,
                    );
                }
                Some("object") => own.object = Some(value.parse().map_err(|error| wrong(&error))?),
                Some("complete") => own.complete = Some(value_json::keys(&value).map_err(Problem::bad_request)?),
                _ => {
                    let possible = if possible.is_empty() { "none".to_owned() } else { possible.join(" and ") };
                    return Err(Problem::bad_request(format!(
                        "there is no parameter {name:.80?}: this request takes {possible}"
                    )));
                }
            }
        }
        Ok(own)
    }
}

pub(crate) async fn set(
    State(sidecar): State<Arc<Sidecar>>,
    Path(key): Path<String>,
    token: BearerToken,
    request: Request,
) -> Result<Response, Problem> {
    let (key, values) = (value_json::key(&key).map_err(Problem::bad_request)?, values(&sidecar, &token));
    let Parameters { options, object, .. } = Parameters::of(&request, &["ttl", "object"])?;
    let options = options.with_content_type(objects::content_type(request.headers())?.unwrap_or_default());
    let size = request.body().size_hint().exact();
    let value = match (object, size) {
        (Some(name), Some(0)) => {
            let _turn = objects::admit(&sidecar, &token).await?;
            values.set_object(&key, name, options).await?
        }
        (Some(_), _) => return Err(Problem::bad_request("a request with object= has no body")),
        (None, Some(size)) if size <= MAX_CONTENT_BYTES as u64 => {
            let _permit = sidecar.bodies.reserve(bodies::max_bytes(&request)).await?;
            values.set(&key, &bodies::read(digest::verified(request), FILL_TOO_LARGE).await?, options).await?
        }
        (None, size) => {
            let _turn = objects::admit(&sidecar, &token).await?;
            let body = digest::verified(request).into_body().into_data_stream();
            let source = StreamReader::new(body.map_err(|error| io::Error::other(error.into_inner())));
            values.set_from(&key, source, options.with_size(size)).await?
        }
    };
    let mut json = Vec::new();
    Encoder::default().value(value.entry(), false, &mut json);
    Ok(([(header::ETAG, etag(value.entry())), (header::CONTENT_TYPE, "application/json".to_owned())], json)
        .into_response())
}

pub(crate) async fn delete(
    State(sidecar): State<Arc<Sidecar>>,
    Path(key): Path<String>,
    token: BearerToken,
    request: Request,
) -> Result<StatusCode, Problem> {
    let (key, options) = (value_json::key(&key).map_err(Problem::bad_request)?, Parameters::of(&request, &[])?.options);
    values(&sidecar, &token).delete(&key, options).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn fill(
    State(sidecar): State<Arc<Sidecar>>,
    token: BearerToken,
    request: Request,
) -> Result<Response, Problem> {
    let Parameters { options, complete, .. } = Parameters::of(&request, &["ttl", "complete"])?;
    let size = request.body().size_hint().upper().and_then(|size| usize::try_from(size).ok()).unwrap_or(MAX_FILL_BYTES);
    if size > MAX_FILL_BYTES {
        return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, FILL_TOO_LARGE));
    }
    let _permit = sidecar.bodies.reserve(size).await?;
    let body = bodies::read(digest::verified(request), FILL_TOO_LARGE).await?;
    let members = value_json::members(&body).map_err(Problem::bad_request)?;
    let count = members.len();
    values(&sidecar, &token).fill(members, complete, options.with_content_type("application/json")).await?;
    Ok(Json(json!({ "set": count })).into_response())
}
