//! What the commands for files run in: their client, their log, and the signals that stop them.

use std::io::{self, IsTerminal};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use indicatif::{HumanBytes, ProgressBar};
use overlay_client::{TokenFile, Values};
use overlay_files::{Log, Notice};
use overlay_process::signals::{Signals, TERMINATION};
use overlay_process::stderr;
use tokio::time::Instant;

use super::args::MeshArgs;
use crate::connect::{connect, locate, locate_sidecar};
use crate::error::CliError;
use crate::progress::ProgressBars;

/// Where there is no terminal, an upload prints a line this often.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

impl MeshArgs {
    /// The values of a mesh that answers now, and the file with the token for them.
    pub(super) async fn connect(&self) -> Result<(Values, TokenFile), CliError> {
        let (client, token_file) = connect(&self.target).await?;
        let values = client.with_tenant(self.tenant).values();
        client.close().await;
        Ok((values, token_file))
    }

    /// The same for a command that outlasts the mesh, and so may begin before it.
    pub(super) async fn connect_or_warn(&self) -> Result<(Values, TokenFile), CliError> {
        match self.connect().await {
            Err(error @ CliError::Connect(_)) => {
                let (client, token_file) = locate(&self.target)?;
                stderr::print_line(format_args!("warning: waiting for the mesh: {error}"));
                Ok((client.with_tenant(self.tenant).values(), token_file))
            }
            connected => connected,
        }
    }

    /// The same for a follower that starts from the kubelet's volume. In a pod, it needs no daemon and no token for that.
    pub(super) fn without_waiting(&self) -> Result<(Values, TokenFile), CliError> {
        let (client, token_file) = locate(&self.target).or_else(|error| locate_sidecar(&self.target).ok_or(error))?;
        Ok((client.with_tenant(self.tenant).values(), token_file))
    }
}

/// Warns of swapped arguments, since `sync` takes the path first and `follow` the key. `order` names the right one.
pub(super) fn note_path_as_key(key: &str, order: &str) {
    if ["/", "./", "../"].iter().any(|start| key.starts_with(start)) {
        stderr::print_line(format_args!("note: the key {key} looks like a path. The order is {order}"));
    }
}

pub(super) fn catch_termination() -> Result<Signals, CliError> {
    Signals::catch(&TERMINATION).map_err(|error| CliError::Failed(format!("cannot catch signals: {error}")))
}

/// A log on standard error.
pub(super) fn log(is_quiet: bool) -> Log {
    let upload = Mutex::new(None);
    Log::new(move |notice| {
        let mut upload = upload.lock().unwrap_or_else(PoisonError::into_inner);
        if !matches!(notice, Notice::Uploaded { done, total } if done < total) {
            *upload = None;
        }
        match notice {
            Notice::Warning(text) => stderr::print_line(format_args!("warning: {text}")),
            Notice::Info(text) if !is_quiet => stderr::print_line(text),
            Notice::Uploaded { done, total } if !is_quiet && done < total => {
                upload.get_or_insert_with(Upload::new).show(done, total);
            }
            Notice::Info(_) | Notice::Doubt(_) | Notice::Uploaded { .. } => {}
        }
    })
}

/// The progress of an upload: a bar on a terminal, and lines in the log of a pipeline.
enum Upload {
    Bar(ProgressBar),
    Lines { last: Instant },
}

impl Upload {
    fn new() -> Self {
        if io::stderr().is_terminal() {
            Self::Bar(ProgressBars::new(false).bar("uploading", Some(0)))
        } else {
            Self::Lines { last: Instant::now() }
        }
    }

    fn show(&mut self, done: u64, total: u64) {
        match self {
            Self::Bar(bar) => {
                bar.set_length(total);
                bar.set_position(done);
            }
            Self::Lines { last } if last.elapsed() >= PROGRESS_INTERVAL => {
                *last = Instant::now();
                stderr::print_line(format_args!("uploaded {} of {}", HumanBytes(done), HumanBytes(total)));
            }
            Self::Lines { .. } => {}
        }
    }
}
