//! A model of the mesh: one key whose highest version wins, reports that expire, and links that are cut.

use std::collections::BTreeMap;
use std::time::Duration;

use overlay_client::Version;

use crate::content::Revision;
use crate::report::Report;
use crate::status::tally::Tally;
use crate::timing::DEFAULT_REPORT_TTL;

pub(super) const KEY: &str = "conf";
/// A daemon that is cut off calls itself current for this long.
pub(super) const NOTICE_TIME: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Mesh {
    pub(super) now: Duration,
    versions: u64,
    /// Each value that has won, with its time.
    values: Vec<(Duration, Revision)>,
    /// Each report with the end of its lifetime.
    reports: BTreeMap<String, (Report, Duration)>,
    /// What a running `status --wait` knows.
    pub(super) wait: Tally,
}

impl Mesh {
    pub(super) fn advance(&mut self, now: Duration) {
        self.now = now;
        for (key, _) in self.reports.iter().filter(|(_, (_, expires))| *expires <= now) {
            self.wait.handle_expired(key);
        }
        self.reports.retain(|_, (_, expires)| *expires > now);
    }

    pub(super) fn take_version(&mut self) -> Version {
        self.versions += 1;
        format!("{:032x}", self.versions).parse().unwrap()
    }

    /// Returns whether the write has won.
    pub(super) fn write(&mut self, value: Revision) -> bool {
        let wins = self.value_at(self.now).is_none_or(|present| present.key_version < value.key_version);
        if wins {
            self.values.push((self.now, value));
            self.wait.handle_value(KEY, value);
        }
        wins
    }

    /// The value of a daemon that was cut off at this time.
    pub(super) fn value_at(&self, time: Duration) -> Option<Revision> {
        self.values.iter().rfind(|(written, _)| *written <= time).map(|(_, value)| *value)
    }

    pub(super) fn write_report(&mut self, key: &str, report: &Report) {
        let report = Report::decode(&serde_json::to_vec(report).unwrap()).unwrap();
        self.wait.handle_report(key, report.clone());
        self.reports.insert(key.to_owned(), (report, self.now + DEFAULT_REPORT_TTL));
    }

    pub(super) fn delete_report(&mut self, key: &str) {
        self.reports.remove(key);
        self.wait.handle_deleted(key);
    }

    pub(super) fn begin_wait(&mut self) {
        self.wait = Tally::default();
        self.wait.keep_silent_followers();
        self.reopen_watch();
    }

    pub(super) fn reopen_watch(&mut self) {
        self.wait.handle_new_watch();
        if let Some(value) = self.value_at(self.now) {
            self.wait.handle_value(KEY, value);
        }
        for (key, (report, _)) in &self.reports {
            self.wait.handle_report(key, report.clone());
        }
    }
}
