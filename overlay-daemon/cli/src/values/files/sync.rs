//! `overlay-daemon value sync`: writes a file or folder to the mesh, once or, with `--watch`, after every change.

use std::fs;
use std::path::Path;

use overlay_client::{TokenFile, Values};
use overlay_files::source::{DEFAULT_WRITER_TIMEOUT, Empty, PathInput, PathOptions, Private, Source, SyncError};
use overlay_process::stderr;

use super::args::SyncArgs;
use super::context::{catch_termination, log, note_path_as_key};
use crate::error::CliError;
use crate::expiry_log;
use crate::stdout;
use crate::values::{confirm_all, note_folder};

pub(super) async fn run(args: SyncArgs) -> Result<(), CliError> {
    confirm_all(&args.keys, args.all)?;
    note_folder(args.keys.as_str());
    note_path_as_key(args.keys.as_str(), "PATH KEYS");
    check_expanded_prefix(&args)?;
    check_excludes(&args)?;
    if !args.watch {
        return once(&args).await;
    }
    stderr::start_queue(stderr::print_dropped);
    let mut signals = catch_termination()?;
    tokio::select! {
        ended = watch(&args) => ended,
        () = signals.next() => Ok(()),
    }
}

/// Rejects a key that seems to be a prefix which the shell has expanded.
///
/// For example, if the folder `flags` has only the file `a`, a shell turns `value sync flags flags/*` into
/// `value sync flags flags/a`. That would write the whole folder to the key `flags/a`, as an archive.
fn check_expanded_prefix(args: &SyncArgs) -> Result<(), CliError> {
    let key = Path::new(args.keys.as_str());
    if !args.path.is_dir() || !key.is_file() {
        return Ok(());
    }
    let Some(folder) = key.parent() else { return Ok(()) };
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    // A shell's `*` does not match hidden files.
    let glob_matches = entries.filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b".")).count();
    if glob_matches != 1 {
        return Ok(());
    }
    Err(CliError::Usage(format!(
        "the key {} is also a file, so the shell may have expanded a prefix: quote its '*'. To sync the whole folder to \
         that key, run the command in another folder",
        args.keys
    )))
}

/// Rejects an `--exclude` pattern that begins with the path of the synced folder.
///
/// Patterns are relative to that folder. So if `conf` is synced, `conf/tmp` matches nothing, and the user means `/tmp`.
/// The pattern is allowed if `conf/conf` exists, because it can then match.
fn check_excludes(args: &SyncArgs) -> Result<(), CliError> {
    let nested_folder = args.path.join(args.path.strip_prefix("/").unwrap_or(&args.path));
    let corrected_pattern = args.exclude.iter().find_map(|exclude| exclude.without_root(&args.path));
    let Some(rest) = corrected_pattern else { return Ok(()) };
    if nested_folder.exists() {
        return Ok(());
    }
    let folder = args.path.display();
    Err(CliError::Usage(format!("--exclude takes a path within {folder}: write '/{}'", rest.display())))
}

async fn once(args: &SyncArgs) -> Result<(), CliError> {
    let (values, token_file) = args.mesh.connect().await?;
    let synced = source(args, values).sync(&mut input(args)).await.map_err(|error| explain(error, &token_file))?;
    for warning in &synced.warnings {
        stderr::print_line(format_args!("warning: {warning}"));
    }
    if !args.quiet {
        stderr::print_line(&synced);
    }
    synced.content.map_or(Ok(()), |name| stdout::print(format!("{name}\n").as_bytes()))
}

async fn watch(args: &SyncArgs) -> Result<(), CliError> {
    let (values, token_file) = args.mesh.connect_or_warn().await?;
    let credentials = args.mesh.target.remote.expiring_files(values.key_reader(), Some(token_file.clone()));
    let source = source(args, values);
    let mut input = input(args);
    let Err(error) = tokio::select! {
        ended = source.keep_synced(&mut input) => ended,
        never = expiry_log::run(credentials) => match never {},
    };
    Err(explain(error, &token_file))
}

fn source(args: &SyncArgs, values: Values) -> Source {
    Source { values: values.with_timeout(args.timeout), keys: args.keys.clone(), ttl: args.ttl, log: log(args.quiet) }
}

fn input(args: &SyncArgs) -> PathInput {
    let mut writer_timeout = args.writer_timeout.unwrap_or(DEFAULT_WRITER_TIMEOUT);
    // A sync waits up to `writer_timeout` for another program to close a file. A watch can't renew its values during
    // that wait, so the wait must be well below their TTL.
    if args.watch
        && let Some(ttl) = args.ttl
    {
        writer_timeout = writer_timeout.min(ttl / 4);
    }
    let options = PathOptions {
        empty: if args.allow_empty { Empty::Allow } else { Empty::Refuse },
        excludes: args.exclude.clone(),
        private: if args.allow_private { Private::Allow } else { Private::Refuse },
        writer_timeout,
        log: log(args.quiet),
    };
    PathInput::with_options(args.path.clone(), options)
}

fn explain(error: SyncError, token_file: &TokenFile) -> CliError {
    match error {
        SyncError::Value(error) => CliError::Value(error).with_token_file(token_file),
        error => CliError::Failed(error.to_string()),
    }
}
