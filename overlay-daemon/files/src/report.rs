//! The *report*: a value in which a follower says which version it has applied.
//!
//! A pipeline must know whether a change has arrived, but it can't reach the pods. So each follower writes a small JSON
//! value to `APPLICATION/NAME/HASH` under [`REPORT_PREFIX`], and `value status` and the operator read these values. For
//! example, the pod `web-0` reports that it still has version A of `conf`, and that nginx has refused version B.
//!
//! A report expires unless its follower renews it. Followers and readers of different releases run side by side, so
//! readers must allow for missing and unknown members.

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use overlay_client::{ObjectName, REPORT_PREFIX, Topic, TopicFilter, Version, decode_claims};
use serde::{Deserialize, Serialize};

use crate::content::short_name;

/// The format number of [`Report`]. Adding a member does not change the number.
pub(crate) const FORMAT: u32 = 1;
/// The application of a follower whose token names none.
const DEFAULT_APPLICATION: &str = "default";
/// The longest follower name in a report's key. A host name always fits.
const MAX_NAME_BYTES: usize = 63;
/// The limit for a reason. It keeps a report within the daemon's 2 KiB, even with the longest key and every character
/// escaped.
const MAX_REASON_BYTES: usize = 400;
/// The bytes kept from the start of a long reason. The remaining bytes come from the end, where programs sum up.
const REASON_HEAD_BYTES: usize = 150;

/// The JSON of a report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) format: u32,
    /// The key that is followed.
    pub(crate) key: String,
    #[serde(flatten)]
    pub(crate) outcome: ApplyOutcome,
    #[serde(flatten)]
    pub(crate) selection: SelectionReport,
    /// How strongly the program confirms an applied version. Followers of release 0.4 omit this.
    #[serde(rename = "answer", default, skip_serializing_if = "Option::is_none")]
    pub(crate) confirmation: Option<ConfirmationKind>,
    /// When the follower first reported since the mesh last lost data, by the mesh's clock. None in that first report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) since_ms: Option<u64>,
}

/// The part of a report that is meant for the operator: the follower's knowledge of targets and of the kubelet's
/// volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SelectionReport {
    /// None if the follower's token grants no targets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub targets: Option<Targets>,
    /// The version in the kubelet's volume at the pod's start. A mount with `subPath` still has that version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub initial: Option<ObjectName>,
    /// The pod's first version, which its init containers have read. None if that is `initial`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first: Option<ObjectName>,
    /// The version that this pod keeps instead of the stable version. See [`crate::target::TemplateList`].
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
    /// The follower has received a target.
    Heard,
    /// The follower still waits for a target, so it may have missed a change.
    #[serde(other)]
    Awaited,
}

/// How the program has confirmed an applied version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ConfirmationKind {
    /// The program has answered a POST with 2xx.
    Accepted,
    /// The signal was sent, or the reload command has succeeded. A program can't refuse a signal.
    Told,
    /// The follower does not notify the program, so the program had no chance to refuse.
    #[serde(other)]
    Unasked,
}

/// The result of a follower's attempts to apply the key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ApplyOutcome {
    /// The hash of the last version that was installed, and that the program has accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) applied: Option<ObjectName>,
    /// The [`Version`] of the write for which those files were in place and intact. Empty if there is no such write.
    /// None only in reports of release 0.4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) applied_version: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) problem: Option<Problem>,
}

/// Why a follower has not applied a value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Problem {
    /// The [`Version`] of the write. Files that are set again get another attempt, so an old refusal must not count for
    /// them.
    pub(crate) version: String,
    pub(crate) kind: ProblemKind,
    pub(crate) reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ProblemKind {
    /// The version is bad, or the volume can't store it. A wait fails.
    Refused,
    /// The follower expects the problem to pass.
    #[serde(other)]
    Pending,
}

impl Problem {
    /// Whether this problem is a refusal of exactly this write.
    pub(crate) fn refuses(&self, version: Version) -> bool {
        self.kind == ProblemKind::Refused && self.version == version.to_string()
    }
}

impl Report {
    /// Parses a report, or returns None for any other value. If the format is unknown, only the key is read.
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

/// Turns a reason into one line, and cuts out the middle if the line is too long.
pub(crate) fn shorten(reason: &str) -> String {
    let words = reason.split(|it: char| it.is_whitespace() || it.is_control()).filter(|word| !word.is_empty());
    let line = words.collect::<Vec<_>>().join(" ");
    if line.len() <= MAX_REASON_BYTES {
        return line;
    }
    // Both cuts move to the nearest character boundary that keeps the line within the limit.
    let tail_start = line.len() - (MAX_REASON_BYTES - REASON_HEAD_BYTES);
    let head = (0..=REASON_HEAD_BYTES).rev().find_map(|end| line.get(..end)).unwrap_or_default();
    let tail = (tail_start..line.len()).find_map(|start| line.get(start..)).unwrap_or_default();
    format!("{head} … {tail}")
}

/// The filter that matches all reports. A status needs permission to read it.
#[must_use]
pub fn report_keys() -> String {
    format!("{REPORT_PREFIX}*")
}

/// The entry of `values.write` that lets the followers of an application report.
#[must_use]
pub fn report_right(application: &str) -> String {
    format!("{REPORT_PREFIX}{application}/*")
}

/// Like [`report_right`], for an application whose name is a prefix of another application's name.
///
/// `billing/*` would let `billing` write the reports of `billing/audit`. `billing//*` does not, since no name has an
/// empty segment. Followers of every release take their prefix from the token, and readers drop the extra slash.
#[must_use]
pub fn narrow_report_right(application: &str) -> String {
    format!("{REPORT_PREFIX}{application}//*")
}

/// Whether a report's author has moved on to a [`narrow_report_right`]. The report is then left over from its previous
/// token.
pub(crate) fn is_superseded<T>(report_key: &str, reports: &BTreeMap<String, T>) -> bool {
    let Some(Author { application, name }) = Author::of_report_key(report_key) else { return false };
    let narrow_prefix = format!("{REPORT_PREFIX}{application}//{name}/");
    let next_report = reports.range(narrow_prefix.clone()..).next();
    let has_narrow_report = next_report.is_some_and(|(key, _)| key.starts_with(&narrow_prefix));
    has_narrow_report && !report_key.starts_with(&narrow_prefix)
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

/// The follower that has written a report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Author<'a> {
    pub(crate) application: &'a str,
    pub(crate) name: &'a str,
}

impl<'a> Author<'a> {
    /// The key of the report about `key` at `path`. It survives a restart, and differs for each followed key and path.
    pub(crate) fn report_key(self, key: &Topic, path: &Path) -> Option<Topic> {
        let subject = [key.as_str().as_bytes(), path.as_os_str().as_bytes()].join(&0);
        let suffix = short_name(ObjectName::of(&subject));
        format!("{REPORT_PREFIX}{}/{}/{suffix}", self.application, self.name).parse().ok()
    }

    /// Reads the author from a key that [`Self::report_key`] has built.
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
            selection: SelectionReport {
                targets: Some(Targets::Awaited),
                initial: name,
                first: name,
                pinned: name,
                stable: name,
                failed: name,
            },
            confirmation: Some(ConfirmationKind::Accepted),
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
