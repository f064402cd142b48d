//! The value in which a follower says what it has applied.

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

use overlay_client::{ObjectName, REPORT_PREFIX, Topic, TopicFilter, Version, decode_claims};
use serde::{Deserialize, Serialize};

use crate::content::short_name;

/// For how long a follower counts after its last report.
pub const DEFAULT_REPORT_TTL: Duration = Duration::from_secs(60);
/// The version of [`Report`]. Members may be added without a new one.
pub(crate) const FORMAT: u32 = 1;
/// The application of a follower whose token names none.
const DEFAULT_APPLICATION: &str = "default";
/// The longest name of a follower in a report. That of a host is never longer.
const MAX_NAME_BYTES: usize = 63;
/// Even with the longest key, and with every character escaped, a report then stays within the daemon's 2 KiB.
const MAX_REASON_BYTES: usize = 400;
/// So much of a long reason's beginning is kept. The rest is its end, where programs sum up.
const REASON_HEAD_BYTES: usize = 150;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) format: u32,
    /// The key that is followed.
    pub(crate) key: String,
    #[serde(flatten)]
    pub(crate) outcome: ApplyOutcome,
    #[serde(flatten)]
    pub(crate) guidance: Guidance,
    /// How much its `applied` says about the program. Version 0.4 does not tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) answer: Option<Answer>,
    /// The mesh's time of the follower's first report since the mesh last lost data. That report itself has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) since_ms: Option<u64>,
}

/// What a follower tells the operator about its sources.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guidance {
    /// None if it obeys no targets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub targets: Option<Targets>,
    /// The content that its original had at the pod's start. A mount with `subPath` still has that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub initial: Option<ObjectName>,
    /// The pod's first version, which its init containers have read. None if that is `initial`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first: Option<ObjectName>,
    /// The version that the pod of an unlisted template has in place of the stable one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pinned: Option<ObjectName>,
    /// The stable version according to the last target. An operator that has lost its state learns it from here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stable: Option<ObjectName>,
    /// The version that was rolled back, according to the same target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed: Option<ObjectName>,
}

/// Whether a follower has heard a target since its watch became current.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Targets {
    /// It has.
    Heard,
    /// It has not, so it may have missed a change.
    #[serde(other)]
    Awaited,
}

/// What a program has said to a version that counts as applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Answer {
    /// It has answered a POST with 2xx.
    Accepted,
    /// It has got a signal, or the command that tells it has succeeded. A program can't refuse a signal.
    Told,
    /// Nobody has told it, so it could not have refused.
    #[serde(other)]
    Unasked,
}

/// What a follower has achieved.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ApplyOutcome {
    /// The last content that was in place, and that the program has accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) applied: Option<ObjectName>,
    /// The version of the key for which that content was in place and intact. It is empty if there is none, and only the
    /// reports of version 0.4 lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) applied_version: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) problem: Option<Problem>,
}

/// Why a follower has not applied a value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Problem {
    /// The value's version. Content that is set again gets another attempt, so an old refusal must not count for it.
    pub(crate) version: String,
    pub(crate) kind: ProblemKind,
    pub(crate) reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ProblemKind {
    Refused,
    /// The follower expects the problem to pass.
    #[serde(other)]
    Pending,
}

impl Problem {
    pub(crate) fn refuses(&self, version: Version) -> bool {
        self.kind == ProblemKind::Refused && self.version == version.to_string()
    }
}

impl Report {
    /// None if the content is no report. Of a later format, only the key is read.
    pub(crate) fn decode(content: &[u8]) -> Option<Self> {
        #[derive(Deserialize)]
        struct Head {
            format: u32,
            key: String,
        }
        let Head { format, key } = serde_json::from_slice(content).ok()?;
        if format != FORMAT {
            return Some(Self { format, key, ..Self::default() });
        }
        serde_json::from_slice(content).ok()
    }
}

/// Makes one short line of a reason.
pub(crate) fn shorten(reason: &str) -> String {
    let words = reason.split(|it: char| it.is_whitespace() || it.is_control()).filter(|word| !word.is_empty());
    let line = words.collect::<Vec<_>>().join(" ");
    if line.len() <= MAX_REASON_BYTES {
        return line;
    }
    let tail_start = line.len() - (MAX_REASON_BYTES - REASON_HEAD_BYTES);
    let head = (0..=REASON_HEAD_BYTES).rev().find_map(|end| line.get(..end)).unwrap_or_default();
    let tail = (tail_start..line.len()).find_map(|start| line.get(start..)).unwrap_or_default();
    format!("{head} … {tail}")
}

/// All reports. Whoever asks for a status needs the right to read them.
#[must_use]
pub fn report_keys() -> String {
    format!("{REPORT_PREFIX}*")
}

/// The entry of `values.write` that lets the followers of an application report.
#[must_use]
pub fn report_right(application: &str) -> String {
    format!("{REPORT_PREFIX}{application}/*")
}

/// The same for an application such as `billing`, whose [`report_right`] would include that of `billing/audit`. No name has
/// an empty segment. Followers of every version take their prefix from the token, and readers drop the extra slash.
#[must_use]
pub fn narrow_report_right(application: &str) -> String {
    format!("{REPORT_PREFIX}{application}//*")
}

/// Whether a report's author has moved on to a [`narrow_report_right`]. The report is then left over from its previous token.
pub(crate) fn is_superseded<T>(report_key: &str, reports: &BTreeMap<String, T>) -> bool {
    let Some(Author { application, name }) = Author::of_report_key(report_key) else { return false };
    let narrow = format!("{REPORT_PREFIX}{application}//{name}/");
    let next = reports.range(narrow.clone()..).next();
    !report_key.starts_with(&narrow) && next.is_some_and(|(key, _)| key.starts_with(&narrow))
}

/// The name under which a follower reports. A pod's name may be too long for a key, so a long one ends with its hash.
#[must_use]
pub fn follower_name(name: &str) -> String {
    if name.len() <= MAX_NAME_BYTES {
        return name.to_owned();
    }
    let hash = short_name(ObjectName::of(name.as_bytes()));
    let head = (0..MAX_NAME_BYTES - hash.len()).rev().find_map(|end| name.get(..end)).unwrap_or_default();
    format!("{head}-{hash}")
}

/// The application for which a token may report. Only the daemon verifies the token.
pub(crate) fn application_of(token: &[u8]) -> String {
    #[derive(Default, Deserialize)]
    struct Claims {
        #[serde(default)]
        write: Vec<TopicFilter>,
    }
    let claims: Claims = decode_claims(token).unwrap_or_default();
    let named = claims.write.iter().find_map(|keys| keys.as_str().strip_prefix(REPORT_PREFIX)?.strip_suffix("/*"));
    named.unwrap_or(DEFAULT_APPLICATION).to_owned()
}

/// Who has written a report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Author<'a> {
    pub(crate) application: &'a str,
    pub(crate) name: &'a str,
}

impl<'a> Author<'a> {
    /// The key of its report. A follower that restarts gets the same one, and one with another key or path does not.
    pub(crate) fn report_key(self, key: &Topic, path: &Path) -> Option<Topic> {
        let subject = [key.as_str().as_bytes(), path.as_os_str().as_bytes()].join(&0);
        let suffix = short_name(ObjectName::of(&subject));
        format!("{REPORT_PREFIX}{}/{}/{suffix}", self.application, self.name).parse().ok()
    }

    pub(crate) fn of_report_key(report_key: &'a str) -> Option<Self> {
        let (author, _suffix) = report_key.strip_prefix(REPORT_PREFIX)?.rsplit_once('/')?;
        let (application, name) = author.rsplit_once('/')?;
        Some(Self { application: application.strip_suffix('/').unwrap_or(application), name })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_report_fits_and_keeps_both_ends_of_its_reason() {
        let reason = shorten(&format!("first\n\x1b{}é last\n", "\"".repeat(5_000)));
        assert!(reason.starts_with("first \"") && reason.ends_with("é last"), "{reason}");
        let problem = Problem { version: "0".repeat(32), kind: ProblemKind::Refused, reason };
        let outcome = ApplyOutcome {
            applied: Some(ObjectName::of(b"")),
            applied_version: Some("0".repeat(32)),
            problem: Some(problem),
        };
        let name = Some(ObjectName::of(b""));
        let report = Report {
            format: FORMAT,
            key: "\"".repeat(255),
            outcome,
            guidance: Guidance {
                targets: Some(Targets::Awaited),
                initial: name,
                first: name,
                pinned: name,
                stable: name,
                failed: name,
            },
            answer: Some(Answer::Accepted),
            since_ms: Some(u64::MAX),
        };
        let encoded = serde_json::to_vec(&report).unwrap();
        assert!(encoded.len() <= 2_048);
        assert_eq!(Report::decode(&encoded), Some(report));
    }

    #[test]
    fn a_later_format_claims_no_content() {
        let later = format!(r#"{{"format": 2, "key": "conf", "applied": "{}"}}"#, ObjectName::of(b""));
        assert_eq!(Report::decode(later.as_bytes()).unwrap().outcome, ApplyOutcome::default());
    }

    #[test]
    fn a_follower_counts_once_while_its_right_is_narrowed() {
        let cases = [
            ("billing//a/0", "billing", false),
            ("billing/a/0", "billing", true),
            ("billing/b/0", "billing", false),
            ("billing/audit/a/0", "billing/audit", false),
        ];
        let reports = BTreeMap::from(
            cases.map(|(key, application, is_old)| (format!("{REPORT_PREFIX}{key}"), (application, is_old))),
        );
        for (key, expected) in &reports {
            let author = Author::of_report_key(key).unwrap();
            assert_eq!((author.application, is_superseded(key, &reports)), *expected, "{key}");
        }
    }
}
