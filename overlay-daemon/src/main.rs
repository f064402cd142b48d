//! The program `overlay-daemon`. It parses the arguments, and runs a daemon or a command of [`overlay_cli`].

use std::io;
use std::process::ExitCode;

use anyhow::Context;
use clap::{CommandFactory, Parser, Subcommand};
use overlay_daemon::allocator;
use overlay_daemon::check::{CheckArgs, check};
use overlay_daemon::run::{Prepared, RunArgs, run};
use overlay_daemon::runtime::Runtimes;
use overlay_process::{completion, stderr, terminal};
use overlay_transport::system::clock::Clock;

#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Daemon of an overlay mesh, and client for publishing and subscribing
#[derive(Debug, Parser)]
#[command(name = "overlay-daemon", version, propagate_version = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant)] // parsed once per process
enum Command {
    /// Run a daemon
    ///
    /// The daemon runs until SIGTERM or SIGINT. It then stops accepting sessions, delivers what is
    /// queued, and exits. A second signal ends it at once.
    Run(RunArgs),
    #[command(flatten)]
    Client(overlay_cli::Command),
    /// Validate configuration files and print the effective configuration
    Check(CheckArgs),
    #[command(after_help = completion::help("overlay-daemon"))]
    Completion(completion::Args),
}

fn main() -> ExitCode {
    let code = match terminal::parse_arguments::<Cli>().command {
        Command::Run(args) => daemon(&args),
        Command::Client(command) => client(command),
        Command::Check(args) => check_files(&args),
        Command::Completion(args) => completion::run(args, Cli::command()),
    };
    stderr::flush();
    code
}

fn daemon(args: &RunArgs) -> ExitCode {
    allocator::refuse_huge_pages();
    // Before the runtimes start, because only later threads inherit the restrictions.
    let prepared = match Prepared::new(args) {
        Ok(prepared) => prepared,
        Err(error) => return fail(&format!("{error:#}")),
    };
    if let Err(error) = allocator::start_background_thread() {
        return fail(&format!("cannot start the thread that frees memory: {error}"));
    }
    let result = Runtimes::start().and_then(|runtimes| {
        let result = runtimes.block_on(|handles| run(prepared, handles));
        runtimes.shutdown();
        result
    });
    match result.context("cannot start").flatten() {
        Ok(code) => code,
        Err(error) => fail(&format!("{error:#}")),
    }
}

fn client(command: overlay_cli::Command) -> ExitCode {
    if matches!(command, overlay_cli::Command::Sidecar(_)) {
        allocator::refuse_huge_pages();
    }
    overlay_cli::execute(command, allocator::OF_PROGRAM)
}

fn check_files(args: &CheckArgs) -> ExitCode {
    match check(args, Clock::start().unix_ms(), &mut io::stdout().lock(), &mut stderr::Escaped) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => fail(&format!("cannot write: {error}")),
    }
}

fn fail(message: &str) -> ExitCode {
    stderr::print_line(format_args!("error: {message}"));
    ExitCode::FAILURE
}
