//! Problems of an OverlayNode.
//!
//! Users learn of a failure from the status, so the steps of a reconciliation return it as a `Problem`: the reason and
//! the message of a condition. `mesh::conditions` chooses among the problems.

use overlay_api::k8s::client_error::describe;
use overlay_api::reason::Reason;

/// Something that keeps an OverlayNode from being applied, or its daemons from being ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Problem {
    pub reason: Reason,
    /// What is wrong, and what to do about it.
    pub message: String,
}

impl Problem {
    /// A spec that cannot be applied as it is.
    #[must_use]
    pub(crate) fn invalid_spec(error: &dyn std::fmt::Display) -> Self {
        Self { reason: Reason::InvalidSpec, message: error.to_string() }
    }

    /// A failed list of `kinds`, such as "pods".
    #[must_use]
    pub(crate) fn list_failed(kinds: &str, namespace: &str, error: &kube::Error) -> Self {
        let message = format!("cannot list the {kinds} of namespace {namespace}: {}", describe(error));
        Self { reason: Reason::ApplyFailed, message }
    }

    /// A failed request about the object `name`.
    #[must_use]
    pub(crate) fn request_failed(kind: &str, name: &str, error: &kube::Error) -> Self {
        // An invalid object would be rejected again, so that is a stall. Any other failure may pass.
        let rejected = matches!(error, kube::Error::Api(status) if status.is_invalid());
        let reason = if rejected { Reason::Rejected } else { Reason::ApplyFailed };
        Self { reason, message: format!("{kind} {name}: {}", describe(error)) }
    }
}

/// Cuts `text` to at most `max` bytes, and marks the cut with an ellipsis.
#[must_use]
pub(crate) fn truncate(mut text: String, max: usize) -> String {
    if text.len() > max {
        let end = (0..=max).rev().find(|i| text.is_char_boundary(*i)).unwrap_or(0);
        text.truncate(end);
        text.push('…');
    }
    text
}

/// Longest quotation of somebody else's text in a message, in bytes.
pub(crate) const MAX_QUOTE: usize = 400;

/// Text from a pod, an event or a request, for use in a message: on one line, at most
/// [`MAX_QUOTE`] bytes long.
#[must_use]
pub(crate) fn quote(text: &str) -> String {
    truncate(text.split_whitespace().collect::<Vec<_>>().join(" "), MAX_QUOTE)
}
