//! An application may stop reading for a while. Its state travels in order with its data, so it then learns late of a
//! doubt, and the promise leaves that time out.

/// After a pause, the library gives its daemon this long to answer before it reports a doubt.
const LIBRARY_GRACE_MS: u64 = 2_500;

/// The latest pause of an application.
#[derive(Clone, Copy, Default)]
pub(super) struct Pause {
    pub(super) ends_at: u64,
    /// What the application is told is judged from this time on, once it has read what has waited.
    judged_from: u64,
    has_backlog: bool,
}

impl Pause {
    pub(super) fn at_sidecar(ends_at: u64) -> Self {
        Self { ends_at, judged_from: ends_at, has_backlog: true }
    }

    pub(super) fn with_library(ends_at: u64) -> Self {
        Self { ends_at, judged_from: ends_at + LIBRARY_GRACE_MS, has_backlog: false }
    }

    pub(super) fn lasts(self, now: u64) -> bool {
        now < self.ends_at
    }

    /// Whether the application may still believe wrongly that it is current.
    pub(super) fn excuses(self, now: u64) -> bool {
        now < self.judged_from || self.has_backlog
    }

    /// The application has read all that there is. Returns whether that ends a backlog.
    pub(super) fn handle_caught_up(&mut self) -> bool {
        std::mem::take(&mut self.has_backlog)
    }

    /// When the pause or its excuse ends.
    pub(super) fn next_step(self, now: u64) -> Option<u64> {
        [self.ends_at, self.judged_from].into_iter().find(|at| now < *at)
    }
}
