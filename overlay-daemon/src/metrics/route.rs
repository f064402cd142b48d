//! The label `route` of the latency histogram, for the admin server. The core has the routes of sessions.

/// A path of the admin server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdminRoute {
    /// `/metrics`.
    Metrics,
    /// `/healthz`.
    Healthz,
    /// `/readyz`.
    Readyz,
    /// `/version`.
    Version,
}

impl AdminRoute {
    /// All routes, in the order of declaration.
    pub const ALL: [Self; 4] = [Self::Metrics, Self::Healthz, Self::Readyz, Self::Version];

    /// The label's value.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Metrics => "admin_metrics",
            Self::Healthz => "admin_healthz",
            Self::Readyz => "admin_readyz",
            Self::Version => "admin_version",
        }
    }
}
