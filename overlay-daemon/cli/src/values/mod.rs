//! `overlay-daemon value`.

mod args;
mod read;
mod write;
mod export;
mod bulk;
mod backup;
mod files;

use std::io;
use std::path::Path;

use clap::Subcommand;
use overlay_client::{TopicFilter, printable};
use overlay_formats::value_json::folder_hint;
use overlay_process::stderr;
use tokio::io::{AsyncRead, AsyncReadExt};

use super::connect::connect;
use super::error::CliError;
use args::{
    BackupArgs, DeleteArgs, DeleteLostArgs, FillArgs, GetArgs, KeyCommand, ListArgs, ReplaceArgs, RestoreArgs, SetArgs,
    WatchArgs,
};
use files::FileCommand;

/// Bytes that are read at a time. Each read costs a turn of another thread.
const READ_BYTES: usize = 1 << 20;
/// The most bytes that `fill` and `replace` read.
const MAX_INPUT_BYTES: u64 = 256 << 20;

/// The commands of `overlay-daemon value`.
#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant)] // parsed once per process
pub enum ValueCommand {
    /// Those for keys and their contents.
    #[command(flatten)]
    Keys(KeyCommand),
    /// Those for files.
    #[command(flatten)]
    Files(FileCommand),
}

pub(super) async fn run(command: ValueCommand) -> Result<(), CliError> {
    match command {
        ValueCommand::Keys(command) => run_for_keys(command).await,
        ValueCommand::Files(command) => files::run(command).await,
    }
}

async fn run_for_keys(command: KeyCommand) -> Result<(), CliError> {
    let (KeyCommand::Set(SetArgs { common, .. })
    | KeyCommand::Get(GetArgs { common, .. })
    | KeyCommand::List(ListArgs { common, .. })
    | KeyCommand::Watch(WatchArgs { common, .. })
    | KeyCommand::Delete(DeleteArgs { common, .. })
    | KeyCommand::DeleteLost(DeleteLostArgs { common, .. })
    | KeyCommand::Backup(BackupArgs { common, .. })
    | KeyCommand::Restore(RestoreArgs { common, .. })
    | KeyCommand::Fill(FillArgs { common, .. })
    | KeyCommand::Replace(ReplaceArgs { common, .. })) = &command;
    let (client, token_file) = connect(&common.target).await?;
    let values = client.with_tenant(common.tenant).values().with_timeout(common.timeout);
    client.close().await;
    let done = match command {
        KeyCommand::Set(args) => write::set(&values, args).await,
        KeyCommand::Get(args) => read::get(&values, args).await,
        KeyCommand::List(args) => read::list(&values, args).await,
        KeyCommand::Watch(args) => read::watch(&values, args).await,
        KeyCommand::Delete(args) => write::delete(&values, args).await,
        KeyCommand::DeleteLost(args) => write::delete_lost(&values, args).await,
        KeyCommand::Fill(args) => bulk::fill(&values, args).await,
        KeyCommand::Replace(args) => bulk::replace(&values, args).await,
        KeyCommand::Backup(args) => backup::backup(&values, args).await,
        KeyCommand::Restore(args) => backup::restore(&values, args).await,
    };
    done.map_err(|error| error.with_token_file(&token_file))
}

fn cannot_read(path: &Path) -> impl Fn(io::Error) -> CliError {
    let name = if path.as_os_str() == "-" { "standard input".to_owned() } else { printable(&path.to_string_lossy()) };
    move |source| CliError::Input { name: name.clone(), source }
}

async fn read_all(source: impl AsyncRead + Unpin) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(MAX_INPUT_BYTES + 1).read_to_end(&mut bytes).await?;
    if bytes.len() as u64 > MAX_INPUT_BYTES {
        return Err(io::Error::other(format!("one command sets at most {} MiB of values", MAX_INPUT_BYTES >> 20)));
    }
    Ok(bytes)
}

/// Tells a user who names a key such as `flags/` how to name the keys below it.
fn note_folder(key: &str) {
    if folder_hint(key).is_some() {
        stderr::print_line(format_args!("note: {key} names one key, and '{key}*' all that begin with it"));
    }
}

/// An unset variable before a `*` must not remove all keys.
fn confirm_all(prefix: &TopicFilter, is_confirmed: bool) -> Result<(), CliError> {
    if *prefix == TopicFilter::all() && !is_confirmed {
        return Err(CliError::Usage("'*' covers every key of the mesh: if you mean that, add --all".to_owned()));
    }
    Ok(())
}
