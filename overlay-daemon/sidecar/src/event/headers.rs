//! The headers of a message, within their limit.

use std::collections::BTreeMap;

use overlay_client::Headers;
use overlay_protocol::application;
pub(crate) use overlay_protocol::message::MAX_HEADERS_BYTES;

/// What is left for the headers of a message if the daemon adds the longest name of an application.
pub(crate) const MAX_NAMED_HEADERS_BYTES: usize = MAX_HEADERS_BYTES - application::MAX_HEADER_BYTES;
/// Longer entries of a `tracestate` are removed first (W3C Trace Context, "tracestate Limits").
const LONG_ENTRY_CHARS: usize = 128;
/// A `tracestate` has at most so many entries.
const MAX_ENTRIES: usize = 32;

/// Headers to which only what fits is added.
#[derive(Debug)]
pub(super) struct BoundedHeaders {
    headers: Headers,
    max_bytes: usize,
}

impl BoundedHeaders {
    /// Begins with the `required` headers that have a value, whether they fit or not.
    pub(super) fn new<'a>(required: impl IntoIterator<Item = (&'a str, Option<&'a str>)>, max_bytes: usize) -> Self {
        let mut headers = Headers::default();
        for (name, value) in required.into_iter().filter_map(|(name, value)| Some((name, value?))) {
            headers.insert(name, value);
        }
        Self { headers, max_bytes }
    }

    /// Adds all of `more`, or none. Returns whether they fit.
    pub(super) fn add<'a>(&mut self, more: impl IntoIterator<Item = (&'a str, &'a str)>) -> bool {
        let mut headers = self.headers.clone();
        more.into_iter().for_each(|(name, value)| headers.insert(name, value));
        let json = serde_json::to_vec(&headers.iter().collect::<BTreeMap<_, _>>());
        let fits = json.is_ok_and(|json| json.len() <= self.max_bytes);
        if fits {
            self.headers = headers;
        }
        fits
    }

    /// Adds the entries of a `tracestate` that fit. Long ones go first, then the last ones. Returns whether all fit.
    pub(super) fn add_trace_state(&mut self, header: &str, state: &str) -> bool {
        if self.add([(header, state)]) {
            return true;
        }
        let entries = state.split(',').map(str::trim).filter(|entry| !entry.is_empty());
        let mut entries: Vec<&str> = entries.take(MAX_ENTRIES).collect();
        while !entries.is_empty() && !self.add([(header, entries.join(",").as_str())]) {
            let long = entries.iter().rposition(|entry| entry.len() > LONG_ENTRY_CHARS);
            entries.remove(long.unwrap_or(entries.len() - 1));
        }
        false
    }
}

impl From<BoundedHeaders> for Headers {
    fn from(bounded: BoundedHeaders) -> Self {
        bounded.headers
    }
}
