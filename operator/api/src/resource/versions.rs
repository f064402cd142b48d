//! Which versions work with this operator.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Major and minor number of the oldest daemons, sidecars and clients that work with this operator.
const OLDEST_SUPPORTED: (u32, u32) = (0, 12);

/// Which versions may run together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Versions {
    /// The version of the operator that wrote this status.
    pub operator: String,
    /// The versions of daemons, sidecars and clients that work with this operator and with each other.
    pub compatible: String,
}

impl Versions {
    /// Those of this program.
    #[must_use]
    pub fn current() -> Self {
        let own = concat!(env!("CARGO_PKG_VERSION_MAJOR"), ".", env!("CARGO_PKG_VERSION_MINOR"));
        let compatible = format!("{}.0 to {own}.x", Self::oldest_supported());
        Self { operator: env!("CARGO_PKG_VERSION").to_owned(), compatible }
    }

    /// The oldest minor version that works with this operator, such as `0.12`.
    pub fn oldest_supported() -> String {
        let (major, minor) = OLDEST_SUPPORTED;
        format!("{major}.{minor}")
    }

    /// Whether `version` is known to be older than [`Self::oldest_supported`].
    pub fn is_too_old(version: &str) -> bool {
        minor_version(version).is_some_and(|version| version < OLDEST_SUPPORTED)
    }
}

/// Major and minor number of a version such as `v1.37.2-eks`.
pub fn minor_version(text: &str) -> Option<(u32, u32)> {
    let mut numbers = text.trim_start_matches('v').split('.').map(|number| number.parse().ok());
    let major = numbers.next().flatten()?;
    let minor = numbers.next().flatten()?;
    Some((major, minor))
}
