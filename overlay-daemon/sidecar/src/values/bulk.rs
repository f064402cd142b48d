//! Requests that write many keys.

use std::sync::Arc;

use axum::Json;
use axum::body::HttpBody;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use overlay_client::{TopicFilter, ValueSet, Values};
use overlay_formats::content_type::{JSON_LINES, essence};
use overlay_formats::value_input::{Input, Layout, Loaded};
use overlay_process::budget::Priority;
use overlay_protocol::values::MAX_CONTENT_BYTES;
use overlay_shared_state::CountedBytes;
use serde::Serialize;
use serde_json::json;
use tokio::sync::SemaphorePermit;

use super::parameters::Parameters;
use super::values;
use crate::authorization::BearerToken;
use crate::object_turns::transfer_bytes;
use crate::problem::Problem;
use crate::{Sidecar, bodies, digest, memory};

/// The most bytes of a body. One of that size has the whole quota.
const MAX_BYTES: usize = bodies::QUOTA_BYTES;
/// A smaller body counts as much, since its request may upload large values. So at most 16 do that at a time.
const MIN_RESERVED_BYTES: usize = MAX_BYTES / 16;
const TOO_LARGE: &str = "one request sets at most 16 MiB of values";
const ENCODED: &str = "the sidecar unpacks no Content-Encoding: send the JSON itself";
const NO_VERSION: &str = "a replace needs version=, which POST /versions?prefix=PREFIX gives you before you read the \
                          original. To set keys and leave the others, use POST /values";

/// The answer to a request that has set its keys.
#[derive(Serialize)]
pub(crate) struct Written {
    set: usize,
    /// How the result differs from what the request seems to mean.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

/// The body of a request.
struct Body {
    input: Input,
    /// The request has a `Content-Encoding`. That is ignored if the body is JSON all the same.
    is_encoded: bool,
    unchecked_digest: Option<&'static str>,
}

/// What a request takes from the quota of bodies, and from the budget.
struct Room<'a> {
    _permit: SemaphorePermit<'a>,
    memory: CountedBytes,
    /// By how much the allocator has rounded the large buffers up.
    untouched: CountedBytes,
}

impl Room<'_> {
    /// Notes that only the values are left of the body.
    fn handle_loaded(&mut self, set: &mut ValueSet) {
        set.shrink_to_fit();
        self.memory.set(set.bytes());
        self.untouched.set(memory::rounding(set.bytes()));
    }
}

impl Body {
    /// Waits for room in the sidecar's memory. Hold that for as long as the values.
    async fn read(sidecar: &Sidecar, request: Request) -> Result<(Self, Room<'_>), Problem> {
        let size = bodies::size_within(&request, MAX_BYTES, TOO_LARGE)?;
        // The values take at least about as much as their text.
        let announced = usize::try_from(request.body().size_hint().lower()).unwrap_or(MAX_BYTES);
        memory::check_capacity(&sidecar.budget, 2 * announced)?;
        let headers = request.headers();
        let content_type = headers.get(header::CONTENT_TYPE).and_then(|it| it.to_str().ok()).unwrap_or_default();
        let layout = if JSON_LINES.contains(&&*essence(content_type)) { Layout::Lines } else { Layout::Object };
        let is_encoded = bodies::is_encoded(headers);
        let unchecked_digest = digest::warning(headers);
        let permit = sidecar.value_sets.reserve(size.max(MIN_RESERVED_BYTES)).await?;
        let (bytes, mut counted) =
            bodies::read_large(&sidecar.budget, digest::verified(request), size, TOO_LARGE).await?;
        let text_bytes = bytes.len().max(Input::bytes_to_decode(&bytes));
        grow(sidecar, &mut counted, bytes.len(), Input::bytes_to_decode(&bytes))?;
        let input = match Input::decode(bytes, layout) {
            Ok(input) => input,
            Err(_) if is_encoded => return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, ENCODED)),
            Err(error) => return Err(error.into()),
        };
        counted.set(text_bytes);
        // A large value is uploaded as an object.
        let upload_bytes = if text_bytes > MAX_CONTENT_BYTES { transfer_bytes(Some(text_bytes as u64)) } else { 0 };
        grow(sidecar, &mut counted, text_bytes, input.bytes_to_load() + upload_bytes)?;
        let untouched =
            sidecar.budget.mark_untouched(memory::rounding(text_bytes) + memory::rounding(input.bytes_to_load()));
        Ok((Self { input, is_encoded, unchecked_digest }, Room { _permit: permit, memory: counted, untouched }))
    }

    /// Returns the values, and the answer for when they are written.
    async fn load(self, values: &Values, prefix: Option<&TopicFilter>) -> Result<(ValueSet, Written), Problem> {
        let Loaded { set, keys, warning } = self.input.load(values, prefix).await?;
        let mut warnings = Vec::from_iter(warning);
        warnings.extend(self.unchecked_digest.map(str::to_owned));
        if self.is_encoded {
            warnings.push("the body is plain JSON, so its Content-Encoding was ignored".to_owned());
        }
        Ok((set, Written { set: keys, warnings }))
    }
}

/// Adds `more` to what is `counted` for a request, which is `bytes`. So large a request might never fit beside the
/// reclaimable memory.
fn grow(sidecar: &Sidecar, counted: &mut CountedBytes, bytes: usize, more: usize) -> Result<(), Problem> {
    if more > 0 {
        memory::check_capacity(&sidecar.budget, bytes + more)?;
        drop(memory::evict_and_admit(&sidecar.budget, Priority::Brief, more)?);
        counted.set(bytes + more);
    }
    Ok(())
}

/// `POST /values` sets keys, and leaves the others alone.
pub(crate) async fn fill(
    State(sidecar): State<Arc<Sidecar>>,
    token: BearerToken,
    request: Request,
) -> Result<Json<Written>, Problem> {
    let Parameters { options, complete, has_idempotency_key, .. } = Parameters::of(&request, &["ttl", "complete"])?;
    let values = values(&sidecar, &token);
    let (body, mut room) = Body::read(&sidecar, request).await?;
    let input = body.input.or_object();
    let input = if has_idempotency_key { input.idempotent() } else { input };
    let body = Body { input, ..body };
    let (mut set, written) = memory::counted(sidecar.budget.counter(), body.load(&values, complete.as_ref())).await?;
    room.handle_loaded(&mut set);
    memory::counted(sidecar.budget.counter(), values.set_all(&set, complete, options)).await?;
    Ok(Json(written))
}

/// `POST /versions` begins a replace. The source reads its data after this.
pub(crate) async fn begin_replace(
    State(sidecar): State<Arc<Sidecar>>,
    token: BearerToken,
    request: Request,
) -> Result<impl IntoResponse, Problem> {
    let parameters = Parameters::of(&request, &["prefix"])?;
    let version =
        memory::counted(sidecar.budget.counter(), values(&sidecar, &token).begin_replace(parameters.prefix()?))
            .await?
            .to_string();
    let answer = Json(json!({ "version": version }));
    Ok(([("overlay-version", version)], answer))
}

/// `PUT /values` gives a prefix exactly these keys, and those that others have written since the version.
pub(crate) async fn replace(
    State(sidecar): State<Arc<Sidecar>>,
    token: BearerToken,
    request: Request,
) -> Result<Json<Written>, Problem> {
    let parameters = Parameters::of(&request, &["prefix", "version", "ttl", "all"])?;
    let prefix = parameters.prefix_to_clear()?;
    let version = parameters.version.ok_or_else(|| Problem::bad_request(NO_VERSION))?;
    let values = values(&sidecar, &token);
    let (body, mut room) = Body::read(&sidecar, request).await?;
    let body = Body { input: body.input.as_of(version), ..body };
    let (mut set, written) = memory::counted(sidecar.budget.counter(), body.load(&values, Some(prefix))).await?;
    room.handle_loaded(&mut set);
    memory::counted(sidecar.budget.counter(), values.replace(prefix, version, &set, parameters.options.clone()))
        .await?;
    Ok(Json(written))
}

/// `DELETE /values` deletes all keys of a prefix.
pub(crate) async fn delete_prefix(
    State(sidecar): State<Arc<Sidecar>>,
    token: BearerToken,
    request: Request,
) -> Result<StatusCode, Problem> {
    let parameters = Parameters::of(&request, &["prefix", "all"])?;
    memory::counted(
        sidecar.budget.counter(),
        values(&sidecar, &token).delete_prefix(parameters.prefix_to_clear()?, parameters.options.clone()),
    )
    .await?;
    Ok(StatusCode::NO_CONTENT)
}
