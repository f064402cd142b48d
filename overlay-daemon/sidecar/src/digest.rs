//! Checks the body of a request against its `Content-Digest` and `Repr-Digest` (RFC 9530).

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use aws_lc_rs::digest::{self, Algorithm, SHA256, SHA512};
use axum::BoxError;
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::Request;
use axum::http::HeaderMap;
use axum::http::header::TRAILER;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use hyper::body::{Frame, SizeHint};

/// Both cover the same bytes, since a request has no range.
const FIELDS: [&str; 2] = ["Content-Digest", "Repr-Digest"];
const OBSOLETE_FIELDS: [&str; 2] = ["Digest", "Content-MD5"];
/// The algorithms that the RFC doesn't deprecate. It lets a recipient ignore others.
static ALGORITHMS: [(&str, &Algorithm); 2] = [("sha-256", &SHA256), ("sha-512", &SHA512)];
/// The value of `Want-Content-Digest`, which tells a sender of these algorithms.
pub(super) const WANTED: &str = "sha-256=2, sha-512=1";

/// A body is not what its sender meant.
#[derive(Debug, thiserror::Error)]
#[error("the body doesn't match its {field}: what arrived has {algorithm}=:{actual}:. Did the file change?")]
pub(super) struct Mismatch {
    field: &'static str,
    algorithm: &'static str,
    actual: String,
}

/// A digest that the sender has stated.
struct Expected {
    field: &'static str,
    algorithm: &'static str,
    bytes: Vec<u8>,
}

/// Returns the request with a body that ends with a [`Mismatch`] if it doesn't match a digest in the headers, or in the
/// trailers that `Trailer` announces.
pub(super) fn verified(request: Request) -> Request {
    let verifier = Verifier::new(request.headers());
    request.map(|body| Body::new(VerifiedBody { body, verifier }))
}

/// Checks a body that has been read.
pub(super) fn check(headers: &HeaderMap, body: &[u8]) -> Result<(), Mismatch> {
    let mut verifier = Verifier::new(headers);
    verifier.update(body);
    verifier.finish()
}

/// The value of `Overlay-Warning` for a request that states a digest, but none that can be checked.
pub(super) fn warning(headers: &HeaderMap) -> Option<&'static str> {
    let states_one = FIELDS.iter().chain(&OBSOLETE_FIELDS).any(|field| headers.contains_key(*field));
    let is_unchecked = states_one && parse(headers).next().is_none();
    is_unchecked.then_some("the digest was not checked: send it as Content-Digest: sha-256=:BASE64:")
}

/// The members of a list or dictionary, without their parameters.
fn members<'a>(fields: &'a HeaderMap, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let lines = fields.get_all(name).into_iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    lines.filter_map(|member| Some(str::from_utf8(member).ok()?.split(';').next()?.trim()))
}

/// The digests that can be checked. RFC 8941 says to ignore what can't be parsed.
fn parse(fields: &HeaderMap) -> impl Iterator<Item = Expected> {
    FIELDS.into_iter().flat_map(move |field| {
        members(fields, field).filter_map(move |member| {
            let (key, value) = member.split_once('=').unwrap_or((member, ""));
            let &(algorithm, function) = ALGORITHMS.iter().find(|(name, _)| name.eq_ignore_ascii_case(key.trim()))?;
            Some(Expected { field, algorithm, bytes: decode(value, function.output_len())? })
        })
    })
}

/// A digest of `length` bytes. People also leave out the colons, or write it in hexadecimal as sha256sum does.
fn decode(value: &str, length: usize) -> Option<Vec<u8>> {
    let text = value.trim_matches(':');
    if text.len() == 2 * length {
        return (0..length).map(|index| u8::from_str_radix(text.get(2 * index..2 * index + 2)?, 16).ok()).collect();
    }
    STANDARD_NO_PAD.decode(text.trim_end_matches('=')).ok().filter(|bytes| bytes.len() == length)
}

/// Hashes a body with the algorithms that its sender uses.
struct Verifier {
    expected: Vec<Expected>,
    hashers: Vec<(&'static str, digest::Context)>,
}

impl Verifier {
    fn new(headers: &HeaderMap) -> Self {
        let expected: Vec<Expected> = parse(headers).collect();
        let has_trailer =
            members(headers, TRAILER.as_str()).any(|name| FIELDS.iter().any(|field| field.eq_ignore_ascii_case(name)));
        let needed = ALGORITHMS.iter().filter(|(name, _)| has_trailer || expected.iter().any(|e| e.algorithm == *name));
        let hashers = needed.map(|(name, algorithm)| (*name, digest::Context::new(algorithm))).collect();
        Self { expected, hashers }
    }

    fn update(&mut self, bytes: &[u8]) {
        self.hashers.iter_mut().for_each(|(_, hasher)| hasher.update(bytes));
    }

    fn finish(&mut self) -> Result<(), Mismatch> {
        for (algorithm, hasher) in self.hashers.drain(..) {
            let actual = hasher.finish();
            let differs = |expected: &&Expected| expected.algorithm == algorithm && expected.bytes != actual.as_ref();
            if let Some(other) = self.expected.iter().find(differs) {
                return Err(Mismatch { field: other.field, algorithm, actual: STANDARD.encode(actual) });
            }
        }
        Ok(())
    }
}

struct VerifiedBody {
    body: Body,
    verifier: Verifier,
}

impl HttpBody for VerifiedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(cx)?) else {
            return Poll::Ready(self.verifier.finish().err().map(|error| Err(error.into())));
        };
        if let Some(bytes) = frame.data_ref() {
            self.verifier.update(bytes);
        } else if let Some(trailers) = frame.trailers_ref() {
            self.verifier.expected.extend(parse(trailers));
            // A reader may take trailers for the end.
            self.verifier.finish()?;
        }
        Poll::Ready(Some(Ok(frame)))
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
