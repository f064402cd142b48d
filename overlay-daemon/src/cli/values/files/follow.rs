//! `overlay-daemon value follow`.

use std::time::Duration;

use overlay_client::{TokenFile, Values};
use overlay_files::follower::{FollowError, FollowOptions, Follower, Limits, Reload, ReportOptions};
use tokio::time::timeout;

use super::args::FollowArgs;
use super::context::{catch_termination, log};
use crate::cli::error::CliError;

pub(super) async fn run(args: FollowArgs) -> Result<(), CliError> {
    let mut signals = catch_termination()?;
    if args.once {
        let ended = tokio::select! {
            ended = timeout(args.timeout.unwrap_or(Duration::MAX), once(&args)) => ended,
            () = signals.next() => return Err(CliError::Failed("stopped before a version was there".to_owned())),
        };
        let late = || CliError::Failed(format!("no version of {} was applied within --timeout", args.key));
        return ended.map_err(|_| late())?;
    }
    let (values, token_file) = tokio::select! {
        connected = args.mesh.connect_or_warn() => connected?,
        () = signals.next() => return Ok(()),
    };
    let name = args.name.clone().unwrap_or_else(host_name);
    let report = ReportOptions { name, token: token_file.clone().into(), ttl: args.report_ttl };
    follower(&args, values)?.run(&report, signals.next()).await.map_err(|error| explain(error, &token_file))
}

async fn once(args: &FollowArgs) -> Result<(), CliError> {
    let (values, token_file) = args.mesh.connect_or_warn().await?;
    follower(args, values)?.once().await.map_err(|error| explain(error, &token_file))
}

fn follower(args: &FollowArgs, values: Values) -> Result<Follower, CliError> {
    let path = std::path::absolute(&args.path);
    let path =
        path.map_err(|error| CliError::Failed(format!("cannot follow into {}: {error}", args.path.display())))?;
    let options = FollowOptions {
        key: args.key.clone(),
        path,
        check: args.check.clone(),
        reload: args.exec.clone().map(Reload::Exec).or_else(|| args.notify.clone().map(Reload::Notify)),
        reload_timeout: args.command_timeout,
        limits: Limits { bytes: args.max_size, files: args.max_files },
    };
    Ok(Follower { values, options, log: log(args.quiet) })
}

fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").or_else(|_| std::env::var("HOSTNAME"));
    name.map_or("unnamed".to_owned(), |name| name.trim().replace(['/', '*'], "-"))
}

fn explain(error: FollowError, token_file: &TokenFile) -> CliError {
    match error {
        FollowError::Value(error) => CliError::Value(error).with_token_file(token_file),
        error => CliError::Failed(error.to_string()),
    }
}
