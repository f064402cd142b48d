//! Lets the followers of one program take turns.
//!
//! Followers that notify the same program share one `Turns`.
//!
//! A program reloads all its files at once. If one follower installs a good `rules.yml` while another installs a broken
//! `alerts.yml`, the reload fails and both would roll back. So a follower holds the *turn* from its installation until
//! the program has answered.
//!
//! The followers also share the time of the last `--exec`, the user's command that makes the program reload. That
//! command may edit the files of any of them. Undoing the command's edits would only cause another reload, so those
//! edits are kept.

use std::time::{Duration, SystemTime};

use tokio::sync::{Semaphore, SemaphorePermit, watch};

/// The kernel stamps files with a coarse clock, which may be behind by this much.
const FILE_CLOCK_LAG: Duration = Duration::from_millis(10);

/// When an `--exec` command ran, by the wall clock, so that the times can be compared with those of files.
#[derive(Clone, Copy, Debug)]
pub(super) struct CommandRun {
    began: SystemTime,
    /// None while it runs.
    ended: Option<SystemTime>,
}

impl CommandRun {
    /// Whether the command can have written a file with this modification time.
    pub(super) fn covers(self, modified: SystemTime) -> bool {
        self.began - FILE_CLOCK_LAG <= modified && self.ended.is_none_or(|ended| modified <= ended)
    }
}

/// The state that the followers of one program share.
pub(super) struct Turns {
    turn: Semaphore,
    /// The latest run of any of these followers' commands. The channel serves only as a shared cell: nobody subscribes.
    last_run: watch::Sender<Option<CommandRun>>,
}

impl Turns {
    pub(super) fn new() -> Self {
        Self { turn: Semaphore::new(1), last_run: watch::Sender::default() }
    }

    /// Waits for the turn, which lasts until the permit is dropped. Never None, since the semaphore is never closed.
    pub(super) async fn take(&self) -> Option<SemaphorePermit<'_>> {
        self.turn.acquire().await.ok()
    }

    /// Runs the `--exec` command, and records when it ran.
    pub(super) async fn run<T>(&self, command: impl Future<Output = T>) -> T {
        let began = SystemTime::now();
        self.last_run.send_replace(Some(CommandRun { began, ended: None }));
        let result = command.await;
        self.last_run.send_replace(Some(CommandRun { began, ended: Some(SystemTime::now()) }));
        result
    }

    /// The latest run of a command, which may still be under way. None before the first.
    pub(super) fn last_run(&self) -> Option<CommandRun> {
        *self.last_run.borrow()
    }
}
