//! `overlay-daemon value backup` and `restore`.
//!
//! A backup is a tar archive, so that contents of any size stream through. It has a file in `objects/` for each large
//! content, named by its hash, and then the index. That has a line for each key, as `value fill --lines` reads them.
//! Since the index comes last, an archive that was cut off changes no key.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::TryStreamExt;
use overlay_client::{ObjectName, SetOptions, Value, Values};
use overlay_sidecar::format::time::rfc3339;
use overlay_sidecar::format::value_input::{Input, Layout};
use serde_json::json;
use tar::Header;
use tokio::io::{AsyncRead, AsyncReadExt, BufReader, Take};
use tokio_util::io::InspectReader;

use super::args::{BackupArgs, RestoreArgs};
use super::bulk::replace_with;
use super::{READ_BYTES, cannot_read, confirm_all};
use crate::cli::destination::{Destination, output_path};
use crate::cli::error::CliError;
use crate::cli::progress::ProgressBars;
use crate::cli::stable_file::StableFile;
use crate::stderr;

/// The name of the index, which has the version of the format.
const INDEX: &str = "values.v1.ndjson";
/// What the name of the index begins with in every version.
const ANY_INDEX: &str = "values.v";
const OBJECTS: &str = "objects/";
/// The size of a header in tar. Contents are padded to a multiple of it.
const BLOCK_BYTES: usize = 512;
const NO_BACKUP: &str = "it is no archive of 'value backup', or is still compressed. To restore the output of \
                         'value list -o json', run 'value replace PREFIX --lines -- cat FILE'";
const CUT_OFF: &str = "the backup is incomplete. No key has changed";

pub(super) async fn backup(values: &Values, args: BackupArgs) -> Result<(), CliError> {
    let output = output_path(args.output.as_deref(), "add its name to the folder")?;
    if output.is_none() && io::stdout().is_terminal() {
        return Err(CliError::Usage("a backup is an archive: pass --output FILE".to_owned()));
    }
    let (listed, state) = values.list(vec![args.prefix.clone()]).await?;
    if let Some(doubt) = state.doubt() {
        return Err(CliError::Failed(format!("the values may be stale, so no backup is written: {doubt}")));
    }
    // After a data loss, a regular job must not replace the last good backup with an empty one.
    if listed.is_empty() {
        return Err(CliError::Failed(format!("{} has no values, so no backup is written", args.prefix)));
    }

    let mut archive = Destination::open(output)?;
    let progress = ProgressBars::new(args.quiet);
    let mut saved_objects = BTreeSet::new();
    let mut index = String::new();
    for value in &listed {
        if let Some(name) = value.object()
            && saved_objects.insert(name)
        {
            let saved = save_object(values, value, name, &mut archive, &progress).await;
            saved.map_err(|error| CliError::Failed(format!("cannot save {}: {error}", value.key())))?;
        }
        index += &index_line(value);
    }
    archive.write(header(INDEX, index.len() as u64)?.as_bytes())?;
    archive.write(index.as_bytes())?;
    // Two empty blocks end an archive.
    archive.write(&vec![0; padding(index.len() as u64) + 2 * BLOCK_BYTES])?;
    archive.finish()?;
    if !args.quiet {
        stderr::print_line(format_args!("values saved: {}", listed.len()));
    }
    Ok(())
}

async fn save_object(
    values: &Values,
    value: &Value,
    name: ObjectName,
    archive: &mut Destination,
    progress: &ProgressBars,
) -> Result<(), CliError> {
    let bar = progress.bar(value.key(), Some(value.size()));
    let mut content = values.content(value).await?;
    // tar would take a name with a colon for that of another host.
    let path = format!("{OBJECTS}{}", name.to_string().replace(':', "-"));
    archive.write(header(&path, value.size())?.as_bytes())?;
    while let Some(bytes) = content.try_next().await? {
        archive.write(&bytes)?;
        bar.inc(bytes.len() as u64);
    }
    archive.write(&vec![0; padding(value.size())])
}

/// Unlike the line of a list, it has the exact bytes, and an end only if the writer has chosen one.
fn index_line(value: &Value) -> String {
    let mut line = json!({"key": value.key()});
    if let Some(content_type) = value.content_type() {
        line["content_type"] = content_type.into();
    }
    if !value.entry().has_default_lifetime() {
        line["expires"] = rfc3339(value.entry().stamp().at_ms).into();
    }
    if let Some(name) = value.object() {
        line["object"] = name.to_string().into();
    }
    if let Some(content) = value.bytes() {
        line["data_base64"] = STANDARD.encode(content).into();
    }
    format!("{line}\n")
}

fn header(path: &str, size: u64) -> Result<Header, CliError> {
    let mut header = Header::new_gnu();
    header.set_path(path).map_err(|error| CliError::Failed(format!("cannot pack {path}: {error}")))?;
    header.set_entry_type(tar::EntryType::Regular);
    header.set_mode(0o600);
    header.set_size(size);
    header.set_cksum();
    Ok(header)
}

fn padding(size: u64) -> usize {
    let in_last_block = usize::try_from(size % BLOCK_BYTES as u64).unwrap_or(0);
    (BLOCK_BYTES - in_last_block) % BLOCK_BYTES
}

pub(super) async fn restore(values: &Values, args: RestoreArgs) -> Result<(), CliError> {
    confirm_all(&args.prefix, args.all)?;
    let unreadable = cannot_read(&args.input);
    let file = StableFile::open(&args.input).await.map_err(&unreadable)?;
    let mut archive = BufReader::with_capacity(READ_BYTES, file);
    let progress = ProgressBars::new(args.quiet);

    // The large contents go to the mesh first, which keeps them until the index names them.
    let mut index = Vec::new();
    loop {
        let (part, size) = read_header(&mut archive).await.map_err(&unreadable)?;
        let mut content = (&mut archive).take(size);
        match part {
            Part::Object(name) => restore_object(values, name, &mut content, &progress).await?,
            Part::Index => drop(content.read_to_end(&mut index).await.map_err(&unreadable)?),
        }
        let rest = content.limit() + padding(size) as u64;
        skip(&mut archive, rest).await.map_err(&unreadable)?;
        if part == Part::Index {
            break;
        }
    }
    // Only the end shows that the file has not changed meanwhile.
    tokio::io::copy(&mut archive, &mut tokio::io::sink()).await.map_err(&unreadable)?;

    let index = Input::decode(index, Layout::Lines)?.of_backup();
    let version = values.begin_replace(&args.prefix).await?;
    let restored = replace_with(values, &args.prefix, version, index, SetOptions::default()).await?;
    if !args.quiet {
        stderr::print_line(format_args!("values restored: {restored}. All other keys of {} are deleted", args.prefix));
    }
    Ok(())
}

/// A file of a backup.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Object(ObjectName),
    Index,
}

/// Returns the next file, and its size.
async fn read_header(archive: &mut (impl AsyncRead + Unpin)) -> io::Result<(Part, u64)> {
    let mut block = Vec::new();
    archive.take(BLOCK_BYTES as u64).read_to_end(&mut block).await?;
    if block.len() < BLOCK_BYTES {
        return Err(io::Error::other(if block.starts_with(b"{") { NO_BACKUP } else { CUT_OFF }));
    }
    let header = Header::from_byte_slice(&block);
    let path = String::from_utf8_lossy(&header.path_bytes()).into_owned();
    let object = path.strip_prefix(OBJECTS).and_then(|name| name.replace('-', ":").parse().ok());
    let part = match object {
        Some(name) => Part::Object(name),
        None if path == INDEX => Part::Index,
        None if path.starts_with(ANY_INDEX) => {
            return Err(io::Error::other(format!("it has {path}, which needs a later version of this program")));
        }
        None => return Err(io::Error::other(NO_BACKUP)),
    };
    Ok((part, header.size()?))
}

/// Uploads a content, unless the mesh has it.
async fn restore_object(
    values: &Values,
    name: ObjectName,
    content: &mut Take<impl AsyncRead + Unpin>,
    progress: &ProgressBars,
) -> Result<(), CliError> {
    // If the lease fails, the upload either mends the cause or names it.
    if matches!(values.lease(name).await, Ok(Some(_))) {
        return Ok(());
    }
    let size = content.limit();
    let bar = progress.bar(&name.to_string(), Some(size));
    let mut has_ended = false;
    let source = InspectReader::new(&mut *content, |read| {
        bar.inc(read.len() as u64);
        has_ended = read.is_empty();
    });
    let uploaded = values.upload(source, &SetOptions::default().with_size(size)).await;
    if has_ended && content.limit() > 0 {
        return Err(CliError::Failed(CUT_OFF.to_owned()));
    }
    uploaded?;
    Ok(())
}

async fn skip(archive: &mut (impl AsyncRead + Unpin), bytes: u64) -> io::Result<()> {
    let skipped = tokio::io::copy(&mut archive.take(bytes), &mut tokio::io::sink()).await?;
    if skipped < bytes { Err(io::Error::other(CUT_OFF)) } else { Ok(()) }
}
