//! `overlay-daemon value`.

mod args;
mod read;
mod write;
mod bulk;

use std::io;
use std::path::Path;

use overlay_client::{TopicFilter, printable};
use overlay_sidecar::format::value_json::folder_hint;

use super::connect::connect;
use super::error::CliError;
use crate::stderr;
use args::{DeleteArgs, FillArgs, GetArgs, ListArgs, ReplaceArgs, SetArgs, WatchArgs};

pub use args::ValueCommand;

pub(super) async fn run(command: ValueCommand) -> Result<(), CliError> {
    let (ValueCommand::Set(SetArgs { common, .. })
    | ValueCommand::Get(GetArgs { common, .. })
    | ValueCommand::List(ListArgs { common, .. })
    | ValueCommand::Watch(WatchArgs { common, .. })
    | ValueCommand::Delete(DeleteArgs { common, .. })
    | ValueCommand::Fill(FillArgs { common, .. })
    | ValueCommand::Replace(ReplaceArgs { common, .. })) = &command;
    let (client, token_file) = connect(&common.target).await?;
    let values = client.with_tenant(common.tenant).values().with_timeout(common.timeout);
    client.close().await;
    let done = match command {
        ValueCommand::Set(args) => write::set(&values, args).await,
        ValueCommand::Get(args) => read::get(&values, args).await,
        ValueCommand::List(args) => read::list(&values, args).await,
        ValueCommand::Watch(args) => read::watch(&values, args).await,
        ValueCommand::Delete(args) => write::delete(&values, args).await,
        ValueCommand::Fill(args) => bulk::fill(&values, args).await,
        ValueCommand::Replace(args) => bulk::replace(&values, args).await,
    };
    done.map_err(|error| error.with_token_file(&token_file))
}

fn cannot_read(path: &Path) -> impl Fn(io::Error) -> CliError {
    let name = if path.as_os_str() == "-" { "standard input".to_owned() } else { printable(&path.to_string_lossy()) };
    move |source| CliError::Input { name: name.clone(), source }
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
