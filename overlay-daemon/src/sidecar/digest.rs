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

use super::problem::Problem;

/// Both cover the same bytes, since a request has no range.
const FIELDS: [&str; 2] = ["Content-Digest", "Repr-Digest"];
/// The algorithms that the RFC doesn't deprecate. It lets a recipient ignore others.
static ALGORITHMS: [(&str, &Algorithm); 2] = [("sha-256", &SHA256), ("sha-512", &SHA512)];
/// The value of `Want-Content-Digest`, which tells a sender of these algorithms.
pub(super) const WANTED: &str = "sha-256=2, sha-512=1";

/// Why a body is not what its sender meant.
#[derive(Debug, thiserror::Error)]
pub(super) enum DigestError {
    #[error("{field} must have the form {algorithm}=:BASE64:, with the digest's bytes in base64, not in hexadecimal")]
    Malformed { field: &'static str, algorithm: &'static str },
    #[error("the body doesn't match its {field}: what arrived has {algorithm}=:{actual}:. Did the file change?")]
    Mismatch { field: &'static str, algorithm: &'static str, actual: String },
}

/// A digest that the sender has stated.
struct Expected {
    field: &'static str,
    algorithm: &'static str,
    bytes: Vec<u8>,
}

/// Returns the request with a body that ends with a [`DigestError`] if it doesn't match a digest in the headers, or in
/// the trailers that `Trailer` announces.
pub(super) fn verified(request: Request) -> Result<Request, Problem> {
    let expected = parse(request.headers()).map_err(|error| Problem::bad_request(error.to_string()))?;
    let has_trailer =
        members(request.headers(), TRAILER.as_str()).any(|name| FIELDS.iter().any(|f| f.eq_ignore_ascii_case(name)));
    let needed = ALGORITHMS.iter().filter(|(name, _)| has_trailer || expected.iter().any(|e| e.algorithm == *name));
    let hashers = needed.map(|(name, algorithm)| (*name, digest::Context::new(algorithm))).collect();
    Ok(request.map(|body| Body::new(VerifiedBody { body, expected, hashers })))
}

/// The members of a list or dictionary, without their parameters.
fn members<'a>(fields: &'a HeaderMap, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let lines = fields.get_all(name).into_iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    lines.filter_map(|member| Some(str::from_utf8(member).ok()?.split(';').next()?.trim()))
}

fn parse(fields: &HeaderMap) -> Result<Vec<Expected>, DigestError> {
    let mut expected = Vec::new();
    for field in FIELDS {
        for member in members(fields, field) {
            let (key, value) = member.split_once('=').unwrap_or((member, ""));
            let known = ALGORITHMS.iter().find(|(name, _)| name.eq_ignore_ascii_case(key.trim()));
            let Some(&(algorithm, function)) = known else { continue };
            let text = value.strip_prefix(':').and_then(|value| value.strip_suffix(':'));
            let bytes = text.and_then(|text| STANDARD_NO_PAD.decode(text.trim_end_matches('=')).ok());
            let bytes = bytes.filter(|bytes| bytes.len() == function.output_len());
            expected.push(Expected {
                field,
                algorithm,
                bytes: bytes.ok_or(DigestError::Malformed { field, algorithm })?,
            });
        }
    }
    Ok(expected)
}

struct VerifiedBody {
    body: Body,
    expected: Vec<Expected>,
    hashers: Vec<(&'static str, digest::Context)>,
}

impl VerifiedBody {
    fn finish(&mut self) -> Result<(), DigestError> {
        for (algorithm, hasher) in self.hashers.drain(..) {
            let actual = hasher.finish();
            if let Some(other) = self.expected.iter().find(|e| e.algorithm == algorithm && e.bytes != actual.as_ref()) {
                return Err(DigestError::Mismatch { field: other.field, algorithm, actual: STANDARD.encode(actual) });
            }
        }
        Ok(())
    }
}

impl HttpBody for VerifiedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(cx)?) else {
            return Poll::Ready(self.finish().err().map(|error| Err(error.into())));
        };
        if let Some(bytes) = frame.data_ref() {
            self.hashers.iter_mut().for_each(|(_, hasher)| hasher.update(bytes));
        } else if let Some(trailers) = frame.trailers_ref() {
            self.expected.extend(parse(trailers)?);
            // A reader may take trailers for the end.
            self.finish()?;
        }
        Poll::Ready(Some(Ok(frame)))
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
