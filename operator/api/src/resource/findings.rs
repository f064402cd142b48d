//! The troubles of a mesh that the operator remembers in its status.
//!
//! After a restart, the operator keeps a finding until it has observed the mesh for long enough. The findings also tell
//! it which troubles have had their event. The messages in warnings and conditions are rendered from them.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A lasting trouble of a mesh.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Finding {
    /// A fixed name for the problem, which a script can match. About connections: Partitioned, LinksMissing,
    /// DaemonsLagging or GossipThrottled. About zones: ZoneWeakness or ZoneProtectionEnded. About ConfigMaps:
    /// DoubtfulEntries. About values: ValuesFull, WrongClock, SourceUnknown, ContentLost, ValuesLost or ValuesExpiring.
    /// The members problem and remedy explain each case.
    #[schemars(with = "String")]
    pub kind: FindingKind,
    /// What is wrong.
    pub problem: String,
    /// What an administrator can do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
}

/// What a [`Finding`] is about. A status has at most one finding of each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FindingKind {
    /// A daemon reports a partition, or reaches none of its peers.
    Partitioned,
    /// Messages have to go around a broken link.
    LinksMissing,
    /// A daemon doesn't keep up with the publishers.
    DaemonsLagging,
    /// Messages wait or get 429 because of full links.
    GossipThrottled,
    /// A mesh in three zones would not survive the loss of one.
    ZoneWeakness,
    /// The mesh was protected against the loss of a zone, and no longer is.
    ZoneProtectionEnded,
    /// Programs may misread entries of ConfigMaps that become values.
    DoubtfulEntries,
    /// Writes of values are refused for lack of capacity.
    ValuesFull,
    /// A daemon refuses writes of values because of its clock.
    WrongClock,
    /// A prefix of keys waits for its source.
    SourceUnknown,
    /// No daemon has the content of a large value.
    ContentLost,
    /// The mesh has lost values.
    ValuesLost,
    /// Values will soon end by a lifetime that nobody has chosen.
    ValuesExpiring,
    /// A kind that a later operator has written.
    #[serde(other)]
    Unknown,
}

impl FindingKind {
    /// The kind as the status has it. Events and conditions use it as their reason.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Partitioned => "Partitioned",
            Self::LinksMissing => "LinksMissing",
            Self::DaemonsLagging => "DaemonsLagging",
            Self::GossipThrottled => "GossipThrottled",
            Self::ZoneWeakness => "ZoneWeakness",
            Self::ZoneProtectionEnded => "ZoneProtectionEnded",
            Self::DoubtfulEntries => "DoubtfulEntries",
            Self::ValuesFull => "ValuesFull",
            Self::WrongClock => "WrongClock",
            Self::SourceUnknown => "SourceUnknown",
            Self::ContentLost => "ContentLost",
            Self::ValuesLost => "ValuesLost",
            Self::ValuesExpiring => "ValuesExpiring",
            Self::Unknown => "Unknown",
        }
    }

    /// Whether the condition `ValuesReady` reports it.
    #[must_use]
    pub fn is_about_values(self) -> bool {
        matches!(
            self,
            Self::ValuesFull
                | Self::WrongClock
                | Self::SourceUnknown
                | Self::ContentLost
                | Self::ValuesLost
                | Self::ValuesExpiring
        )
    }
}

impl Finding {
    /// The message of a condition that reports all of `findings`.
    #[must_use]
    pub fn join(findings: &[Self]) -> String {
        let messages: Vec<String> = findings.iter().map(Self::to_string).collect();
        messages.join("; ")
    }
}

/// The message in a warning, a condition or an event.
impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.remedy {
            Some(remedy) => write!(f, "{}: {remedy}", self.problem),
            None => f.write_str(&self.problem),
        }
    }
}
