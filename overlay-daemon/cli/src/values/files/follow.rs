//! `overlay-daemon value follow`.

use std::time::Duration;

use overlay_client::{TokenFile, Values};
use overlay_files::follower::{
    FollowError, FollowOptions, Follower, Limits, OnceOutcome, Reload, ReportOptions, has_version,
};
use overlay_process::stderr;
use tokio::time::timeout;

use super::args::FollowArgs;
use super::context::{catch_termination, log, note_path_as_key};
use super::entries::Entry;
use crate::error::CliError;
use crate::expiry_log;

pub(super) async fn run(args: FollowArgs) -> Result<(), CliError> {
    if let Some(key) = &args.key {
        note_path_as_key(key.as_str(), "KEY PATH");
    }
    let entries = args.entries();
    if args.present {
        return require_versions(&entries);
    }
    stderr::start_queue(stderr::print_dropped);
    let mut signals = catch_termination()?;
    if args.once {
        return tokio::select! {
            ended = once(&args, &entries) => ended,
            () = signals.next() => Err(CliError::Failed("stopped before a version was there".to_owned())),
        };
    }
    let (values, token_file) = if entries.iter().any(|entry| entry.own_volume.is_some()) {
        args.mesh.without_waiting()?
    } else {
        tokio::select! {
            connected = args.mesh.connect_or_warn() => connected?,
            () = signals.next() => return Ok(()),
        }
    };
    let name = args.name.clone().unwrap_or_else(host_name);
    let report = ReportOptions { name, token: token_file.clone().into(), ttl: args.report_ttl };
    let followers = followers(&args, &entries, &values)?;
    let credentials = args.mesh.target.remote.expiring_files(values.key_reader(), Some(token_file.clone()));
    tokio::select! {
        ended = Follower::run_all(&followers, &report, signals.next()) => {
            ended.map_err(|error| explain(error, &token_file))
        }
        never = expiry_log::run(credentials) => match never {},
    }
}

/// Fails unless each entry that is not optional has a version on the disk.
fn require_versions(entries: &[Entry]) -> Result<(), CliError> {
    let mut problems = Vec::new();
    for Entry { key, path, .. } in entries.iter().filter(|entry| !entry.is_optional) {
        match has_version(path) {
            Ok(true) => {}
            Ok(false) => problems.push(format!("{} has no version of {key} yet", path.display())),
            Err(error) => problems.push(format!("cannot look for {key} in {}: {error}", path.display())),
        }
    }
    if problems.is_empty() { Ok(()) } else { Err(CliError::Failed(problems.join("; "))) }
}

/// Brings each entry up to date once. [`CliError::Unconfirmed`] says that the program can start, but perhaps with old files.
async fn once(args: &FollowArgs, entries: &[Entry]) -> Result<(), CliError> {
    let mut outcomes = vec![None; entries.len()];
    let run = async {
        let (values, token_file) = args.mesh.connect_or_warn().await?;
        let followers = followers(args, entries, &values)?;
        let ended = Follower::run_once(&followers, |index, outcome| outcomes[index] = Some(outcome)).await;
        ended.map_err(|error| explain(error, &token_file))
    };
    if let Ok(ended) = timeout(args.timeout.unwrap_or(Duration::MAX), run).await {
        ended?;
    }

    let keys_with = |outcome: Option<OnceOutcome>| -> Vec<&str> {
        let matching = entries.iter().zip(&outcomes).filter(|(_, own)| **own == outcome);
        matching.map(|(entry, _)| entry.key.as_str()).collect()
    };
    let late = keys_with(None);
    let unconfirmed = keys_with(Some(OnceOutcome::Unconfirmed));
    let mut problems = Vec::new();
    if !late.is_empty() {
        problems.push(format!("{} was not applied within --timeout", late.join(" or ")));
    }
    if !unconfirmed.is_empty() {
        problems.push(format!("cannot get a current value of {}", unconfirmed.join(" or ")));
    }
    if problems.is_empty() {
        return Ok(());
    }
    let problems = problems.join("; ");
    if !late.is_empty() && require_versions(entries).is_err() {
        return Err(CliError::Failed(problems));
    }
    Err(CliError::Unconfirmed(format!("{problems}. The files on the disk stay, and may be old")))
}

fn followers(args: &FollowArgs, entries: &[Entry], values: &Values) -> Result<Vec<Follower>, CliError> {
    let log = log(args.quiet);
    let follower = |entry| Ok(Follower { values: values.clone(), options: options(args, entry)?, log: log.clone() });
    entries.iter().map(follower).collect()
}

fn options(args: &FollowArgs, entry: &Entry) -> Result<FollowOptions, CliError> {
    let unusable = |error| CliError::Failed(format!("cannot follow into {}: {error}", entry.path.display()));
    let reload = entry.reload.clone().or_else(|| args.notify.clone().map(Reload::Notify));
    Ok(FollowOptions {
        key: entry.key.clone(),
        path: std::path::absolute(&entry.path).map_err(unusable)?,
        check: args.check.clone(),
        reload: reload.or_else(|| args.exec.clone().map(Reload::Exec)),
        reload_timeout: args.command_timeout,
        limits: Limits { bytes: entry.max_size.unwrap_or(args.max_size), files: args.max_files },
        mode: entry.mode.or(args.mode),
        keep_previous: entry.keep_previous.or(args.keep_previous),
        state_dir: args.state_dir.as_ref().map(std::path::absolute).transpose().map_err(unusable)?,
        // A pod loses the right to a key when its entry is removed. Its other entries must go on.
        retries_refusals: args.entries.is_some() && !args.once,
        is_optional: entry.is_optional,
        own_volume: entry.own_volume.clone(),
    })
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
