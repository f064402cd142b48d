//! `PUT` and `DELETE /values/KEY`.

use std::io;
use std::sync::Arc;

use axum::body::HttpBody;
use axum::extract::{Path, Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures::TryStreamExt;
use overlay_formats::readable::value_warning;
use overlay_formats::value_json::{self, Encoder};
use overlay_protocol::values::MAX_CONTENT_BYTES;
use tokio_util::io::StreamReader;

use super::parameters::Parameters;
use super::{etag, values};
use crate::authorization::BearerToken;
use crate::problem::Problem;
use crate::{Sidecar, bodies, digest, memory, objects, warning};

pub(crate) async fn set(
    State(sidecar): State<Arc<Sidecar>>,
    Path(key): Path<String>,
    token: BearerToken,
    request: Request,
) -> Result<Response, Problem> {
    let key = value_json::key(&key).map_err(Problem::bad_request)?;
    let values = values(&sidecar, &token);
    let Parameters { options, object, .. } = Parameters::of(&request, &["ttl", "object"])?;
    let options = options.with_content_type(objects::content_type(request.headers())?.unwrap_or_default());
    let unchecked_digest = digest::warning(request.headers());
    let size = request.body().size_hint().exact();
    let value = match (object, size) {
        (Some(name), Some(0)) => {
            let _turn = objects::admit(&sidecar, &token).await?;
            memory::counted(sidecar.budget.counter(), values.set_object(&key, name, options)).await?
        }
        (Some(_), _) => return Err(Problem::bad_request("a request with object= has no body")),
        (None, Some(size)) if size <= MAX_CONTENT_BYTES as u64 => {
            let _permit = sidecar.bodies.reserve(size as usize).await?;
            let content =
                bodies::read(&sidecar.budget, digest::verified(request), "the body is longer than its Content-Length")
                    .await?;
            memory::counted(sidecar.budget.counter(), values.set(&key, &content, options)).await?
        }
        (None, size) => {
            let (_, mut turn) = objects::admit(&sidecar, &token).await?;
            sidecar.object_turns.admit_transfer(&mut turn, size)?;
            let body = digest::verified(request).into_body().into_data_stream();
            let source = StreamReader::new(body.map_err(|error| io::Error::other(error.into_inner())));
            memory::counted(sidecar.budget.counter(), values.set_from(&key, source, options.with_size(size))).await?
        }
    };
    let mut json = Vec::new();
    Encoder::default().value(value.entry(), false, &mut json);
    let headers = [(header::ETAG, etag(value.entry())), (header::CONTENT_TYPE, "application/json".to_owned())];
    let mut response = (headers, json).into_response();
    warning::add(&mut response, unchecked_digest);
    warning::add(&mut response, value_warning(&value));
    Ok(response)
}

pub(crate) async fn delete(
    State(sidecar): State<Arc<Sidecar>>,
    Path(key): Path<String>,
    token: BearerToken,
    request: Request,
) -> Result<Response, Problem> {
    let key = value_json::key(&key).map_err(Problem::bad_request)?;
    let options = Parameters::of(&request, &[])?.options;
    memory::counted(sidecar.budget.counter(), values(&sidecar, &token).delete(&key, options)).await?;
    let mut response = StatusCode::NO_CONTENT.into_response();
    warning::add(&mut response, value_json::folder_hint(key.as_str()));
    Ok(response)
}
