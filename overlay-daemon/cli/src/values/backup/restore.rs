//! `overlay-daemon value restore`.
//!
//! The large contents go to the mesh first, which keeps them for 15 minutes. One replace then sets all keys. So a restore
//! that fails changes no key, but its uploads take room. A regular file is therefore read twice: first to check it, and
//! then to upload. A pipe can be read only once.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use overlay_client::{ObjectName, SetOptions, Topic, TopicFilter, ValueSet, Values};
use overlay_formats::value_input::{Content, Input, Layout};
use overlay_process::stderr;
use overlay_protocol::values::MAX_CONTENT_BYTES;
use tokio_util::io::InspectReader;

use super::format::object_path;
use super::reader::{Backup, ReadError, Reader, check_name};
use crate::error::CliError;
use crate::progress::ProgressBars;
use crate::stable_file::StableFile;
use crate::values::args::RestoreArgs;
use crate::values::bulk::replace_with;
use crate::values::{cannot_read, confirm_all};

pub(in crate::values) async fn restore(values: &Values, args: RestoreArgs) -> Result<(), CliError> {
    let RestoreArgs { prefix, input, all, quiet, .. } = &args;
    confirm_all(prefix, *all)?;
    let mut file = StableFile::open(input).await.map_err(cannot_read(input))?;
    let restore = Restore { values, prefix, path: input, progress: ProgressBars::new(*quiet) };
    let Plan { index, unknown_keys, .. } = if file.metadata().is_file() {
        restore.check_and_upload(&mut file).await?
    } else {
        restore.upload_and_check(&mut file).await?
    };

    let version = values.begin_replace(prefix).await?;
    let keys = replace_with(values, prefix, version, index, SetOptions::default()).await?;
    for key in &unknown_keys {
        stderr::print_line(format_args!("warning: {key} is unknown, as it was in the backup: set or delete it"));
    }
    if !quiet {
        let restored = keys.saturating_sub(unknown_keys.len());
        stderr::print_line(format_args!("values restored: {restored}. All other keys of {prefix} are deleted"));
    }
    Ok(())
}

/// What a restore is about to set.
struct Plan {
    index: Input,
    /// The large contents of the values that have not ended.
    objects: BTreeSet<ObjectName>,
    unknown_keys: Vec<Topic>,
}

/// The steps of a restore before its replace.
struct Restore<'a> {
    values: &'a Values,
    prefix: &'a TopicFilter,
    path: &'a Path,
    progress: ProgressBars,
}

impl Restore<'_> {
    async fn check_and_upload(&self, file: &mut StableFile) -> Result<Plan, CliError> {
        let (backup, sizes) = verify(file).await.map_err(|error| self.unreadable(error))?;
        let plan = self.plan(backup)?;

        // What the mesh has needs no room, and must stay.
        let mut missing = BTreeMap::new();
        for &name in &plan.objects {
            if !self.is_in_mesh(name).await {
                missing.insert(name, *sizes.get(&name).ok_or_else(|| lacks_object(name))?);
            }
        }
        if missing.is_empty() {
            return Ok(plan);
        }
        self.check_room(&plan.index, missing.values().copied().collect()).await?;

        file.rewind().map_err(cannot_read(self.path))?;
        let mut reader = Reader::new(file);
        while !missing.is_empty()
            && let Some(name) = reader.next_object().await.map_err(|error| self.unreadable(error))?
        {
            if missing.remove(&name).is_some() {
                self.upload(name, &mut reader).await?;
            }
        }
        Ok(plan)
    }

    async fn upload_and_check(&self, file: &mut StableFile) -> Result<Plan, CliError> {
        let mut reader = Reader::new(file);
        let mut present = BTreeSet::new();
        while let Some(name) = reader.next_object().await.map_err(|error| self.unreadable(error))? {
            if self.is_in_mesh(name).await {
                reader.verify(name).await.map_err(|error| self.unreadable(error))?;
            } else {
                self.upload(name, &mut reader).await?;
            }
            present.insert(name);
        }
        let backup = reader.finish().await.map_err(|error| self.unreadable(error))?;
        let plan = self.plan(backup)?;
        for &name in plan.objects.difference(&present) {
            if !self.is_in_mesh(name).await {
                return Err(lacks_object(name));
            }
        }
        Ok(plan)
    }

    /// Checks the prefix and each line of the index.
    fn plan(&self, backup: Backup) -> Result<Plan, CliError> {
        let prefix = self.prefix;
        if let Some(origin) = backup.origin.filter(|origin| !origin.prefix.covers(prefix)) {
            let saved = origin.prefix;
            return Err(CliError::Failed(format!(
                "the backup is one of {saved}, and a restore of {prefix} would delete keys that it never held: \
                 restore it as '{saved}'. No key has changed"
            )));
        }
        let index = Input::decode(backup.index, Layout::Lines)?.of_backup();
        let mut objects = BTreeSet::new();
        let mut unknown_keys = Vec::new();
        for member in index.preview(prefix) {
            let member = member?;
            match member.content {
                Content::Object(name) => drop(objects.insert(name)),
                Content::Unknown => unknown_keys.push(member.key),
                Content::Bytes(_) | Content::ListedObject(_) => {}
            }
        }
        Ok(Plan { index, objects, unknown_keys })
    }

    /// Fails if the mesh would refuse the values, or large contents of these sizes.
    async fn check_room(&self, index: &Input, sizes: Vec<u64>) -> Result<(), CliError> {
        let mut set = ValueSet::default();
        for member in index.preview(self.prefix) {
            let member = member?;
            match &member.content {
                Content::Bytes(bytes) if bytes.len() <= MAX_CONTENT_BYTES => {
                    set.insert(&member.key, &member.content_type, bytes)?;
                }
                // The name of any object takes the same room.
                _ => set.insert_unknown(&member.key)?,
            }
        }
        self.values.check_set(&set).await?;

        let bytes: u64 = sizes.iter().sum();
        let largest = sizes.iter().max().copied().unwrap_or(0);
        if self.values.lacks_room_for(sizes).await {
            return Err(CliError::Failed(format!(
                "the mesh has no room for the large values, which need {bytes} more bytes, and {largest} for the \
                 largest. Two daemons keep each. Raise cache.memory, storage.size or cache.maxObjectSize, or delete \
                 large values first. Nothing was uploaded, and no key has changed"
            )));
        }
        Ok(())
    }

    /// Keeps the object if the mesh has it. If that request fails, an upload either mends the cause or names it.
    async fn is_in_mesh(&self, name: ObjectName) -> bool {
        matches!(self.values.lease(name).await, Ok(Some(_)))
    }

    /// Uploads the reader's present object.
    async fn upload(&self, name: ObjectName, reader: &mut Reader<&mut StableFile>) -> Result<(), CliError> {
        let content = reader.content();
        let size = content.limit();
        let bar = self.progress.bar(&name.to_string(), Some(size));
        let mut has_ended = false;
        let source = InspectReader::new(&mut *content, |read| {
            bar.inc(read.len() as u64);
            has_ended = read.is_empty();
        });
        let uploaded = self.values.upload(source, &SetOptions::default().with_size(size)).await;
        if has_ended && content.limit() > 0 {
            return Err(self.unreadable(ReadError::CutOff));
        }
        check_name(name, uploaded?.name).map_err(|error| self.unreadable(error))
    }

    fn unreadable(&self, error: ReadError) -> CliError {
        cannot_read(self.path)(io::Error::other(format!("{error}. No key has changed")))
    }
}

/// Checks all of a file. Returns the sizes of its objects too.
async fn verify(file: &mut StableFile) -> Result<(Backup, BTreeMap<ObjectName, u64>), ReadError> {
    let mut reader = Reader::new(file);
    let mut sizes = BTreeMap::new();
    while let Some(name) = reader.next_object().await? {
        sizes.insert(name, reader.content().limit());
        reader.verify(name).await?;
    }
    Ok((reader.finish().await?, sizes))
}

fn lacks_object(name: ObjectName) -> CliError {
    CliError::Failed(format!("the backup lacks {}, and so does the mesh. No key has changed", object_path(name)))
}
