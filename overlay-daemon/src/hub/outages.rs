//! Logs missing peers and doubt. Every start, restart and scaling causes both for a moment, so they are information at
//! first, and a warning once they have lasted. A loss of values or a lack of memory is a warning at once.

use std::collections::BTreeMap;

use overlay_core::daemon::PeerProblem;
use overlay_protocol::counts::Cause;
use overlay_protocol::time::Millis;

/// How long an outage lasts before it is a warning. A pod is replaced sooner, also behind a DNS cache of 30 s.
const WARN_AFTER_MS: u64 = 60_000;

/// Something that has been wrong without a pause, with its latest cause.
#[derive(Debug)]
struct Outage<C> {
    cause: C,
    /// None once the warning is logged.
    warn_at: Option<Millis>,
}

impl<C> Outage<C> {
    /// Continues an outage with another cause, or begins one.
    fn after(previous: Option<Self>, cause: C, now: Millis) -> Self {
        Self { cause, warn_at: previous.map_or(Some(now.after(WARN_AFTER_MS)), |outage| outage.warn_at) }
    }

    /// The cause, the first time that the outage has lasted long enough.
    fn poll_warning(&mut self, now: Millis) -> Option<&C> {
        self.warn_at.take_if(|at| *at <= now).map(|_| &self.cause)
    }
}

/// The outages of this daemon: at most one for each configured peer, and its doubt.
#[derive(Debug, Default)]
pub(super) struct Outages {
    peers: BTreeMap<String, Outage<String>>,
    doubt: Option<Outage<Cause>>,
    value_losses: u64,
    /// The sessions without memory that the log has mentioned, and when it may mention further ones.
    logged_refusals: u64,
    log_refusals_at: Millis,
}

impl Outages {
    /// Logs a problem with a peer. The core reports each kind once, until the peer is ready again.
    pub(super) fn handle_problem(&mut self, peer: &str, problem: &PeerProblem, now: Millis) {
        let reason = problem.to_string();
        match problem {
            PeerProblem::CertificateRefused(error) => {
                return tracing::warn!(peer, error, "cannot connect to peer, will keep trying");
            }
            PeerProblem::Unreachable(error) => tracing::info!(peer, error, "cannot connect to peer, will keep trying"),
            PeerProblem::SessionEnded(_) => tracing::info!(peer, reason, "lost the session with peer"),
            _ if problem.is_routine() => tracing::info!(peer, reason, "peer and this daemon cannot exchange messages"),
            _ => return tracing::warn!(peer, reason, "peer and this daemon cannot exchange messages"),
        }
        let outage = Outage::after(self.peers.remove(peer), reason, now);
        self.peers.insert(peer.to_owned(), outage);
    }

    /// Ends the outages of peers that are back, or no longer configured.
    pub(super) fn retain_peers(&mut self, is_missing: impl Fn(&str) -> bool) {
        self.peers.retain(|peer, _| is_missing(peer));
    }

    /// Logs that the daemon is current, or why it is not.
    pub(super) fn handle_doubt(&mut self, doubt: Option<Cause>, now: Millis) {
        match doubt {
            None => tracing::info!("the daemon is current"),
            Some(cause) => tracing::info!(reason = cause.label(), detail = cause.detail(), "the daemon is not current"),
        }
        let previous = self.doubt.take();
        self.doubt = doubt.map(|cause| Outage::after(previous, cause, now));
    }

    /// Takes how often the daemon has found that writes may be lost.
    pub(super) fn handle_value_losses(&mut self, total: u64) {
        if std::mem::replace(&mut self.value_losses, total) < total {
            tracing::warn!(
                "recent writes of values may have ended with their daemons: sources must fill their prefixes again"
            );
        }
    }

    /// Takes how many sessions were refused for lack of memory, and logs new ones at most once a minute.
    pub(super) fn handle_memory_refusals(&mut self, total: u64, now: Millis) {
        if total > self.logged_refusals && now >= self.log_refusals_at {
            tracing::warn!(
                refused = total - self.logged_refusals,
                "sessions are refused, because the daemon's memory is used up: raise overlay.memory_bytes \
                 (spec.limits.memory) and the container's limit, or add daemons"
            );
            self.logged_refusals = total;
            self.log_refusals_at = now.after(WARN_AFTER_MS);
        }
    }

    /// Logs the warnings that are due.
    pub(super) fn handle_timeout(&mut self, now: Millis) {
        for (peer, outage) in &mut self.peers {
            if let Some(reason) = outage.poll_warning(now) {
                tracing::warn!(peer, reason, "a peer has been missing for a minute");
            }
        }
        if let Some(cause) = self.doubt.as_mut().and_then(|outage| outage.poll_warning(now)) {
            let reason = cause.label();
            let detail = cause.detail();
            tracing::warn!(reason, detail, "the daemon has not been current for a minute");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_outage_that_lasts_is_a_warning_and_only_once() {
        let mut outages = Outages::default();
        for (at, doubt, warning) in [
            (0, Some(Cause::Partition), None),
            (20, None, None),
            (70_000, Some(Cause::Isolated), None),
            (100_000, Some(Cause::Partition), None),
            (130_000, Some(Cause::Partition), Some(Cause::Partition)),
            (200_000, Some(Cause::Behind), None),
        ] {
            outages.handle_doubt(doubt, Millis(at));
            let due = outages.doubt.as_mut().and_then(|outage| outage.poll_warning(Millis(at)));
            assert_eq!(due.copied(), warning, "at {at}");
        }
    }
}
