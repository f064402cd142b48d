//! Writes the answer to `GET /values?key=KEYS`, as fast as its client reads.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use futures::stream;
use overlay_client::{Value, ValueState};
use overlay_formats::json_line;
use overlay_formats::value_json::{self, Encoder};
use overlay_process::budget::Budget;
use serde_json::json;

use super::pages::Page;
use super::state_headers;
use crate::Sidecar;
use crate::problem::Problem;
use crate::subscriptions::Permit;
use crate::unwritten::UnwrittenBytes;

pub(super) fn respond(
    sidecar: &Sidecar,
    values: &[Value],
    state: &ValueState,
    warning: Option<&str>,
    permit: Permit,
) -> Result<Response, Problem> {
    let pages = sidecar.pages.share(values.iter().map(Value::entry), &sidecar.budget)?;
    let mut members = value_json::state(state.state());
    if let Some(warning) = warning {
        members["warnings"] = json!([warning]);
    }
    let members = json_line::to_string(&members);
    let head = format!(r#"{},"values":["#, members.trim_end_matches('}')).into_bytes();
    let own_memory = permit.own_memory.clone();
    let unwritten = UnwrittenBytes::new(&sidecar.budget, &own_memory);
    let budget = Arc::clone(&sidecar.budget);
    let list = List { head, pages, offset: 0, encoder: Encoder::default(), budget, unwritten, _permit: permit };
    let body = Body::from_stream(sidecar.budget.sheddable_body(&own_memory, stream::unfold(Some(list), List::next)));
    Ok((state_headers(state), [(header::CONTENT_TYPE, "application/json")], body).into_response())
}

/// What is left to write of a list.
struct List {
    /// What stands before the values. It is empty after the first part.
    head: Vec<u8>,
    pages: VecDeque<Arc<Page>>,
    /// The index of the next value in the first page.
    offset: usize,
    encoder: Encoder,
    budget: Arc<Budget>,
    unwritten: UnwrittenBytes,
    _permit: Permit,
}

impl List {
    async fn next(list: Option<Self>) -> Option<(Result<Bytes, Infallible>, Option<Self>)> {
        let mut list = list?;
        list.budget.await_allocator().await;
        list.unwritten.ready().await;
        let mut part = std::mem::take(&mut list.head);
        let part_bytes = list.unwritten.part_bytes();
        while part.len() < part_bytes
            && let Some(page) = list.pages.front()
        {
            let entries = page.entries();
            list.encoder.value(&entries[list.offset], true, &mut part);
            list.offset += 1;
            if list.offset == entries.len() {
                list.pages.pop_front();
                list.offset = 0;
            }
            if !list.pages.is_empty() {
                part.push(b',');
            }
        }
        let is_complete = list.pages.is_empty();
        if is_complete {
            part.extend(b"]}\n");
        }
        part.shrink_to_fit();
        Some((Ok(list.unwritten.push(part)), (!is_complete).then_some(list)))
    }
}
