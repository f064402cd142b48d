//! The gate's rules for values: a daemon with values that no source brings back is stopped only while another one has
//! them all, and replaced only by one that has room for them. Performs no I/O.

use std::ops::Range;

use overlay_core::config::ValueLimits;

use super::survey::Member;
use crate::api::{OverlayNode, TlsSource};
use crate::build::{self, Layout};
use crate::values::ValueReport;

/// Why values would be lost, and what to do about it. The texts have no counts, which would change with each write.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Risk {
    #[error(
        "{0} has the only copy of values that may have no source: raise spec.replicas, declare their source in spec.values.sources, or delete them"
    )]
    NoOtherDaemon(String),
    #[error(
        "{0} has values without a source, and no other daemon is known to have them all: see whether the others run and are current, and keep spec.auth.tenants and an image that has values"
    )]
    NoKeeper(String),
    #[error(
        "{0} has values without a source, and another daemon has dropped some for lack of room: raise spec.values.memory and spec.values.maxKeys"
    )]
    Dropped(String),
    #[error("a new daemon may have no room for all values, and some have no source: raise {0}")]
    NoRoom(&'static str),
    #[error(
        "{0} has values without a source, and all daemons that have them are unready: end the overload, or add replicas"
    )]
    NoReadyKeeper(String),
}

/// What the spec says about where values can be kept.
pub(super) struct Capacity {
    /// The limits with which a new daemon starts.
    pub limits: ValueLimits,
    pub has_static_peers: bool,
}

impl Capacity {
    pub(super) fn of(node: &OverlayNode) -> Self {
        // The limits don't depend on the layout.
        let config = build::daemon_config(node, &Layout::pod(node, TlsSource::SelfManaged));
        Self { limits: config.value_limits(), has_static_peers: !node.spec.peers.static_peers.is_empty() }
    }

    /// Why a new daemon may not get all that `report` shows. It takes twice the limits from its peers, and once it has
    /// dropped something, it tries again only at one and a half times the limits.
    pub(super) fn check_room(&self, report: &ValueReport) -> Option<Risk> {
        let exceeds = |used: u64, limit: u64| used.saturating_mul(2) > limit.saturating_mul(3);
        if !report.has_values_without_source() {
            None
        } else if exceeds(report.bytes, self.limits.memory_bytes) {
            Some(Risk::NoRoom("spec.values.memory, which by default is a sixteenth of spec.limits.memory"))
        } else if exceeds(report.entries(), self.limits.max_keys) {
            Some(Risk::NoRoom("spec.values.maxKeys"))
        } else {
            None
        }
    }
}

/// The daemons of a mesh, as keepers of its values.
pub(super) struct Keepers<'a> {
    /// Its members, and after them those that it is scaled away from.
    pub members: &'a [Member],
    /// How many of them belong to the mesh.
    pub replicas: usize,
    pub capacity: &'a Capacity,
}

impl Keepers<'_> {
    /// What is at risk if the daemons with these ordinals are stopped for good.
    pub(super) fn check_stop(&self, stopping: &Range<usize>) -> Option<Risk> {
        let staying = self.mesh().filter(|(ordinal, _)| !stopping.contains(ordinal)).map(|(_, member)| member);
        let staying: Vec<&Member> = staying.collect();
        let mut stopped = self.mesh().filter(|(ordinal, _)| stopping.contains(ordinal));
        let (_, holder) = stopped.find(|(_, member)| !self.is_kept(member, staying.iter().copied()))?;
        let name = holder.name.clone();
        Some(if staying.is_empty() {
            Risk::NoOtherDaemon(name)
        } else if staying.iter().filter_map(|member| member.values()).any(|values| values.has_dropped) {
            Risk::Dropped(name)
        } else {
            Risk::NoKeeper(name)
        })
    }

    /// What is at risk if a new daemon takes the place of this one.
    pub(super) fn check_replacement(&self, ordinal: usize) -> Option<Risk> {
        let values = self.members.get(ordinal)?.values()?;
        self.capacity.check_room(&values).or_else(|| self.check_stop(&(ordinal..ordinal + 1)))
    }

    /// What is at risk if Kubernetes replaces pods without asking: any one of them, or all that are unready.
    pub(super) fn check_evictions(&self) -> Option<Risk> {
        self.mesh().find_map(|(ordinal, member)| {
            let ready = self.mesh().filter(|(other, keeper)| *other != ordinal && keeper.is_ready);
            let is_safe = member.is_ready || self.is_kept(member, ready.map(|(_, keeper)| keeper));
            self.check_replacement(ordinal).or_else(|| (!is_safe).then(|| Risk::NoReadyKeeper(member.name.clone())))
        })
    }

    fn mesh(&self) -> impl Iterator<Item = (usize, &Member)> {
        self.members.iter().enumerate().take(self.replicas)
    }

    /// Whether the values of `holder` that have no source outlast it.
    fn is_kept<'a>(&self, holder: &Member, mut others: impl Iterator<Item = &'a Member>) -> bool {
        let Some(held) = holder.values().filter(ValueReport::has_values_without_source) else { return true };
        others.any(|other| has_values_of(other, holder)) || held.is_complete() && self.reaches_static_peer(holder)
    }

    /// Whether it has more sessions than the other members can account for. A static peer can't be asked.
    fn reaches_static_peer(&self, holder: &Member) -> bool {
        let running = self.members.iter().filter(|member| member.is_running || member.is_changing).count();
        self.capacity.has_static_peers && holder.sessions().is_some_and(|sessions| sessions >= running)
    }
}

/// Whether `keeper` has the values of `holder`.
///
/// Counts differ while clients write, so they decide only where being current is not enough: `holder` is cut off, or the
/// two were started with different settings, such as their tenants.
fn has_values_of(keeper: &Member, holder: &Member) -> bool {
    let (Some(kept), Some(held)) = (keeper.values(), holder.values()) else { return false };
    let are_in_step = holder.sessions() != Some(0) && keeper.restart_hash() == holder.restart_hash();
    let has_as_many = match (kept.without_source, held.without_source) {
        (Some(kept), Some(held)) => kept >= held,
        _ => kept.values >= held.values,
    };
    kept.is_complete() && (has_as_many || are_in_step && kept.values > 0)
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::survey::tests::mesh;
    use super::*;

    /// That of a default spec.
    pub(in crate::reconcile::rolling) fn capacity() -> Capacity {
        Capacity::of(&OverlayNode::new("m", Default::default()))
    }

    fn risks(words: &str, capacity: &Capacity) -> [Option<Risk>; 2] {
        let members = &mesh(words);
        let keepers = Keepers { members, replicas: members.len(), capacity };
        [keepers.check_replacement(0), keepers.check_evictions()]
    }

    #[test]
    fn a_daemon_with_values_is_replaced_only_while_another_has_them_all() {
        let alone = Some(Risk::NoOtherDaemon("m-0".into()));
        let unkept = Some(Risk::NoKeeper("m-0".into()));
        for (words, expected, case) in [
            ("r0:values", &alone, "it is alone"),
            ("r0:old", &alone, "version 0.3 doesn't say whether they have a source"),
            ("r0:sourced", &None, "a source brings them back"),
            ("r0:empty", &None, "it has none"),
            ("r1:values r1:values", &None, "the other one has them"),
            ("r1:old r1:values", &None, "an upgrade"),
            ("r1:values r1:fewer", &None, "the latest writes are under way"),
            ("r1:values u1:values", &None, "the other one is overloaded"),
            ("r1:values s1:loading", &unkept, "it still loads"),
            ("r1:values r1:stale", &unkept, "it is not current"),
            ("r1:values r1:empty", &unkept, "it has begun without them"),
            ("r1:values r1", &unkept, "its version has no values"),
            ("r0:values d", &unkept, "it is down"),
            ("r0:values r0:fewer", &unkept, "they are apart, and differ"),
            ("r0:values r0:values", &None, "they are apart, and the restart may mend that"),
            ("r1:values r1:fewer+reconfigured", &unkept, "the other one lacks a tenant"),
            ("r1:values r1:values+reconfigured", &None, "that tenant had no values"),
            ("r1:values r1:dropped", &Some(Risk::Dropped("m-0".into())), "the other one is full"),
            ("r2:values r2:dropped r2:values", &None, "a third one is not"),
        ] {
            assert_eq!(&risks(words, &capacity())[0], expected, "{case}");
        }
    }

    #[test]
    fn a_new_daemon_needs_room_for_values_without_a_source() {
        for (words, max_keys, memory_bytes, field) in [
            ("r1:values r1:values", 7, 1_400, None),
            ("r1:values r1:values", 6, 1_400, Some("maxKeys")),
            ("r1:values r1:values", 7, 1_300, Some("values.memory")),
            ("r1:sourced r1:sourced", 1, 1, None),
        ] {
            let limits = ValueLimits { max_keys, memory_bytes, ..capacity().limits };
            for risk in risks(words, &Capacity { limits, has_static_peers: false }) {
                assert_eq!(risk.is_some(), field.is_some(), "{max_keys} keys, {memory_bytes} bytes");
                assert!(risk.zip(field).is_none_or(|(risk, field)| risk.to_string().contains(field)));
            }
        }
    }

    #[test]
    fn unready_daemons_may_go_together_only_if_a_ready_one_has_their_values() {
        for (words, is_at_risk) in [
            ("u2:values u2:values u2:values", true),
            ("u2:values u2:values r2:loading", true),
            ("u2:values u2:values r2:values", false),
            ("u2:sourced u2:sourced u2:sourced", false),
        ] {
            assert_eq!(risks(words, &capacity())[1].is_some(), is_at_risk, "{words}");
        }
    }

    #[test]
    fn a_static_peer_keeps_the_values_of_a_daemon_that_is_in_step_with_it() {
        let with_static_peers = Capacity { has_static_peers: true, ..capacity() };
        for (words, is_at_risk) in
            [("r1:values", false), ("r0:values", true), ("r1:stale", true), ("r1:values t", true)]
        {
            assert_eq!(risks(words, &with_static_peers)[0].is_some(), is_at_risk, "{words}");
        }
        assert!(risks("r1:values", &capacity())[0].is_some(), "that session is with a daemon that was scaled away");
    }
}
