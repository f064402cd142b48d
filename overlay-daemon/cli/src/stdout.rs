//! Standard output of commands that print for as long as somebody reads it.

use std::io::{self, IsTerminal, Write};

use overlay_process::blocking;
use overlay_process::terminal::escape;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;

use super::error::CliError;

/// Prints text at once. A terminal gets it escaped, and a pipe or file exactly.
pub(super) fn print(text: &[u8]) -> Result<(), CliError> {
    let mut stdout = io::stdout().lock();
    let written = if stdout.is_terminal() {
        stdout.write_all(escape(&String::from_utf8_lossy(text)).as_bytes())
    } else {
        stdout.write_all(text)
    };
    written.and_then(|()| stdout.flush()).map_err(CliError::output)
}

/// Runs `printing` until it ends, or until the reader of standard output is gone.
pub(super) async fn while_read(printing: impl Future<Output = Result<(), CliError>>) -> Result<(), CliError> {
    tokio::select! {
        result = printing => result,
        () = closed() => Err(CliError::OutputClosed),
    }
}

/// Waits until nobody can read standard output any more. `head` closes it, for example.
async fn closed() {
    // This thread waits until the process ends. `poll` always reports errors, whatever else it is asked for.
    let closed = blocking::run(|| {
        let stdout = io::stdout();
        let mut output = [PollFd::new(&stdout, PollFlags::empty())];
        while poll(&mut output, None) == Err(Errno::INTR) {}
        output[0].revents().contains(PollFlags::ERR)
    });
    if !closed.await.unwrap_or(false) {
        std::future::pending().await
    }
}
