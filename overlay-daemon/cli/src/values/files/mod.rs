//! `overlay-daemon value sync`, `follow` and `status`. The crate `overlay-files` does the work.

mod parse;
mod entries;
mod args;
mod context;
mod sync;
mod follow;
mod init;
mod status;

use crate::error::CliError;

pub(super) use args::FileCommand;

pub(super) async fn run(command: FileCommand) -> Result<(), CliError> {
    match command {
        FileCommand::Sync(args) => sync::run(args).await,
        FileCommand::Follow(args) => init::follow(args).await,
        FileCommand::Status(args) => status::run(args).await,
    }
}
