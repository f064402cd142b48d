//! Decides whether a new backup may replace the file of `--output`.
//!
//! A regular job runs after a data loss too, when that file has the only copy of the lost values. A key that is missing
//! without such a loss was deleted on purpose.

use std::collections::HashSet;
use std::fs;
use std::path::Path;
use std::time::SystemTime;

use overlay_client::{TopicFilter, printable};
use overlay_formats::value_input::{Content, Input, Layout};
use overlay_protocol::grant::REPORT_PREFIX;

use super::format::Origin;
use super::reader::{Backup, ReadError, Reader};
use crate::async_file::{self, FileReader};
use crate::error::CliError;

/// What the new backup has.
pub(super) struct Successor<'a> {
    pub(super) origin: &'a Origin,
    /// The time of [`Origin::remembers_since`].
    pub(super) remembers_since: Option<SystemTime>,
    pub(super) keys_with_values: HashSet<&'a str>,
    /// The unknown keys whose content was lost before its lifetime ended.
    pub(super) lost_early: HashSet<&'a str>,
}

/// Fails if the file at `path` has values that the mesh has lost.
pub(super) async fn check(path: &Path, new: &Successor<'_>) -> Result<(), CliError> {
    let Some(file) = fs::metadata(path).ok().filter(|file| file.is_file() && file.len() > 0) else { return Ok(()) };
    // This stands in for an origin, which a backup of 0.12 lacks.
    let is_older_than_memory = file.modified().ok() < new.remembers_since;
    let name = printable(&path.to_string_lossy());
    let kept = |reason: String| CliError::Failed(format!("{name} is kept, and no backup is written: {reason}"));
    let unreadable = |cause: String| {
        if !is_older_than_memory {
            return Ok(());
        }
        Err(kept(format!(
            "the mesh has lost data since the file was written, and what the file has is not known: {cause}. To \
             replace it, move it away"
        )))
    };

    let Backup { index, origin } = match read(path).await {
        Ok(backup) => backup,
        Err(ReadError::NoArchive | ReadError::NoIndex) => return Ok(()),
        // Somebody has changed such a file, so its time says nothing about the backup in it.
        Err(error @ (ReadError::Compressed(_) | ReadError::Repeated(_) | ReadError::Edited(_))) => {
            return Err(kept(format!("what the file has is not known: {error}. To replace it, move it away")));
        }
        Err(error) => return unreadable(error.to_string()),
    };
    // Another mesh counts as one that has lost everything, even if it is older.
    let has_lost_data = match &origin {
        Some(origin) => origin.remembers_since != new.origin.remembers_since,
        None => is_older_than_memory,
    };
    let lost = match lost_keys(index, new, has_lost_data) {
        Ok(lost) => lost,
        Err(error) => return unreadable(error.to_string()),
    };
    let Some(example) = lost.first() else { return Ok(()) };
    let prefix = origin.as_ref().map_or(&new.origin.prefix, |origin| &origin.prefix);
    let all = if *prefix == TopicFilter::all() { " --all" } else { "" };
    Err(kept(format!(
        "the mesh has lost data since that backup, and a new one would lack {} of its values, such as {example}. To \
         bring them back, run: overlay-daemon value restore '{prefix}' {name}{all}\nTo keep what was written since, \
         first save the output of \"value list '{prefix}' -o json\", and afterwards pass it to \"value fill --lines\". \
         If you don't need the lost values, move {name} away",
        lost.len()
    )))
}

async fn read(path: &Path) -> Result<Backup, ReadError> {
    let file = async_file::open(path).await?;
    Reader::new(FileReader::new(file)).finish().await
}

/// The keys of the old index whose values a restore would set, and which the mesh has lost.
fn lost_keys(index: Vec<u8>, new: &Successor<'_>, has_lost_data: bool) -> Result<Vec<String>, CliError> {
    let index = Input::decode(index, Layout::Lines)?;
    let mut lost = Vec::new();
    for member in index.preview(&TopicFilter::all()) {
        let member = member?;
        let key = member.key.as_str();
        // Reports come and go with their pods.
        let is_missing = !new.keys_with_values.contains(key) && !key.starts_with(REPORT_PREFIX);
        let is_lost = match member.content {
            Content::Bytes(_) => has_lost_data,
            // The mesh can lose a large content without losing a write.
            Content::Object(_) | Content::ListedObject(_) => has_lost_data || new.lost_early.contains(key),
            Content::Unknown => false,
        };
        if is_missing && is_lost {
            lost.push(key.to_owned());
        }
    }
    Ok(lost)
}
