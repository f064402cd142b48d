//! The command line: every command of `overlay-daemon` that is a client of a mesh, and `token inspect`. The daemon's own
//! commands, `run` and `check`, are in `overlay-daemon/src`, with `main.rs`.
//!
//! **This crate is internal:** any version may change it. Programs use `overlay-client`.
//!
//! | Command | Module |
//! | --- | --- |
//! | `pub`, `sub` | `publish`, `subscribe` |
//! | `value` | `values` |
//! | `put`, `get`, `has`, `extend`, `list`, `remove` | `objects` |
//! | `status`, `members` | `status`, `members` |
//! | `sidecar` | `sidecar`, which starts [`overlay_sidecar`] |
//! | `token inspect` | `inspect` |
//!
//! The other modules serve several commands. They find a daemon and connect to it, read input, and write output.

use std::io;
use std::process::ExitCode;

use clap::Subcommand;
use overlay_process::budget::Allocator;
use overlay_process::stderr;
use overlay_transport::system::clock::Clock;
use overlay_transport::system::restart;

mod size;
mod args;
mod locate;
mod error;
mod connect;
mod expiry_log;

mod async_file;
mod stable_file;
mod text_reader;
mod input;
mod json;
mod publish;

mod stdout;
mod output;
mod subscribe;

mod progress;
mod output_file;
mod destination;
mod objects;
mod values;

mod status;
mod members;
mod sidecar;

mod inspect;

pub use args::{
    KeyExchangePolicy, OutputFormat, PublishArgs, RemoteArgs, SidecarArgs, SocketArgs, StatusArgs, StatusFormat,
    SubscribeArgs, TargetArgs,
};
use error::CliError;
pub use inspect::InspectArgs;
pub use members::MembersArgs;
pub use objects::{ExtendArgs, GetArgs, HasArgs, ListArgs, ObjectArgs, PutArgs, RemoveArgs};
pub use values::ValueCommand;

/// Exit code if the command failed.
const FAILED: u8 = 1;
/// Exit code if the command line is wrong. clap uses the same.
const USAGE: u8 = 2;
/// Exit code if a key has no value. A script must be able to tell that from not knowing.
const ABSENT: u8 = 3;
/// Exit code if a follower leaves files that may be old. It is `EX_TEMPFAIL` of sysexits.h.
const UNCONFIRMED: u8 = 75;

/// The commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Publish a message on a topic
    #[command(alias = "publish")]
    Pub(Box<PublishArgs>),
    /// Receive the messages of one or more topics
    #[command(alias = "subscribe")]
    Sub(Box<SubscribeArgs>),
    /// Set, get and watch the current value of keys, or sync and follow files
    #[command(subcommand, alias = "values")]
    Value(Box<ValueCommand>),
    /// Store files in the mesh as objects, and print their names
    Put(Box<PutArgs>),
    /// Fetch objects by name
    Get(Box<GetArgs>),
    /// Check whether the mesh has objects
    #[command(after_long_help = objects::HAS_HELP)]
    Has(Box<HasArgs>),
    /// Keep objects for longer, without sending them again
    Extend(Box<ExtendArgs>),
    /// List the objects that use a daemon's capacity
    #[command(alias = "ls")]
    List(Box<ListArgs>),
    /// Remove objects from all daemons
    #[command(aliases = ["rm", "delete", "del"])]
    Remove(Box<RemoveArgs>),
    /// Show a daemon's readiness conditions and sessions
    Status(Box<StatusArgs>),
    /// Show all daemons of the mesh and their links, trouble first
    Members(Box<MembersArgs>),
    /// Serve applications on this machine over HTTP
    Sidecar(Box<SidecarArgs>),
    /// Look at capability tokens, which 'overlay-operator token' creates
    #[command(subcommand)]
    Token(TokenCommand),
}

/// The commands of `overlay-daemon token`.
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Show what a token allows and when it expires
    Inspect(InspectArgs),
}

/// Runs a command to its end. Errors go to standard error. The sidecar's budget needs the program's `allocator`.
pub fn execute(command: Command, allocator: Allocator) -> ExitCode {
    match command {
        Command::Pub(args) => run_async(publish::run(*args)),
        Command::Sub(args) => run_async(subscribe::run(*args)),
        Command::Value(command) => run_async(values::run(*command)),
        Command::Put(args) => run_async(objects::put(*args)),
        Command::Get(args) => run_async(objects::get(*args)),
        Command::Has(args) => run_async(objects::has(*args)),
        Command::Extend(args) => run_async(objects::extend(*args)),
        Command::List(args) => run_async(objects::list(*args)),
        Command::Remove(args) => run_async(objects::remove(*args)),
        Command::Status(args) => run_async(status::run(*args)),
        Command::Members(args) => run_async(members::run(*args)),
        Command::Sidecar(args) => run_async(sidecar::run(*args, allocator)),
        Command::Token(TokenCommand::Inspect(args)) => {
            let inspected = inspect::inspect(&args, Clock::start().unix_ms(), &mut io::stdout().lock());
            exit_code(inspected.map_err(|error| error.to_string()))
        }
    }
}

fn exit_code(result: Result<bool, String>) -> ExitCode {
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(FAILED),
        Err(error) => {
            stderr::print_line(format_args!("error: {error}"));
            ExitCode::from(FAILED)
        }
    }
}

fn run_async(command: impl Future<Output = Result<(), CliError>>) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            stderr::print_line(format_args!("error: cannot start: {error}"));
            return ExitCode::from(FAILED);
        }
    };
    let result = runtime.block_on(async {
        tokio::select! {
            biased;
            result = command => result,
            // Kubernetes or another supervisor then starts a sidecar or a follower again.
            crash_loop = restart::crash_loop() => Err(CliError::Failed(crash_loop.to_string())),
        }
    });
    match result {
        Ok(()) | Err(CliError::OutputClosed) => ExitCode::SUCCESS,
        Err(error) => {
            stderr::print_line(format_args!("error: {error}"));
            ExitCode::from(match error {
                CliError::Usage(_) => USAGE,
                CliError::Absent(_) => ABSENT,
                CliError::Unconfirmed(_) => UNCONFIRMED,
                _ => FAILED,
            })
        }
    }
}
