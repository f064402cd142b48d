//! Answers a plain `GET /values/KEY` from the copy, before the router sees it. An application may send one for each of its
//! own requests, and the router would take most of the time. Any other request is left to `read`, which answers alike.

use std::sync::{Arc, Mutex, PoisonError};

use aws_lc_rs::constant_time::verify_slices_are_equal;
use axum::http::request::Parts;
use axum::http::{HeaderName, Method};
use axum::response::{IntoResponse, Response};
use overlay_client::{Topic, Values};
use percent_encoding::percent_decode_str;
use tokio::time::Instant;

use super::long_poll::Lookup;
use super::read::{absent, present};
use super::values;
use crate::Sidecar;
use crate::authorization::{BearerToken, bearer};
use crate::problem::Problem;

const PREFER: HeaderName = HeaderName::from_static("prefer");

pub(crate) struct Shortcut {
    sidecar: Arc<Sidecar>,
    /// The last token, which the next request probably has too, and its values.
    last: Mutex<Option<(Vec<u8>, Values)>>,
}

impl Shortcut {
    pub(crate) fn new(sidecar: Arc<Sidecar>) -> Self {
        Self { sidecar, last: Mutex::new(None) }
    }

    pub(crate) fn answer(&self, request: &Parts) -> Option<Response> {
        let path = request.uri.path().strip_prefix("/values/")?;
        if request.method != Method::GET || request.uri.query().is_some() || request.headers.contains_key(PREFER) {
            return None;
        }
        let began = Instant::now();
        let key: Topic = percent_decode_str(path).decode_utf8().ok()?.parse().ok()?;
        let response = match self.get(&key, bearer(&request.headers).ok()?)? {
            Ok((Some(value), state)) => present(&value, &state, &request.headers).into_response(),
            Ok((None, state)) => absent(&key, &state),
            Err(error) => Problem::from(error).into_response(),
        };
        self.sidecar.metrics.count_request("values", &response, began.elapsed());
        Some(response)
    }

    fn get(&self, key: &Topic, token: &[u8]) -> Option<Lookup> {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if last.as_ref().is_none_or(|(last_token, _)| verify_slices_are_equal(last_token, token).is_err()) {
            *last = Some((token.to_vec(), values(&self.sidecar, &BearerToken::parse(token).ok()?)));
        }
        last.as_ref()?.1.get_small_at_once(key)
    }
}
