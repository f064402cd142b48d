//! `spec.logging`: what the daemons log.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Log settings of one daemon.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Logging {
    /// The least severe level that is logged. With debug, every session logs why it ended. Default: info. A change
    /// applies without a restart.
    pub level: LogLevel,
    /// JSON: one object per line. Text: for people. Default: JSON. A change restarts the pods.
    pub format: LogFormat,
}

/// The least severe level that is logged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs, reason = "the names are those of every logger")]
pub enum LogLevel {
    Error,
    Warn,
    #[default]
    Info,
    Debug,
    Trace,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum LogFormat {
    /// One JSON object per line.
    #[default]
    #[serde(rename = "JSON")]
    Json,
    /// Text for people.
    Text,
}
