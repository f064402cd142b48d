//! The warnings of a status, in the form that programs read.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A warning, in its parts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Warning {
    /// A fixed name for the warning, which a script can match. About the mesh: DoubtfulSpec, LowMemoryLimit, Evictions,
    /// RemovalHeld, NewCopyNeeded, InvalidFiles or ExportFailed. About a key that pods get as files: MissedChanges,
    /// WeakSafeguards or PodConflict. The members problem and remedy explain each case.
    #[schemars(with = "String")]
    pub kind: WarningKind,
    /// What is wrong.
    pub problem: String,
    /// What an administrator can do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
}

/// What a [`Warning`] is about. A status may have several warnings of one kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum WarningKind {
    /// A setting is probably a mistake.
    DoubtfulSpec,
    /// A daemon's container has too little memory, by another limit than that of the spec.
    LowMemoryLimit,
    /// A drain of a node can't evict the daemons, or may lose data.
    Evictions,
    /// The daemons still admit a client that the spec has removed.
    RemovalHeld,
    /// A client's Secret must be copied again.
    NewCopyNeeded,
    /// An item of an application's `files` is not applied.
    InvalidFiles,
    /// A Secret in another namespace can't be written or deleted.
    ExportFailed,
    /// A change of a key may not reach a program.
    MissedChanges,
    /// A broken version of a key may go unnoticed, or may harm all pods.
    WeakSafeguards,
    /// A setting of a pod conflicts with its files.
    PodConflict,
    /// An earlier operator has written no kind, or a later one has written a new kind.
    #[serde(other)]
    Unknown,
}

impl Warning {
    /// A warning with a remedy.
    pub fn new(kind: WarningKind, problem: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { kind, problem: problem.into(), remedy: Some(remedy.into()) }
    }

    /// A warning without a remedy of its own. `overlay-operator check` shows a general one.
    pub fn without_remedy(kind: WarningKind, problem: impl Into<String>) -> Self {
        Self { kind, problem: problem.into(), remedy: None }
    }
}

/// The message in a list of `warnings`, or in an event.
impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.remedy {
            Some(remedy) => write!(f, "{}: {remedy}", self.problem),
            None => f.write_str(&self.problem),
        }
    }
}
