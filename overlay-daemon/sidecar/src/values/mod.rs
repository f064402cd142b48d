//! `/values`: the current content of each key.
//!
//! | Request | Module |
//! | --- | --- |
//! | `GET` and `HEAD /values/KEY` | `read`, and `long_poll` with `Prefer: wait`. `shortcut` answers most before the router, and `content_cache` keeps large ones |
//! | `PUT` and `DELETE /values/KEY` | `write` |
//! | `POST`, `PUT` and `DELETE /values`, `POST /versions` | `bulk` |
//! | `GET /values?key=KEYS`, with `watch` or without | `watch`. `list` writes a list, which shares its `pages` with others |

mod long_poll;
mod content_cache;
mod read;
mod shortcut;
mod parameters;
mod write;
mod bulk;
mod pages;
mod list;
mod watch;

use std::time::Duration;

use axum::http::header::CACHE_CONTROL;
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use overlay_client::{ValueState, Values};
use overlay_formats::doubt::CURRENT;
use overlay_formats::time::rfc3339;
use overlay_protocol::values::Entry;

use super::Sidecar;
use super::authorization::BearerToken;

pub(super) use bulk::{begin_replace, delete_prefix, fill, replace};
pub(super) use content_cache::ContentCache;
pub(super) use pages::Pages;
pub(super) use read::get;
pub(super) use shortcut::Shortcut;
pub(super) use watch::list_or_watch;
pub(super) use write::{delete, set};

/// How long a read waits for a mesh that is away. httpx gives up after 5 s.
const READ_TIMEOUT: Duration = Duration::from_secs(4);

fn values(sidecar: &Sidecar, token: &BearerToken) -> Values {
    let values = sidecar.client.with_token(token.token()).values().with_copy();
    match sidecar.budget.process_limit() {
        Some(limit) => values.with_max_watched_bytes(max_watched_bytes(limit)),
        None => values,
    }
}

/// What all copies may take in a sidecar with this memory limit.
pub(super) fn max_watched_bytes(memory_limit: u64) -> u64 {
    memory_limit / 2
}

/// The entity tag depends on the content alone, so that a source which sets it again causes no download.
fn etag(entry: &Entry) -> String {
    let hash = blake3::Hasher::new()
        .update(&[entry.kind() as u8])
        .update(entry.content_type().as_bytes())
        .update(b"\n")
        .update(entry.content())
        .finalize();
    ["\"", &hash.to_hex()[..32], "\""].concat()
}

const REMEMBERS_SINCE: HeaderName = HeaderName::from_static("overlay-remembers-since");

fn insert(headers: &mut HeaderMap, name: HeaderName, text: Option<String>) {
    if let Some(value) = text.and_then(|text| HeaderValue::try_from(text).ok()) {
        headers.insert(name, value);
    }
}

fn state_headers(state: &ValueState) -> HeaderMap {
    // A value adds its own, and to grow would cost as much as all of them.
    let mut headers = HeaderMap::with_capacity(12);
    headers.insert(CURRENT, HeaderValue::from_static(if state.doubt().is_none() { "true" } else { "false" }));
    insert(&mut headers, REMEMBERS_SINCE, state.state().remembers_since_ms.and_then(rfc3339));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    headers
}

/// Reads the head of a request as each route would, and returns their refusals.
#[cfg(test)]
pub(super) fn parse_head(request: &axum::extract::Request) -> Vec<crate::problem::Problem> {
    std::hint::black_box(long_poll::warning(request.headers()));
    let of_write = parameters::Parameters::of(request, &["ttl", "object", "complete", "version", "prefix", "all"]);
    let of_list = watch::parse(request.uri().query().unwrap_or_default());
    of_write.err().into_iter().chain(of_list.err()).collect()
}
