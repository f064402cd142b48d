//! What a follower has to do as the first process of a container: it inherits every orphan, and must reap it.
//!
//! Reaping any child would also take the exit status of `--check` and `--exec`. So a follower with such a command starts
//! itself again as a child, and the first process only reaps and passes signals on.

use std::convert::Infallible;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::{env, io};

use overlay_process::signals::{Signals, TERMINATION};
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, wait};
use tokio::signal::unix::SignalKind;

use super::args::FollowArgs;
use super::follow;
use crate::error::CliError;

/// Shells add the number of a signal to this, for the exit code of a command that it has killed.
const KILLED: i32 = 128;

/// Runs a follower that leaves no zombies.
pub(super) async fn follow(args: FollowArgs) -> Result<(), CliError> {
    if !getpid().is_init() {
        return follow::run(args).await;
    }
    let failed = |error| CliError::Failed(format!("cannot follow as the first process of a container: {error}"));
    if args.check.is_some() || args.exec.is_some() {
        // The child has printed its own errors.
        std::process::exit(supervise().await.map_err(failed)?);
    }
    tokio::select! {
        ended = follow::run(args) => ended,
        Err(error) = keep_reaping() => Err(failed(error)),
    }
}

async fn keep_reaping() -> io::Result<Infallible> {
    let mut exits = Signals::catch(&[SignalKind::child()])?;
    loop {
        while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
        exits.next().await;
    }
}

/// Runs this command line as a child, and returns its exit code.
async fn supervise() -> io::Result<i32> {
    let mut exits = Signals::catch(&[SignalKind::child()])?;
    let mut termination = Signals::catch(&TERMINATION)?;
    let mut words = env::args_os();
    let name = words.next().unwrap_or_default();
    let program = env::current_exe().unwrap_or_else(|_| name.clone().into());
    let follower = Pid::from_child(&Command::new(program).arg0(name).args(words).spawn()?);
    loop {
        while let Some((child, status)) = wait(WaitOptions::NOHANG)? {
            if child == follower {
                return Ok(status.exit_status().unwrap_or(KILLED + status.terminating_signal().unwrap_or_default()));
            }
        }
        tokio::select! {
            () = exits.next() => {}
            () = termination.next() => kill_process(follower, Signal::TERM)?,
        }
    }
}
