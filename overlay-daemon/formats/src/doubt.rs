//! How the sidecar and `sub` say whether a subscription or a value is current.

use http::HeaderName;
use overlay_protocol::doubt::Doubt;
use serde::Serialize;

use crate::time::rfc3339;

/// The header that says whether the values in a response are current.
pub const CURRENT: HeaderName = HeaderName::from_static("overlay-current");

/// The state as JSON. Programs depend on the member names.
#[derive(Debug, Serialize)]
pub struct State {
    current: bool,
    #[serde(flatten)]
    doubt: Option<Reason>,
}

#[derive(Debug, Serialize)]
struct Reason {
    reason: &'static str,
    /// Null if RFC 3339 cannot express the time.
    since: Option<String>,
    detail: &'static str,
}

impl From<Option<Doubt>> for State {
    fn from(doubt: Option<Doubt>) -> Self {
        let reason = |Doubt { cause, since_unix_ms }| Reason {
            reason: cause.label(),
            since: rfc3339(since_unix_ms),
            detail: cause.detail(),
        };
        Self { current: doubt.is_none(), doubt: doubt.map(reason) }
    }
}

/// A doubt for people.
pub fn describe(Doubt { cause, since_unix_ms }: Doubt) -> String {
    let since = rfc3339(since_unix_ms).unwrap_or_default();
    format!("not current since {since} ({}): {}", cause.label(), cause.detail())
}
