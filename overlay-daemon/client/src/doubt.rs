//! Why a subscription is not current.

use std::fmt;

use overlay_protocol::doubt;

/// Why a subscription may lack messages that were accepted more than 10 s ago. It is displayed as a sentence for people.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Doubt(pub(super) doubt::Doubt);

impl Doubt {
    /// The reason as a word: `disconnected`, `isolated`, `partition`, `starting`, `behind` or `unknown_position`.
    /// Later versions may add others.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        self.0.cause.label()
    }

    /// Since when the subscription is not current, in milliseconds since 1970.
    #[must_use]
    pub fn since_unix_ms(&self) -> u64 {
        self.0.since_unix_ms
    }
}

impl fmt::Display for Doubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.cause.detail())
    }
}
