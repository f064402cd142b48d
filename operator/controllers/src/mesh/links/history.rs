//! Tells lasting trouble from that of a restart or a burst.
//!
//! The history is only in memory. While it is too short to tell, as after a restart of the operator, the status stays.

use std::collections::BTreeMap;
use std::time::Duration;

use overlay_api::resource::{Finding, OverlayNodeStatus};
use tokio::time::Instant;

use super::snapshot::{LinkReport, Snapshot};
use super::trouble::LinkTrouble;

/// Trouble is reported once the same daemon has shown it at every poll for this long. That outlasts a DNS cache of
/// 30 s, which can hide a replaced pod from its peers.
const LASTING: Duration = Duration::from_secs(60);
/// It also takes this many polls in a row. In a large mesh, or around an outage of the API server, two polls are far
/// enough apart to see two unrelated restarts.
const MIN_POLLS: u32 = 3;
/// Up to this part of the time, throttling is that of bursts. The alert `OverlayGossipThrottled` has the same threshold.
const BURST_TIME_RATIO: f64 = 0.5;

#[derive(Clone, Debug)]
enum Verdict {
    Absent,
    Lasting(Finding),
}

/// What the polls show. A kind of trouble has no entry while they can't tell.
#[derive(Clone, Debug, Default)]
pub(crate) struct Verdicts(BTreeMap<LinkTrouble, Verdict>);

impl Verdicts {
    /// Those of a mesh that is scaled to zero.
    pub(crate) fn all_absent() -> Self {
        Self(LinkTrouble::ALL.map(|trouble| (trouble, Verdict::Absent)).into())
    }

    /// The troubles of the status that follows `previous`, with their findings.
    pub(crate) fn troubles<'a>(
        &'a self,
        previous: Option<&'a OverlayNodeStatus>,
    ) -> BTreeMap<LinkTrouble, &'a Finding> {
        let with_finding = |trouble: LinkTrouble| match self.0.get(&trouble) {
            Some(Verdict::Absent) => None,
            Some(Verdict::Lasting(finding)) => Some((trouble, finding)),
            None => Some((trouble, previous?.finding(trouble.kind())?)),
        };
        let mut troubles: BTreeMap<_, _> = LinkTrouble::ALL.into_iter().filter_map(with_finding).collect();
        // The message of a partition names the missing links.
        if troubles.contains_key(&LinkTrouble::Partitioned) {
            troubles.remove(&LinkTrouble::LinksMissing);
        }
        troubles
    }
}

/// Consecutive polls at which a daemon has shown a trouble.
#[derive(Clone, Copy)]
struct Streak {
    since: Instant,
    polls: u32,
}

/// What earlier polls of one mesh have shown. It forgets a daemon that has not reported for [`LASTING`].
#[derive(Clone, Default)]
pub(crate) struct LinkHistory {
    streaks: BTreeMap<(LinkTrouble, String), Streak>,
    /// Since when a daemon that had a trouble has not reported. A restart may not end its trouble.
    awaited: BTreeMap<(LinkTrouble, String), Instant>,
    /// Since when no report has hinted at a trouble.
    clean_since: BTreeMap<LinkTrouble, Instant>,
    /// Since when each poll has lacked an answer.
    silent_since: Option<Instant>,
}

impl LinkHistory {
    /// Adds a poll, and judges the mesh.
    pub(crate) fn record(&mut self, snapshot: &Snapshot, now: Instant) -> Verdicts {
        let has_lasted = |since: Instant| now.duration_since(since) >= LASTING;
        // The silent daemon may be the one in trouble. But it must not keep a finding in the status for ever.
        self.silent_since = snapshot.has_silent_daemon.then(|| self.silent_since.unwrap_or(now));
        let awaits_answer = self.silent_since.is_some_and(|since| !has_lasted(since));

        let earlier = std::mem::take(&mut self.streaks);
        self.awaited.extend(earlier.keys().map(|key| (key.clone(), now)));
        self.awaited.retain(|(_, name), since| !snapshot.reports.contains_key(name) && !has_lasted(*since));

        let mut verdicts = Verdicts::default();
        for trouble in LinkTrouble::ALL {
            let mut lasting = Vec::new();
            let mut is_clean = true;
            for (name, report) in &snapshot.reports {
                let evidence = evidence(trouble, name, report, snapshot);
                is_clean &= evidence == Evidence::No;
                if evidence == Evidence::Yes {
                    let key = (trouble, name.clone());
                    let mut streak = earlier.get(&key).copied().unwrap_or(Streak { since: now, polls: 0 });
                    streak.polls = streak.polls.saturating_add(1);
                    self.streaks.insert(key, streak);
                    if has_lasted(streak.since) && streak.polls >= MIN_POLLS {
                        lasting.push(name.as_str());
                    }
                }
            }
            if !lasting.is_empty() {
                verdicts.0.insert(trouble, Verdict::Lasting(trouble.finding(&lasting, snapshot)));
            }
            if !is_clean {
                self.clean_since.remove(&trouble);
                continue;
            }

            let clean_since = *self.clean_since.entry(trouble).or_insert(now);
            let awaits_burst = trouble.comes_in_bursts() && !snapshot.reports.is_empty() && !has_lasted(clean_since);
            let awaits_restart = self.awaited.keys().any(|(awaited, _)| *awaited == trouble);
            if !awaits_answer && !awaits_burst && !awaits_restart {
                verdicts.0.insert(trouble, Verdict::Absent);
            }
        }
        verdicts
    }

    /// Whether a verdict needs another poll, even if no daemon runs.
    pub(crate) fn awaits_daemon(&self) -> bool {
        !self.awaited.is_empty()
    }
}

fn evidence(trouble: LinkTrouble, name: &str, report: &LinkReport, snapshot: &Snapshot) -> Evidence {
    let has_broken_link = snapshot.broken_links(report) > 0;
    match trouble {
        LinkTrouble::Partitioned if has_broken_link && report.connected == 0 => Evidence::Yes,
        // To a daemon, two pending pods look like a partition.
        LinkTrouble::Partitioned if report.is_in_partition => {
            if has_broken_link || snapshot.absent.is_empty() {
                Evidence::Yes
            } else {
                Evidence::No
            }
        }
        // In a rolling restart, each poll may find another new pod that has yet to connect. Such a pod is unready.
        LinkTrouble::LinksMissing if has_broken_link && snapshot.unready.contains(name) => Evidence::Unclear,
        LinkTrouble::LinksMissing if snapshot.broken_links(report) > snapshot.joining_peers(report) => Evidence::Yes,
        LinkTrouble::Lagging if report.is_behind => Evidence::Yes,
        LinkTrouble::Throttled if report.throttled_time > BURST_TIME_RATIO => Evidence::Yes,
        _ => Evidence::No,
    }
}

/// Whether one report shows a trouble.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Evidence {
    Yes,
    No,
    Unclear,
}
