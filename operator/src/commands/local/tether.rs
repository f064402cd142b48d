//! Ties a child to this process, so that the kernel kills it if this one is killed.
//!
//! The child has to ask for that itself, before it runs its program. Code between fork and exec would be `unsafe`, so the
//! child begins as this program, with a hidden command.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use overlay_process::stderr::print_line;
use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal};

/// This program, also after its file was replaced.
const THIS_PROGRAM: &str = "/proc/self/exe";
/// The exit codes of shells for a program that cannot be run, and for one that does not exist.
const CANNOT_RUN: u8 = 126;
const NOT_FOUND: u8 = 127;

/// Run a program that ends with its parent
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    parent: i32,
    #[arg(last = true, required = true)]
    words: Vec<OsString>,
}

/// The program and arguments that run `words` as such a child. The thread that starts it must live as long as it does.
pub(super) fn wrap(words: impl IntoIterator<Item = OsString>) -> (PathBuf, Vec<OsString>) {
    let own = ["tether".into(), std::process::id().to_string().into(), "--".into()];
    (THIS_PROGRAM.into(), own.into_iter().chain(words).collect())
}

/// Becomes the program. Returns only if that fails.
pub fn run(Args { parent, words }: &Args) -> ExitCode {
    let Some((program, arguments)) = words.split_first() else { return ExitCode::FAILURE };
    let error = match set_parent_process_death_signal(Some(Signal::KILL)) {
        // The parent has died before the request.
        Ok(()) if getppid() != Pid::from_raw((*parent).max(0)) => return ExitCode::FAILURE,
        Ok(()) => Command::new(program).args(arguments).exec(),
        Err(error) => error.into(),
    };
    let lacks_interpreter = error.kind() == io::ErrorKind::NotFound && program.as_encoded_bytes().contains(&b'/');
    let advice = if lacks_interpreter && std::path::Path::new(program).is_file() {
        ". The file exists, so check the interpreter in its first line, which must not end with CRLF"
    } else {
        ""
    };
    print_line(format_args!("error: cannot run {}: {error}{advice}", program.display()));
    ExitCode::from(if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { CANNOT_RUN })
}
