//! Keeps a copy of some keys and of their followers' reports.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use futures::FutureExt;
use overlay_client::{Change, ObjectName, Topic, TopicFilter, Unknown, Value, ValueError, ValueState, Values, Version};
use tokio::time::Instant;

use super::key_status::{FollowerState, FollowerStatus, KeyStatus};
use super::settling::Settling;
use crate::changes::{Changes, Event};
use crate::content::content_name;
use crate::report::{Author, FORMAT, ProblemKind, Report, report_keys, shorten};
use crate::retry::wait_until;

/// So many changes that have arrived are taken at once.
const MAX_BATCH: usize = 4_096;

/// Watches up to 63 keys and the reports of their followers, in one session. The mesh's room for reports bounds its memory.
///
/// Call [`Self::changed`] in a loop, and [`Self::status`] after each return. The token must allow to read the keys, and
/// [`report_keys`].
pub struct Survey {
    values: Values,
    watched: Vec<TopicFilter>,
    changes: Changes,
    copy: MeshCopy,
}

/// What the present watch has delivered.
#[derive(Default)]
struct MeshCopy {
    contents: BTreeMap<String, Content>,
    /// By the key of the report.
    reports: BTreeMap<String, Report>,
    /// None until all values have come.
    state: Option<ValueState>,
    /// Why the last watch has ended.
    interruption: Option<ValueError>,
    settling: Settling,
}

struct Content {
    name: ObjectName,
    version: Version,
}

impl Survey {
    /// A survey of these keys. It connects when it is first polled.
    ///
    /// # Errors
    /// There are more than 63 keys.
    pub fn new(values: Values, keys: &[Topic]) -> Result<Self, ValueError> {
        let reports = report_keys().parse().ok().filter(|_| keys.len() < 64);
        let reports = reports.ok_or_else(|| ValueError::Invalid("a survey has at most 63 keys".to_owned()))?;
        let watched: Vec<TopicFilter> = keys.iter().map(TopicFilter::from).chain([reports]).collect();
        let changes = Changes::new(values.clone(), watched.clone());
        Ok(Self { values, watched, changes, copy: MeshCopy::default() })
    }

    /// Waits until a status may have changed. Cancel safe.
    ///
    /// # Errors
    /// The token doesn't allow to read the keys or the reports.
    pub async fn changed(&mut self) -> Result<(), ValueError> {
        loop {
            let now = Instant::now();
            let settled_at = self.copy.settling.remaining(now).filter(|_| self.has_answer()).map(|rest| now + rest);
            let event = tokio::select! {
                event = self.changes.next() => event?,
                () = wait_until(settled_at) => return Ok(()),
            };
            self.handle_event(event);
            for _ in 0..MAX_BATCH {
                let Some(event) = self.changes.next().now_or_never() else { break };
                self.handle_event(event?);
            }
            if self.copy.state.is_some() || self.copy.interruption.is_some() {
                return Ok(());
            }
        }
    }

    /// Whether a daemon has sent all values. Until then, a status has only its `doubt`.
    #[must_use]
    pub fn has_answer(&self) -> bool {
        self.remembers_since().is_some()
    }

    fn remembers_since(&self) -> Option<SystemTime> {
        self.copy.state.as_ref()?.remembers_since()
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Change(Change::Set(value)) => self.handle_value(&value),
            Event::Change(Change::Removed(key)) => {
                self.copy.contents.remove(&key);
                self.copy.reports.remove(&key);
            }
            // An open watch keeps what the mesh has forgotten, and a new one does not.
            Event::Change(Change::State(state))
                if self.has_answer() && state.remembers_since() > self.remembers_since() =>
            {
                self.changes = Changes::new(self.values.clone(), self.watched.clone());
                self.copy = MeshCopy::default();
            }
            Event::Change(Change::State(state)) => {
                if let Some(since) =
                    state.remembers_since().and_then(|it| it.duration_since(SystemTime::UNIX_EPOCH).ok())
                {
                    self.copy.settling.handle_memory(since, Instant::now());
                }
                self.copy.state = Some(state);
            }
            Event::Change(_) => {}
            Event::Interrupted(error) => self.copy = MeshCopy { interruption: Some(error), ..MeshCopy::default() },
        }
    }

    fn handle_value(&mut self, value: &Value) {
        let written_ms = value.version().unix_ms();
        self.copy.settling.handle_time(Duration::from_millis(written_ms), Instant::now());
        if self.is_surveyed(value.key()) {
            let content = Content { name: content_name(value), version: value.version() };
            self.copy.contents.insert(value.key().to_owned(), content);
            return;
        }
        self.copy.reports.remove(value.key());
        let Some(report) = value.bytes().and_then(|content| Report::decode(&content)) else { return };
        self.copy.settling.handle_report(Duration::from_millis(report.since_ms.unwrap_or(written_ms)));
        if self.is_surveyed(&report.key) {
            self.copy.reports.insert(value.key().to_owned(), report);
        }
    }

    fn is_surveyed(&self, key: &str) -> bool {
        self.watched.iter().any(|watched| watched.as_str() == key)
    }

    /// The followers of one of the keys.
    #[must_use]
    pub fn status(&self, key: &Topic) -> KeyStatus {
        let content = self.copy.contents.get(key.as_str()).filter(|_| self.has_answer());
        let reports = self.copy.reports.iter().filter(|(_, report)| self.has_answer() && report.key == key.as_str());
        let followers = reports.filter_map(|(key, report)| Some(judge(Author::of_report_key(key)?, report, content)));
        let doubt = self.doubt(content);
        KeyStatus {
            key: key.to_string(),
            content: content.map(|it| it.name),
            version: content.map(|it| it.version),
            doubt,
            followers: followers.collect(),
        }
    }

    fn doubt(&self, content: Option<&Content>) -> Option<String> {
        let Some(state) = &self.copy.state else {
            return Some(
                self.copy.interruption.as_ref().map_or("no daemon has answered".to_owned(), ToString::to_string),
            );
        };
        if let Some(doubt) = state.doubt() {
            return Some(doubt.to_string());
        }
        if let Some(unknown) = state.unknown().filter(|unknown| content.is_none() || **unknown == Unknown::Full) {
            return Some(unknown.to_string());
        }
        let is_settling = content.is_some() && self.copy.settling.remaining(Instant::now()).is_some();
        is_settling.then(|| "the mesh has just started or forgotten, so followers may not have reported yet".to_owned())
    }
}

/// A follower counts only for the content that it names, and a problem only for the version that it names.
fn judge(author: Author<'_>, report: &Report, content: Option<&Content>) -> FollowerStatus {
    let applied = report.outcome.applied;
    let problem =
        report.outcome.problem.as_ref().filter(|it| content.is_some_and(|now| now.version.to_string() == it.version));
    let state = match problem {
        Some(problem) if problem.kind == ProblemKind::Refused => FollowerState::Refused,
        // With a problem for another version, that one may be in place.
        _ if report.outcome.problem.is_some() => FollowerState::Pending,
        _ if content.is_some_and(|content| Some(content.name) == applied) => FollowerState::Applied,
        _ => FollowerState::Pending,
    };
    let reason = match report.format {
        FORMAT => problem.map(|problem| shorten(&problem.reason)),
        later => Some(format!("its report has the format {later}, which needs a later version of this program")),
    };
    let Author { application, name } = author;
    FollowerStatus { name: name.to_owned(), application: application.to_owned(), state, content: applied, reason }
}

impl std::fmt::Debug for Survey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Survey").field("watched", &self.watched).finish_non_exhaustive()
    }
}
