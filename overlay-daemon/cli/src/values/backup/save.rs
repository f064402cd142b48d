//! `overlay-daemon value backup`.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal};

use bytes::Bytes;
use futures::TryStreamExt;
use futures::stream::BoxStream;
use overlay_client::{ObjectName, Value, ValueError, ValueSet, Values};
use overlay_formats::time::rfc3339;
use overlay_process::stderr;
use serde_json::json;
use tar::Header;

use super::format::{self, BLOCK_BYTES, CHECKSUMS, INDEX, MAX_INDEX_BYTES, ORIGIN, Origin, UnknownKey};
use super::overwrite::{self, Successor};
use crate::destination::{Destination, output_path};
use crate::error::CliError;
use crate::output_file::Readers;
use crate::progress::ProgressBars;
use crate::values::args::BackupArgs;

type Download = BoxStream<'static, Result<Bytes, ValueError>>;

pub(in crate::values) async fn backup(values: &Values, args: BackupArgs) -> Result<(), CliError> {
    match save(values, args).await {
        // Other commands succeed if their reader has had enough. Here, it has not got a backup.
        Err(CliError::OutputClosed) => Err(CliError::Output(io::ErrorKind::BrokenPipe.into())),
        saved => saved,
    }
}

async fn save(values: &Values, args: BackupArgs) -> Result<(), CliError> {
    let BackupArgs { prefix, output, quiet, .. } = args;
    let output = output_path(output.as_deref(), "add its name to the folder")?;
    if output.is_none() && io::stdout().is_terminal() {
        return Err(CliError::Usage("a backup is an archive: pass --output FILE".to_owned()));
    }
    let (listed, tombstones, state) = values.list_with_unknown(&prefix).await?;
    if let Some(doubt) = state.doubt() {
        return Err(CliError::Failed(format!("the values may be stale, so no backup is written: {doubt}")));
    }
    let remembers_since = state.state().remembers_since_ms.and_then(rfc3339).unwrap_or_default();
    let origin = Origin { prefix, remembers_since };
    let mut unknown: Vec<UnknownKey> = tombstones.iter().map(UnknownKey::of_tombstone).collect();

    // The large contents come first. Only their download may show that more keys are unknown.
    let mut archive = Destination::open_for(output, Readers::Owner)?;
    let saved = save_objects(values, &listed, &mut unknown, &mut archive, &ProgressBars::new(quiet)).await?;
    for UnknownKey { key, .. } in &unknown {
        stderr::print_line(format_args!("error: {key} is not saved: it is unknown until you set or delete it"));
    }

    if let Some(path) = output {
        let successor = Successor {
            origin: &origin,
            remembers_since: state.remembers_since(),
            keys_with_values: saved.iter().map(|value| value.key()).collect(),
            lost_early: unknown
                .iter()
                .filter(|unknown| !unknown.has_expired)
                .map(|unknown| unknown.key.as_str())
                .collect(),
        };
        overwrite::check(path, &successor).await?;
    }
    if saved.is_empty() {
        return Err(CliError::Failed(format!("{} has no values, so no backup is written", origin.prefix)));
    }

    let mut index: String = saved.iter().copied().map(format::value_line).collect();
    index.extend(unknown.iter().map(format::unknown_line));
    write_end(&mut archive, &index, &origin)?;
    archive.finish()?;
    if !unknown.is_empty() {
        return Err(CliError::Failed(format!(
            "the backup is written. Values saved: {}, unknown keys: {}",
            saved.len(),
            unknown.len()
        )));
    }
    if !quiet {
        stderr::print_line(format_args!("values saved: {}", saved.len()));
    }
    Ok(())
}

/// Writes each large content once. Returns the values that have their content, and adds the others to `unknown`.
async fn save_objects<'a>(
    values: &Values,
    listed: &'a [Value],
    unknown: &mut Vec<UnknownKey>,
    archive: &mut Destination,
    progress: &ProgressBars,
) -> Result<Vec<&'a Value>, CliError> {
    let mut saved = Vec::new();
    let mut saved_objects = BTreeSet::new();
    for value in listed {
        let Some(name) = value.object().filter(|name| !saved_objects.contains(name)) else {
            saved.push(value);
            continue;
        };
        let cannot_save = |error: CliError| CliError::Failed(format!("cannot save {}: {error}", value.key()));
        let Some(content) = download(values, value).await.map_err(cannot_save)? else {
            unknown.push(UnknownKey::of_value(value.entry()));
            continue;
        };
        save_object(value, name, content, archive, progress).await.map_err(cannot_save)?;
        saved_objects.insert(name);
        saved.push(value);
    }
    Ok(saved)
}

/// Begins to read a large content. None if it is lost.
async fn download(values: &Values, value: &Value) -> Result<Option<Download>, CliError> {
    // A restore has made this key unknown, and the mesh has not noticed that yet.
    if value.object() == Some(ValueSet::NO_OBJECT) {
        return Ok(None);
    }
    match values.content(value).await {
        Ok(content) => Ok(Some(content)),
        Err(ValueError::Unknown(_)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

async fn save_object(
    value: &Value,
    name: ObjectName,
    mut content: Download,
    archive: &mut Destination,
    progress: &ProgressBars,
) -> Result<(), CliError> {
    let bar = progress.bar(value.key(), Some(value.size()));
    write_header(archive, &format::object_path(name), value.size())?;
    while let Some(bytes) = content.try_next().await? {
        archive.write(&bytes)?;
        bar.inc(bytes.len() as u64);
    }
    archive.write(&vec![0; format::padding(value.size())])
}

/// Writes all that follows the large contents.
fn write_end(archive: &mut Destination, index: &str, origin: &Origin) -> Result<(), CliError> {
    if index.len() as u64 > MAX_INDEX_BYTES {
        return Err(CliError::Failed(format!(
            "the index would exceed the {} MiB that a restore reads, so no backup is written: save narrower prefixes",
            MAX_INDEX_BYTES >> 20
        )));
    }
    let origin = format!("{}\n", json!(origin));
    let mut checksums = String::new();
    for (file, content) in [(INDEX, index), (ORIGIN, &origin)] {
        write_file(archive, file, content)?;
        checksums += &format::checksum_line(file, content.as_bytes());
        checksums.push('\n');
    }
    write_file(archive, CHECKSUMS, &checksums)?;
    // Two empty blocks end an archive.
    archive.write(&[0; 2 * BLOCK_BYTES])
}

fn write_file(archive: &mut Destination, path: &str, content: &str) -> Result<(), CliError> {
    let size = content.len() as u64;
    write_header(archive, path, size)?;
    archive.write(content.as_bytes())?;
    archive.write(&vec![0; format::padding(size)])
}

fn write_header(archive: &mut Destination, path: &str, size: u64) -> Result<(), CliError> {
    let mut header = Header::new_gnu();
    header.set_path(path).map_err(|error| CliError::Failed(format!("cannot pack {path}: {error}")))?;
    header.set_entry_type(tar::EntryType::Regular);
    header.set_mode(0o600);
    header.set_size(size);
    header.set_cksum();
    archive.write(header.as_bytes())
}
