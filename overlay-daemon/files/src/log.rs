//! What a source or a follower tells its user while it runs.

use std::fmt;
use std::sync::Arc;

/// One piece of news. Its text may quote file names and the output of programs, so escape it for a terminal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// Something has worked.
    Info(String),
    /// Something has failed, and the work goes on.
    Warning(String),
    /// Why the mesh may lack what a source has written, or None if there is no reason to think so. A warning says it too.
    Doubt(Option<String>),
    /// An upload has advanced.
    Uploaded {
        /// The bytes that the mesh has.
        done: u64,
        /// The bytes of all large values.
        total: u64,
    },
}

/// Takes notices. Clones share the receiver.
#[derive(Clone)]
pub struct Log(Arc<dyn Fn(Notice) + Send + Sync>);

impl Log {
    /// A log that calls `receiver`, which must not block for long.
    pub fn new(receiver: impl Fn(Notice) + Send + Sync + 'static) -> Self {
        Self(Arc::new(receiver))
    }

    pub(crate) fn info(&self, text: String) {
        self.0(Notice::Info(text));
    }

    pub(crate) fn warn(&self, text: String) {
        self.0(Notice::Warning(text));
    }

    pub(crate) fn doubt(&self, reason: Option<String>) {
        self.0(Notice::Doubt(reason));
    }

    pub(crate) fn uploaded(&self, done: u64, total: u64) {
        self.0(Notice::Uploaded { done, total });
    }
}

impl fmt::Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Log")
    }
}

/// Logs a warning that lasts only once, and not at each retry.
#[derive(Debug, Default)]
pub(crate) struct LastWarning(Option<String>);

impl LastWarning {
    pub(crate) fn raise(&mut self, log: &Log, text: String) {
        if self.0.as_ref() != Some(&text) {
            log.warn(text.clone());
            self.0 = Some(text);
        }
    }

    /// Returns whether there was a warning.
    pub(crate) fn clear(&mut self) -> bool {
        self.0.take().is_some()
    }
}
