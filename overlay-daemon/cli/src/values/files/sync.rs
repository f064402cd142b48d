//! `overlay-daemon value sync`.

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

/// Without quotes, a shell turns `flags/*` into the path of the folder's only file. Its key would become an archive.
fn check_expanded_prefix(args: &SyncArgs) -> Result<(), CliError> {
    let key = Path::new(args.keys.as_str());
    if !args.path.is_dir() || !key.is_file() {
        return Ok(());
    }
    let Some(folder) = key.parent() else { return Ok(()) };
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let matches = entries.filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b".")).count();
    if matches != 1 {
        return Ok(());
    }
    Err(CliError::Usage(format!(
        "the key {} is also a file, so the shell may have expanded a prefix: quote its '*'. To sync the whole folder to \
         that key, run the command in another folder",
        args.keys
    )))
}

/// A pattern that begins with the folder's own path would leave nothing out, unless the folder has that path inside too.
fn check_excludes(args: &SyncArgs) -> Result<(), CliError> {
    let inner = args.path.join(args.path.strip_prefix("/").unwrap_or(&args.path));
    let mistaken = args.exclude.iter().find_map(|exclude| exclude.without_root(&args.path));
    let Some(rest) = mistaken else { return Ok(()) };
    if inner.exists() {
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
    // A watch renews its values between two waits, and they must not expire during one.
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
