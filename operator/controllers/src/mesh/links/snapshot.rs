//! The links of a mesh at one poll.
//!
//! Metrics name a daemon's configured peers, but only count the connected ones. A link has two ends, so the counts of
//! those peers narrow down which are missing.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::daemon_admin::daemon_metrics::DaemonMetrics;
use overlay_protocol::config::MAX_PEERS;
use overlay_protocol::counts::Cause;
use overlay_protocol::report::metric_names;

use crate::problem::truncate;

/// The longest name of a peer. A pod may run any image, so longer ones are cut.
const MAX_NAME_BYTES: usize = 63;

/// What a daemon says about its links.
#[derive(Clone, Debug)]
pub(crate) struct LinkReport {
    /// The names of its configured peers.
    pub(super) peers: Vec<String>,
    /// The number of peers with a working session.
    pub(super) connected: usize,
    /// Daemons that it can't reach, even through others, may be accepting messages.
    pub(super) is_in_partition: bool,
    /// It lacks messages that it has heard of.
    pub(super) is_behind: bool,
    /// The part of the last minute in which it has throttled, or had a link at the cap.
    pub(super) throttled_time: f64,
}

impl LinkReport {
    /// None if a metric is missing.
    pub(crate) fn parse(metrics: DaemonMetrics<'_>) -> Option<Self> {
        let has_cause = |cause: Cause| {
            metrics.value_with(metric_names::NOT_CURRENT, metric_names::REASON_LABEL, cause.label()) == Some(1)
        };
        let peers = metrics.label_values(metric_names::INFLIGHT, metric_names::PEER_LABEL);
        let peers = peers.filter(|peer| *peer != metric_names::OTHER_PEER);
        Some(Self {
            peers: peers.take(MAX_PEERS).map(|peer| truncate(peer.to_owned(), MAX_NAME_BYTES)).collect(),
            connected: metrics.value(metric_names::PEERS_CONNECTED)?.try_into().ok()?,
            is_in_partition: has_cause(Cause::Partition),
            is_behind: has_cause(Cause::Behind),
            throttled_time: metrics.ratio(metric_names::GOSSIP_THROTTLED_TIME_RATIO)?,
        })
    }

    fn missing(&self) -> usize {
        self.peers.len().saturating_sub(self.connected)
    }
}

/// The result of one poll.
#[derive(Default)]
pub(crate) struct Snapshot {
    /// By the name of the daemon. Stopping daemons are left out.
    pub reports: BTreeMap<String, LinkReport>,
    /// The replicas that have not started, are stopping, or have been removed. Missing them is no trouble of a link.
    pub absent: BTreeSet<String>,
    /// The running replicas that are not ready.
    pub unready: BTreeSet<String>,
    /// The names in `spec.peers.static`.
    pub static_peers: BTreeSet<String>,
    /// Whether a running daemon has not answered.
    pub has_silent_daemon: bool,
}

impl Snapshot {
    /// Counts each reported peer as absent that is named like a replica of `mesh`, unless it is running or static. After
    /// a scale-down, a daemon lists deleted pods until it has reloaded its peers file.
    pub(crate) fn add_removed_replicas(&mut self, mesh: &str, is_running_or_static: impl Fn(&str) -> bool) {
        let prefix = format!("{mesh}-");
        for peer in self.reports.values().flat_map(|report| &report.peers) {
            let is_replica = peer.strip_prefix(&prefix).is_some_and(|ordinal| ordinal.parse::<u32>().is_ok());
            if is_replica && !is_running_or_static(peer) {
                self.absent.insert(peer.clone());
            }
        }
    }

    /// Whether any daemon reports a partition.
    pub(crate) fn has_partition(&self) -> bool {
        self.reports.values().any(|report| report.is_in_partition)
    }

    /// How many of a daemon's peers are unready, and may have yet to connect.
    pub(super) fn joining_peers(&self, report: &LinkReport) -> usize {
        report.peers.iter().filter(|peer| self.unready.contains(*peer) && self.may_miss_peers(peer)).count()
    }

    fn may_miss_peers(&self, name: &str) -> bool {
        self.reports.get(name).is_none_or(|report| self.broken_links(report) > 0)
    }

    /// How many peers a daemon misses, apart from absent replicas.
    pub(super) fn broken_links(&self, report: &LinkReport) -> usize {
        let absent = report.peers.iter().filter(|peer| self.absent.contains(*peer));
        report.missing().saturating_sub(absent.count())
    }

    /// The peers at which a daemon's broken links may end.
    pub(super) fn suspects<'a>(&self, report: &'a LinkReport) -> Vec<&'a str> {
        let broken = self.broken_links(report);
        let running = report.peers.iter().map(String::as_str).filter(|peer| !self.absent.contains(*peer));
        let is_isolated = |peer: &&str| self.reports.get(*peer).is_some_and(|other| other.connected == 0);

        let isolated: Vec<_> = running.clone().filter(is_isolated).collect();
        if isolated.len() == broken {
            return isolated;
        }
        let incomplete: Vec<_> = running.clone().filter(|peer| self.may_miss_peers(peer)).collect();
        // The two ends of a link disagree until both have noticed that it is broken.
        if incomplete.len() < broken { running.collect() } else { incomplete }
    }

    /// Whether the counts fit a static peer that is off, which every daemon would miss.
    pub(super) fn may_miss_static_peer(&self) -> bool {
        self.reports.values().all(|report| {
            self.broken_links(report) > 0 && self.suspects(report).iter().any(|peer| self.static_peers.contains(*peer))
        })
    }

    /// Whether every daemon has all of its links, some of which lead to static peers.
    pub(super) fn is_whole_with_static_peers(&self) -> bool {
        !self.static_peers.is_empty() && self.reports.values().all(|report| report.missing() == 0)
    }

    /// The peers that didn't answer this poll, if they alone can explain the broken links of every daemon. An absent
    /// static peer looks like that, since each replica misses it.
    pub(super) fn common_suspects(&self) -> Option<Vec<&str>> {
        let first = self.reports.values().next()?;
        let unknown = |peer: &&String| !self.reports.contains_key(*peer) && !self.absent.contains(*peer);
        let common: Vec<&String> = first.peers.iter().filter(unknown).collect();
        let is_explained = |report: &LinkReport| {
            (1..=common.len()).contains(&self.broken_links(report))
                && common.iter().all(|peer| report.peers.contains(peer))
        };
        self.reports.values().all(is_explained).then(|| common.iter().map(|peer| peer.as_str()).collect())
    }
}
