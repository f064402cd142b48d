//! Decides whether daemons can be stopped without losing values. This module performs no I/O.
//!
//! Values live only in the daemons' memory, so a loss of those without a source is final. A daemon that has such values
//! is therefore stopped only while another daemon has them all, and it is replaced only if the new daemon will have
//! room for them.
//!
//! Every daemon normally has all values, so these rules rarely delay anything. They do if, for example, a user lowers
//! `spec.values.memory` far below what the values take: each new daemon would drop some, and after the last restart
//! nobody would have them.
//!
//! A daemon's report on values is *complete* if the daemon has loaded its peers' values, is current, and has dropped
//! none.
//!
//! | Check | Asked before |
//! | --- | --- |
//! | `check_stop` | a step of a scale-down |
//! | `check_replacement` | the restart of a pod |
//! | `check_evictions` | the operator lets Kubernetes stop pods by itself |

use std::fmt;
use std::ops::Range;

use overlay_api::build::{self, Layout};
use overlay_api::daemon_admin::values::ValueReport;
use overlay_api::resource::{OverlayNode, TlsSource};
use overlay_protocol::config::ValueLimits;

use super::survey::Member;

/// Why values would be lost. `holder` is the name of a daemon that has values without a source.
///
/// The texts go into the status, so they contain no counts, which would change with each write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Risk {
    /// No daemon would remain.
    NoOtherDaemon { holder: String },
    /// None of the remaining daemons is known to have all values.
    NoOtherCopy { holder: String },
    /// None of the remaining daemons is known to have all values, and one has dropped some for lack of room.
    DroppedElsewhere { holder: String },
    /// Only unready daemons have the values, and Kubernetes may replace those all at once.
    NoReadyCopy { holder: String },
    /// The values exceed the limit that this field of the spec sets for a new daemon.
    NoRoom { field: &'static str },
}

impl Risk {
    /// The risk without its remedy. The warning about a loss uses this alone, since the daemons are stopped by then.
    pub(super) fn cause(&self) -> String {
        match self {
            Self::NoOtherDaemon { holder } => format!("{holder} has the only copy of values that may have no source"),
            Self::NoOtherCopy { holder } => {
                format!("{holder} has values without a source, and no other daemon is known to have them all")
            }
            Self::DroppedElsewhere { holder } => {
                format!("{holder} has values without a source, and another daemon has dropped some for lack of room")
            }
            Self::NoReadyCopy { holder } => {
                format!("{holder} has values without a source, and all daemons that have them are unready")
            }
            Self::NoRoom { .. } => "a new daemon may have no room for all values, and some have no source".to_owned(),
        }
    }

    pub(super) fn remedy(&self) -> String {
        match self {
            Self::NoOtherDaemon { .. } => {
                "raise spec.replicas, declare their source in spec.values.sources, or delete them".to_owned()
            }
            Self::NoOtherCopy { .. } => {
                "see whether the others run and are current, and keep spec.auth.tenants".to_owned()
            }
            Self::DroppedElsewhere { .. } => "raise spec.values.memory and spec.values.maxKeys".to_owned(),
            Self::NoReadyCopy { .. } => "end the overload, or add replicas".to_owned(),
            Self::NoRoom { field } => format!("raise {field}"),
        }
    }
}

impl fmt::Display for Risk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.cause(), self.remedy())
    }
}

/// What the spec says about where values can be kept.
pub(super) struct ValueSettings {
    /// The limits with which a new daemon starts.
    pub limits: ValueLimits,
    /// Whether the spec lists static peers, which may keep the values while all members are stopped.
    pub has_static_peers: bool,
}

impl ValueSettings {
    pub(super) fn of(node: &OverlayNode) -> Self {
        // Any layout will do, because the limits don't depend on it.
        let config = build::daemon_config(node, &Layout::pod(node, TlsSource::SelfManaged));
        Self { limits: config.value_limits(), has_static_peers: !node.spec.peers.static_peers.is_empty() }
    }

    /// Checks that a new daemon would have room for the values in `report`.
    ///
    /// A daemon accepts up to twice its limits from its peers. But once it has dropped a value, it loads again only when
    /// the values have shrunk to one and a half times the limits. So only that much is safe.
    pub(super) fn check_room(&self, report: &ValueReport) -> Option<Risk> {
        // Whether `used` exceeds one and a half times `limit`.
        let is_too_much = |used: u64, limit: u64| used.saturating_mul(2) > limit.saturating_mul(3);
        // If every value has a source, a drop loses nothing for good.
        if !report.has_values_without_source() {
            None
        } else if is_too_much(report.bytes, self.limits.memory_bytes) {
            Some(Risk::NoRoom { field: "spec.values.memory, which by default is a sixteenth of spec.limits.memory" })
        } else if is_too_much(report.entries(), self.limits.max_keys) {
            Some(Risk::NoRoom { field: "spec.values.maxKeys" })
        } else {
            None
        }
    }
}

/// Decides whether stopping daemons would lose values. Each check returns None if it would not.
pub(super) struct ValueGate<'a> {
    /// All members, including those that a scale-down has removed and whose pods still exist.
    pub members: &'a [Member],
    /// How many of the members belong to the mesh.
    pub replicas: usize,
    pub settings: &'a ValueSettings,
}

impl ValueGate<'_> {
    /// Checks that the daemons with these ordinals can be stopped for good.
    pub(super) fn check_stop(&self, ordinals: &Range<usize>) -> Option<Risk> {
        let mut stopping = Vec::new();
        let mut remaining = Vec::new();
        for (ordinal, member) in self.mesh() {
            if ordinals.contains(&ordinal) {
                stopping.push(member);
            } else {
                remaining.push(member);
            }
        }

        // One daemon at risk is enough to refuse. The rest only chooses the explanation for the user.
        let at_risk = stopping.iter().find(|member| !self.values_survive(member, &remaining))?;
        let holder = at_risk.name.clone();
        if remaining.is_empty() {
            Some(Risk::NoOtherDaemon { holder })
        } else if remaining.iter().filter_map(|member| member.values()).any(|values| values.has_dropped) {
            Some(Risk::DroppedElsewhere { holder })
        } else {
            Some(Risk::NoOtherCopy { holder })
        }
    }

    /// Checks that a new daemon can take the place of the one with this ordinal.
    pub(super) fn check_replacement(&self, ordinal: usize) -> Option<Risk> {
        // A daemon without a report has no known values to lose: see `values_survive`.
        let values = self.members.get(ordinal)?.values()?;
        self.settings.check_room(&values).or_else(|| self.check_stop(&(ordinal..ordinal + 1)))
    }

    /// Checks that Kubernetes can replace pods without asking the operator: any single pod, or all unready pods at once.
    ///
    /// The disruption budget normally lets unready pods be evicted without limit. If there is a risk, `restart` blocks
    /// evictions.
    pub(super) fn check_evictions(&self) -> Option<Risk> {
        let ready: Vec<&Member> = self.mesh().map(|(_, member)| member).filter(|member| member.is_ready).collect();
        for (ordinal, member) in self.mesh() {
            if let Some(risk) = self.check_replacement(ordinal) {
                return Some(risk);
            }
            if !member.is_ready && !self.values_survive(member, &ready) {
                return Some(Risk::NoReadyCopy { holder: member.name.clone() });
            }
        }
        None
    }

    /// The members that belong to the mesh, with their ordinals.
    fn mesh(&self) -> impl Iterator<Item = (usize, &Member)> {
        self.members.iter().enumerate().take(self.replicas)
    }

    /// Whether the values of `holder` survive if only the `remaining` members and the static peers go on running.
    fn values_survive(&self, holder: &Member, remaining: &[&Member]) -> bool {
        // Without a report, no values are known to be at risk. Waiting for a daemon that doesn't answer is left to the
        // callers.
        let Some(values) = holder.values() else { return true };
        if !values.has_values_without_source() {
            return true;
        }
        if remaining.iter().any(|other| has_values_of(other, holder)) {
            return true;
        }
        // The operator can't ask a static peer. It assumes that the peer has the same values as a daemon that is in sync.
        values.is_complete() && self.has_session_with_static_peer(holder)
    }

    /// A daemon reports only how many sessions it has. One of them is with a static peer if there are more sessions than
    /// other members that may be running.
    fn has_session_with_static_peer(&self, member: &Member) -> bool {
        // This count includes `member` itself. A pod in transition, such as a new or terminating one, may have a
        // session too.
        let maybe_running = self.members.iter().filter(|other| other.is_running || other.is_in_transition()).count();
        self.settings.has_static_peers && member.sessions().is_some_and(|sessions| sessions >= maybe_running)
    }
}

/// Whether `other` has all values of `holder`.
///
/// The counts of two daemons differ while clients write, so it is usually enough that `other` is current and not empty.
/// The counts decide only if `holder` is cut off, or if the two have started with different settings and so may have
/// different tenants.
fn has_values_of(other: &Member, holder: &Member) -> bool {
    let Some(other_values) = other.values() else { return false };
    let Some(holder_values) = holder.values() else { return false };
    if !other_values.is_complete() {
        return false;
    }

    let holder_is_connected = holder.sessions() != Some(0);
    let have_same_settings = other.restart_hash() == holder.restart_hash();
    if holder_is_connected && have_same_settings && other_values.values > 0 {
        return true;
    }
    other_values.without_source >= holder_values.without_source
}

#[cfg(test)]
mod tests;
