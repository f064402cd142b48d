//! The value of `value follow --entries`: several keys, each with its path.

use std::path::PathBuf;

use overlay_client::Topic;
use overlay_files::follower::{NotifyUrl, OwnVolume, ProcessSignal, Reload};
use overlay_files::target::TemplateHash;
use serde::Deserialize;

use super::parse::{mode, one_key};
use crate::size;

const EXAMPLE: &str = r#"[{"key": "edge/conf", "path": "/etc/nginx/live/"}]"#;
/// Each entry holds a session, and another while it downloads. A sidecar passes on 64.
const MAX_ENTRIES: usize = 32;

/// One key and its path. What it leaves open comes from the options.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) key: Topic,
    pub(super) path: PathBuf,
    pub(super) reload: Option<Reload>,
    pub(super) max_size: Option<u64>,
    pub(super) mode: Option<u32>,
    pub(super) keep_previous: Option<bool>,
    /// `--present` and `--once` don't need its files.
    pub(super) is_optional: bool,
    pub(super) own_volume: Option<OwnVolume>,
}

/// What admission has done for an entry whose ConfigMap a pod may mount itself.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Takeover {
    /// The entry's index.
    entry: usize,
    /// Whether the program sees the follower's files.
    is_mounted: bool,
    volume: Option<OwnVolume>,
}

/// The value of `OVERLAY_TAKEOVERS`.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Takeovers(Vec<Takeover>);

impl Takeovers {
    pub(super) fn parse(text: &str) -> Result<Self, serde_json::Error> {
        serde_json::from_str(text)
    }

    /// A program waits for exactly the files that it mounts, and is told of only those.
    pub(super) fn apply(&self, entries: &mut [Entry], template: Option<TemplateHash>) {
        for takeover in &self.0 {
            let Some(entry) = entries.get_mut(takeover.entry) else { continue };
            entry.own_volume = takeover.volume.clone().map(|volume| volume.with_template(template));
            entry.is_optional = !takeover.is_mounted;
            entry.reload.take_if(|_| !takeover.is_mounted);
        }
    }
}

/// At least one entry. No path is within another.
#[derive(Clone, Debug)]
pub(super) struct Entries(pub(super) Vec<Entry>);

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase", expecting = "an object with a key and a path")]
struct RawEntry {
    key: String,
    path: PathBuf,
    notify: Option<String>,
    signal: Option<ProcessSignal>,
    /// A number, or a string with a unit.
    max_size: Option<serde_json::Value>,
    /// A string, since JSON has no octal numbers.
    mode: Option<serde_json::Value>,
    keep_previous: Option<bool>,
    #[serde(default)]
    optional: bool,
}

impl RawEntry {
    /// An error begins with the name of the member.
    fn validate(self) -> Result<Entry, String> {
        let key = one_key(&self.key).map_err(|rule| format!("key: {rule}"))?;
        if self.path.as_os_str().is_empty() {
            return Err("path: must not be empty".to_owned());
        }
        let notify = self.notify.map(|url| url.parse::<NotifyUrl>());
        let reload = match (notify.transpose().map_err(|rule| format!("notify: {rule}"))?, self.signal) {
            (Some(_), Some(_)) => return Err("signal: must not stand beside notify: choose one".to_owned()),
            (notify, signal) => notify.map(Reload::Notify).or(signal.map(Reload::Signal)),
        };
        let max_size =
            self.max_size.map(|json| json.as_str().map_or_else(|| size::parse(&json.to_string()), size::parse));
        let max_size = max_size.transpose().map_err(|rule| format!("maxSize: {rule}"))?;
        let mode = self.mode.map(|json| json.as_str().map_or(Err(r#"must be a string, such as "640""#), mode));
        let mode = mode.transpose().map_err(|rule| format!("mode: {rule}"))?;
        Ok(Entry {
            key,
            path: self.path,
            reload,
            max_size,
            mode,
            keep_previous: self.keep_previous,
            is_optional: self.optional,
            own_volume: None,
        })
    }
}

pub(super) fn entries(text: &str) -> Result<Entries, String> {
    let raw_entries: Vec<RawEntry> =
        serde_json::from_str(text).map_err(|error| format!("{error}. It must be a JSON array such as {EXAMPLE}"))?;
    if raw_entries.is_empty() {
        return Err(format!("must have at least one entry, such as {EXAMPLE}"));
    }
    if raw_entries.len() > MAX_ENTRIES {
        return Err(format!(
            "must have at most {MAX_ENTRIES} entries. To have many files in one key, sync their folder to it"
        ));
    }
    let mut entries: Vec<Entry> = Vec::new();
    for (index, raw) in raw_entries.into_iter().enumerate() {
        let entry = raw.validate().map_err(|problem| format!("[{index}].{problem}"))?;
        let overlaps = |other: &Entry| other.path.starts_with(&entry.path) || entry.path.starts_with(&other.path);
        if let Some(other) = entries.iter().position(overlaps) {
            return Err(format!("[{index}].path: overlaps [{other}].path: give each key a path of its own"));
        }
        entries.push(entry);
    }
    Ok(Entries(entries))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_is_a_number_or_has_a_unit() {
        let text = r#"[{"key": "a", "path": "a", "maxSize": 1024}, {"key": "a", "path": "ab", "maxSize": "1Ki"}]"#;
        let sizes: Vec<_> = entries(text).unwrap().0.iter().map(|entry| entry.max_size).collect();
        assert_eq!(sizes, [Some(1_024), Some(1_024)]);
    }

    #[test]
    fn a_mistake_is_named() {
        for (text, cause) in [
            ("[]", "at least one entry"),
            (&format!("[{}]", [r#"{"key": "a", "path": "a"}"#; 33].join(",")), "at most 32 entries"),
            (r#"{"key": "a", "path": "a"}"#, "must be a JSON array"),
            (r#"[{"key": "a"}]"#, "missing field `path`"),
            (r#"[{"key": "a", "path": "a", "max_size": 1}]"#, "`maxSize`"),
            (r#"[{"key": "a/*", "path": "a"}]"#, "[0].key: must be one key"),
            (r#"[{"key": "a", "path": "a", "mode": 420}]"#, "[0].mode: must be a string"),
            (r#"[{"key": "a", "path": "a", "mode": "4755"}]"#, "[0].mode: must be an octal number"),
            (r#"[{"key": "a", "path": ""}]"#, "[0].path: must not be empty"),
            (r#"[{"key": "a", "path": "a", "maxSize": -1}]"#, "[0].maxSize: must be a size"),
            (r#"[{"key": "a", "path": "a", "notify": "localhost"}]"#, "[0].notify: must be an http URL"),
            (r#"[{"key": "a", "path": "a/"}, {"key": "b", "path": "a/b"}]"#, "[1].path: overlaps [0].path"),
        ] {
            let error = entries(text).unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
    }
}
