//! Decides whether a daemon's values are current.
//!
//! [`Evidence`] has the findings, and [`doubt`] is the only place that combines them. `promise` adds up their timers.
//!
//! Gossip and values use the same causes of doubt. `Behind` means late messages for gossip, and late writes for values.

use overlay_protocol::counts::Cause;
use overlay_protocol::doubt::Doubt;

/// What a daemon knows about the writes that it may lack.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Evidence {
    /// Why gossip may lack messages, or None if gossip is current. A write, like a message, is confirmed once two
    /// daemons have it. If gossip finds that two such daemons may be out of reach, writes may be missing too.
    pub(crate) gossip_cause: Option<Cause>,
    /// The daemon has got the entries of its peers since it started.
    pub(crate) is_loaded: bool,
    /// The entries of the whole mesh have arrived since the last partition or start.
    pub(crate) has_caught_up: bool,
    /// The daemon has the writes that gossip had announced 5 s ago. See `write_counts`.
    ///
    /// An announcement may itself have waited in a slow link, so it can be older than it seems. It is only known to be
    /// newer than the last ping that the link had answered. So gossip also gives each announced write a deadline that
    /// counts from that ping. This field is also false if a write is still missing at its deadline.
    pub(crate) has_announced_writes: bool,
    /// Some peer has had more entries to send for over 5 s, so its link does not keep up with the writes.
    /// `has_announced_writes` may not show that, because announcements can wait behind the entries in the network.
    pub(crate) has_lagging_link: bool,
    /// Every connected peer is out of memory, and passes on only some of the entries that it gets.
    pub(crate) has_only_full_peers: bool,
}

/// Why a part of the mesh may be *hidden* from the daemon, so that it does not even hear of the writes there. None if
/// the daemon has loaded its peers' entries, and gossip reaches the whole mesh.
///
/// `Replica::review` calls this too. While there is such a cause, the replica restarts its catch-up, and does not
/// declare any missing write lost.
pub(crate) fn hidden_by(gossip_cause: Option<Cause>, is_loaded: bool) -> Option<Cause> {
    match gossip_cause {
        // Gossip is behind if it lacks messages, which says nothing about values.
        None | Some(Cause::Behind) if is_loaded => None,
        // Gossip reaches the mesh, but the entries from before the daemon's start have not all arrived.
        None | Some(Cause::Behind) => Some(Cause::Starting),
        // With any other cause, gossip can't vouch for the whole mesh.
        Some(cause) => Some(cause),
    }
}

/// Why the values are not current, or None if they are. `previous` is the result of the last call, and
/// `unix_ms` is the present time.
pub(crate) fn doubt(evidence: Evidence, previous: Option<Doubt>, unix_ms: u64) -> Option<Doubt> {
    let cause = if let Some(cause) = hidden_by(evidence.gossip_cause, evidence.is_loaded) {
        cause
    } else if !evidence.has_caught_up {
        // Readers keep seeing the original cause, such as a partition, until the daemon has recovered from it.
        previous.map_or(Cause::Behind, |doubt| doubt.cause)
    } else if !evidence.has_announced_writes || evidence.has_lagging_link || evidence.has_only_full_peers {
        Cause::Behind
    } else {
        return None;
    };
    // A doubt keeps its start when its cause changes, since the daemon has not been current in between.
    let since_unix_ms = previous.map_or(unix_ms, |doubt| doubt.since_unix_ms);
    Some(Doubt { cause, since_unix_ms })
}

#[cfg(test)]
mod tests {
    use overlay_protocol::counts::Cause::{Behind, Isolated, Partition, Starting};

    use super::*;

    const HEALTHY: Evidence = Evidence {
        gossip_cause: None,
        is_loaded: true,
        has_caught_up: true,
        has_announced_writes: true,
        has_lagging_link: false,
        has_only_full_peers: false,
    };

    #[test]
    fn each_finding_alone_is_a_cause_for_doubt() {
        let gossip = |cause| Evidence { gossip_cause: Some(cause), ..HEALTHY };
        for (case, evidence, expected) in [
            ("nothing is wrong", HEALTHY, None),
            ("gossip only lacks messages", gossip(Behind), None),
            ("gossip sees a partition", gossip(Partition), Some(Partition)),
            ("the daemon is loading", Evidence { is_loaded: false, ..HEALTHY }, Some(Starting)),
            ("it is loading and lacks messages", Evidence { is_loaded: false, ..gossip(Behind) }, Some(Starting)),
            ("it is loading and has no peer", Evidence { is_loaded: false, ..gossip(Isolated) }, Some(Isolated)),
            ("it is catching up", Evidence { has_caught_up: false, ..HEALTHY }, Some(Behind)),
            ("a write is overdue", Evidence { has_announced_writes: false, ..HEALTHY }, Some(Behind)),
            ("a link lags", Evidence { has_lagging_link: true, ..HEALTHY }, Some(Behind)),
            ("all peers are full", Evidence { has_only_full_peers: true, ..HEALTHY }, Some(Behind)),
        ] {
            let expected = expected.map(|cause| Doubt { cause, since_unix_ms: 9_000 });
            assert_eq!(doubt(evidence, None, 9_000), expected, "{case}");
        }
    }

    #[test]
    fn a_doubt_keeps_its_start_and_keeps_its_cause_while_the_daemon_catches_up() {
        let previous = Some(Doubt { cause: Partition, since_unix_ms: 1_000 });
        let catching_up = Evidence { has_caught_up: false, ..HEALTHY };
        for (case, evidence, expected) in [
            ("it is catching up", catching_up, Some(Partition)),
            ("a link lags meanwhile", Evidence { has_lagging_link: true, ..catching_up }, Some(Partition)),
            ("it loses its peers meanwhile", Evidence { gossip_cause: Some(Isolated), ..catching_up }, Some(Isolated)),
            ("it has caught up, and a link lags", Evidence { has_lagging_link: true, ..HEALTHY }, Some(Behind)),
            ("it has caught up", HEALTHY, None),
        ] {
            let expected = expected.map(|cause| Doubt { cause, since_unix_ms: 1_000 });
            assert_eq!(doubt(evidence, previous, 9_000), expected, "{case}");
        }
    }
}
