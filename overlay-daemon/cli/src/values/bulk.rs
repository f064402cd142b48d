//! `overlay-daemon value fill` and `replace`.

use overlay_client::{SetOptions, TopicFilter, ValueError, ValueSet, Values, Version};
use overlay_formats::value_input::{Input, Layout};
use overlay_process::stderr;

use super::args::{FillArgs, ManyValuesArgs, ReplaceArgs};
use super::export::Export;
use super::{cannot_read, confirm_all, read_all};
use crate::error::CliError;
use crate::stable_file::StableFile;

/// How often `replace` runs its command at most.
const MAX_EXPORTS: usize = 5;

impl ManyValuesArgs {
    fn options(&self) -> SetOptions {
        match self.ttl {
            Some(ttl) => SetOptions::default().with_ttl(ttl),
            None => SetOptions::default(),
        }
    }

    fn decode(&self, bytes: Vec<u8>) -> Result<Input, ValueError> {
        Input::decode(bytes, if self.lines { Layout::Lines } else { Layout::Object })
    }
}

pub(super) async fn fill(values: &Values, args: FillArgs) -> Result<(), CliError> {
    let path = args.file.as_ref().unwrap_or(&args.input);
    let file = StableFile::open(path).await.map_err(cannot_read(path))?;
    let bytes = read_all(file).await.map_err(cannot_read(path))?;
    let options = args.values.options();
    let set = load_or_salvage(values, args.values.decode(bytes)?, args.complete.as_ref(), &options).await?;
    Ok(values.set_all(&set, args.complete, options).await?)
}

pub(super) async fn replace(values: &Values, args: ReplaceArgs) -> Result<(), CliError> {
    confirm_all(&args.prefix, args.all)?;
    Export::supervise(&args.command, async |export| {
        let mut exports = 0;
        loop {
            let version = values.begin_replace(&args.prefix).await?;
            let input = args.values.decode(export.run().await?)?;
            exports += 1;
            match replace_with(values, &args.prefix, version, input, args.values.options()).await {
                Err(CliError::Value(ValueError::Outdated(reason))) if exports < MAX_EXPORTS => {
                    stderr::print_line(format_args!("warning: the command is run again: {reason}"));
                }
                replaced => return replaced.map(drop),
            }
        }
    })
    .await
}

/// Gives the prefix the keys of the input, and returns how many those are.
pub(super) async fn replace_with(
    values: &Values,
    prefix: &TopicFilter,
    version: Version,
    input: Input,
    options: SetOptions,
) -> Result<usize, CliError> {
    let set = load_or_salvage(values, input.as_of(version), Some(prefix), &options).await?;
    values.replace(prefix, version, &set, options).await?;
    Ok(set.len())
}

/// Returns the values of the input. If it is a saved list whose large contents are lost, this sets the other values
/// and fails. It then deletes no key and completes no source, because a lost key must not look deleted.
async fn load_or_salvage(
    values: &Values,
    input: Input,
    prefix: Option<&TopicFilter>,
    options: &SetOptions,
) -> Result<ValueSet, CliError> {
    let mut lost = 0_usize;
    let skip_lost = |key: &str| {
        stderr::print_line(format_args!(
            "error: {key} is not restored: neither the input nor the mesh has its content"
        ));
        lost += 1;
        Ok(())
    };
    let loaded = input.load_with(values, prefix, skip_lost).await?;
    if let Some(warning) = loaded.warning {
        stderr::print_line(format_args!("warning: {warning}"));
    }
    if lost == 0 {
        return Ok(loaded.set);
    }
    if !loaded.set.is_empty() {
        values.set_all(&loaded.set, None, options.clone()).await?;
    }
    Err(CliError::Failed(format!(
        "values restored: {}, not restored: {lost}. No key was deleted, and no source is complete yet: set the missing \
         values or remove their lines, and run this again",
        loaded.keys
    )))
}
