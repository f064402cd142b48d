//! Compares the followers' reports with the values of their keys. Performs no I/O.
//!
//! A follower's report is a value under a key of its own, the *report key*, which names the follower. Inside the
//! report, `report.key` is the followed key.
//!
//! A missing report can hide a failure. For example, version B kills one of three pods, whose report then expires. The
//! other two reports would read "2 of 2 have applied B". So on request, the tally keeps such a *silent* follower as
//! pending, until the follower reports again or its report is deleted.

use std::collections::BTreeMap;

use super::key_status::{FollowerState, FollowerStatus, KeyStatus, Totals};
use crate::content::Revision;
use crate::report::{ApplyOutcome, Author, FORMAT, Report, is_superseded, shorten};

/// The most silent followers that are kept. Dropping the rest is safe: a single pending follower is enough to block a
/// caller that waits until all followers have applied a version.
const MAX_SILENT: usize = 10_000;
/// The reason that the status shows for a silent follower.
const SILENT: &str = "it has stopped reporting without having applied this";

/// The latest values and reports that a watch has delivered.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    /// The latest write of each followed key.
    values: BTreeMap<String, Revision>,
    /// By the key of the report.
    reports: BTreeMap<String, Report>,
    /// The last reports of followers that have fallen silent while they lagged.
    silent: BTreeMap<String, Report>,
    /// Zero unless the caller has asked to keep silent followers.
    max_silent: usize,
    /// A cache of each key's totals. A rollout updates every follower's report, so an updated report adjusts the cache
    /// in place. Any other change clears the cache.
    totals: BTreeMap<String, Totals>,
}

impl Tally {
    /// Turns on the keeping of silent followers. Without this call, a follower vanishes with its report.
    pub(crate) fn keep_silent_followers(&mut self) {
        self.max_silent = MAX_SILENT;
    }

    pub(crate) fn handle_value(&mut self, key: &str, value: Revision) {
        self.totals.clear();
        self.values.insert(key.to_owned(), value);
    }

    /// Stores a new or changed report. Its follower is no longer silent.
    pub(crate) fn handle_report(&mut self, report_key: &str, report: Report) {
        self.adjust_totals(report_key, &report);
        self.silent.remove(report_key);
        self.reports.insert(report_key.to_owned(), report);
    }

    /// Updates the cached totals for a report that is about to be stored.
    fn adjust_totals(&mut self, report_key: &str, report: &Report) {
        // A new follower, or one that now follows another key, changes who is counted. The totals must be recomputed.
        let Some(replaced) = self.reports.get(report_key).filter(|replaced| replaced.key == report.key) else {
            return self.totals.clear();
        };
        // As in `status_against`, a report counts unless its key is malformed or it is left over from an earlier token.
        let is_counted = Author::of_report_key(report_key).is_some() && !is_superseded(report_key, &self.reports);
        // Without a value, all followers are pending whatever they report.
        if is_counted
            && let Some(&value) = self.values.get(&report.key)
            && let Some(totals) = self.totals.get_mut(&report.key)
        {
            totals.handle_change(follower_state(&replaced.outcome, value), follower_state(&report.outcome, value));
        }
    }

    /// A value or a report was deleted. A follower deletes its report when it is stopped.
    pub(crate) fn handle_deleted(&mut self, key: &str) {
        let was_value = self.values.remove(key).is_some();
        let was_report = self.reports.remove(key).is_some();
        let was_silent = self.silent.remove(key).is_some();
        // The survey passes reports about other keys as deletions. Those must not clear the cache.
        if was_value || was_report || was_silent {
            self.totals.clear();
        }
    }

    /// A value or a report has reached the end of its lifetime. The follower of such a report may have been killed.
    pub(crate) fn handle_expired(&mut self, key: &str) {
        self.totals.clear();
        self.values.remove(key);
        if let Some(report) = self.reports.remove(key) {
            self.handle_silence(key.to_owned(), report);
        }
    }

    /// Treats all values and reports as expired. The new watch sends those that still exist again.
    ///
    /// The survey calls this when its watch was interrupted, or when the mesh has lost data. The values are cleared
    /// last, because `handle_silence` compares each report with them.
    pub(crate) fn handle_new_watch(&mut self) {
        self.totals.clear();
        for (report_key, report) in std::mem::take(&mut self.reports) {
            self.handle_silence(report_key, report);
        }
        self.values.clear();
    }

    /// Keeps a vanished report if its follower had not applied the key's value. If the key has no value, nobody lags.
    fn handle_silence(&mut self, report_key: String, report: Report) {
        let lags = |value: &Revision| follower_state(&report.outcome, *value) != FollowerState::Applied;
        if self.silent.len() < self.max_silent && self.values.get(&report.key).is_some_and(lags) {
            self.silent.insert(report_key, report);
        }
    }

    /// The totals of a key's status.
    pub(super) fn totals(&mut self, key: &str) -> Totals {
        if let Some(totals) = self.totals.get(key) {
            return *totals;
        }
        let totals = self.status_against(key, key).totals();
        self.totals.insert(key.to_owned(), totals);
        totals
    }

    /// Compares the followers of `key` with the value of `other`, which is `key` itself or a rollout's new version.
    pub(crate) fn status_against(&self, key: &str, other: &str) -> KeyStatus {
        let value = self.values.get(other).copied();
        let all_reports = self.reports.iter().chain(&self.silent);
        let mut reports: Vec<_> = all_reports.filter(|(_, report)| report.key == key).collect();
        // A follower with a new token may report under a new key. Its old report is then *superseded*, and would count
        // the follower twice.
        reports.retain(|(report_key, _)| !is_superseded(report_key, &self.reports));
        reports.sort_by_key(|(report_key, _)| *report_key);
        let mut followers = Vec::new();
        for (report_key, report) in reports {
            let Some(author) = Author::of_report_key(report_key) else { continue };
            followers.push(if self.silent.contains_key(report_key) {
                // Passing no value makes the silent follower pending, whatever its last report says.
                FollowerStatus { reason: Some(SILENT.to_owned()), ..follower_status(author, report, None) }
            } else {
                follower_status(author, report, value)
            });
        }
        let content = value.map(|value| value.content);
        KeyStatus {
            key: key.to_owned(),
            content,
            version: value.map(|value| value.key_version),
            doubt: None,
            followers,
        }
    }
}

/// The state of a follower with respect to one write.
///
/// A report counts only for the write that it names. If the key goes from A to B and back to A, an old report of A may
/// come from a follower that B has killed.
fn follower_state(outcome: &ApplyOutcome, value: Revision) -> FollowerState {
    // Reports of release 0.4 name no write, so only their hash is compared.
    let names_this_write =
        outcome.applied_version.as_ref().is_none_or(|version| *version == value.key_version.to_string());
    match &outcome.problem {
        Some(problem) if problem.refuses(value.key_version) => FollowerState::Refused,
        None if names_this_write && outcome.applied == Some(value.content) => FollowerState::Applied,
        // A follower that reports a problem with another write may have that write's files in place.
        _ => FollowerState::Pending,
    }
}

/// Turns a report into a follower's status. Without a `value`, the follower is pending.
fn follower_status(author: Author<'_>, report: &Report, value: Option<Revision>) -> FollowerStatus {
    let state = value.map_or(FollowerState::Pending, |value| follower_state(&report.outcome, value));
    let version = value.map(|value| value.key_version.to_string());
    // A problem with another write says nothing about this one.
    let problem = report.outcome.problem.as_ref().filter(|problem| Some(&problem.version) == version.as_ref());
    let reason = match report.format {
        FORMAT => problem.map(|problem| shorten(&problem.reason)),
        // Only the key is read from a report of an unknown format, so its follower stays pending.
        later => Some(format!("its report has the format {later}, which needs a later version of this program")),
    };
    FollowerStatus {
        name: author.name.to_owned(),
        application: author.application.to_owned(),
        state,
        content: report.outcome.applied,
        reason,
        answer: if state == FollowerState::Applied { report.confirmation } else { None },
        selection: report.selection,
    }
}

#[cfg(test)]
mod tests {
    use overlay_client::{ObjectName, REPORT_PREFIX};

    use super::*;
    use crate::report::{Problem, ProblemKind, SelectionReport};

    const KEYS: [&str; 2] = ["conf", "other"];

    fn revision(random: &mut fastrand::Rng) -> Revision {
        let number = random.u8(1..=2);
        Revision::new(format!("{number:032x}").parse().unwrap(), ObjectName([number; 32]))
    }

    fn report(random: &mut fastrand::Rng) -> Report {
        let applied = revision(random);
        let version = revision(random).key_version.to_string();
        let problem = random.bool().then(|| Problem { version, kind: ProblemKind::Refused, reason: String::new() });
        let applied_version = Some(applied.key_version.to_string());
        let outcome = ApplyOutcome { applied: Some(applied.content), applied_version, problem };
        let key = KEYS[usize::from(random.u8(..8) == 0)].to_owned();
        Report {
            format: FORMAT,
            key,
            outcome,
            selection: SelectionReport::default(),
            confirmation: None,
            since_ms: None,
        }
    }

    #[test]
    fn the_totals_are_always_those_of_the_status() {
        // The second supersedes the first, and the last has no author.
        let report_keys =
            ["app/a/1", "app//a/1", "app/b/1", "app//c/1", "d"].map(|key| format!("{REPORT_PREFIX}{key}"));
        let mut random = fastrand::Rng::with_seed(1);
        let mut tally = Tally::default();
        tally.keep_silent_followers();
        let mut adjustments = 0;
        for _ in 0..10_000 {
            let report_key = &report_keys[random.usize(..report_keys.len())];
            let before = tally.totals(KEYS[0]);
            match random.u8(..32) {
                0 => tally.handle_new_watch(),
                1 => tally.handle_deleted(KEYS[0]),
                2 => tally.handle_deleted(report_key),
                3..=4 => tally.handle_expired(report_key),
                5..=8 => tally.handle_value(KEYS[random.usize(..2)], revision(&mut random)),
                _ => tally.handle_report(report_key, report(&mut random)),
            }
            adjustments += usize::from(tally.totals.get(KEYS[0]).is_some_and(|after| *after != before));
            for key in KEYS {
                assert_eq!(tally.totals(key), tally.status_against(key, key).totals());
            }
        }
        assert!(adjustments > 100, "the totals were adjusted only {adjustments} times");
    }
}
