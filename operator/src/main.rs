//! Command line of `overlay-operator`.

use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

use clap::{CommandFactory, Parser, Subcommand};
use overlay_api::resource;
use overlay_controllers::runtime;
use overlay_operator::commands::{check, inject, local, token, trust, wait};
use overlay_process::stderr::{self, print_line};
use overlay_process::stdout::write_text;
use overlay_process::{completion, terminal};

/// How long the program waits at its end for the runtime to drop its tasks, which removes their files and children.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Run meshes of overlay daemons, in a Kubernetes cluster or on this machine
#[derive(Debug, Parser)]
#[command(name = "overlay-operator", version, propagate_version = true)]
struct Cli {
    /// The kubeconfig file, for a command that uses a cluster. It may also follow the command
    #[arg(long = "kubeconfig", value_name = "FILE")]
    leading_kubeconfig: Option<OsString>,
    /// The context in the kubeconfig, for a command that uses a cluster. It may also follow the command
    #[arg(long = "context", value_name = "NAME")]
    leading_context: Option<OsString>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the operator of a cluster
    Run(runtime::Args),
    Check(check::Args),
    Wait(wait::Args),
    Local(local::Args),
    Token(token::Args),
    Trust(trust::Args),
    Inject(inject::Args),
    /// Print the CustomResourceDefinition of OverlayNode
    Crd,
    #[command(after_help = completion::help("overlay-operator"))]
    Completion(completion::Args),
    #[command(hide = true)]
    Tether(local::tether::Args),
}

fn main() -> ExitCode {
    // By default, there is a thread for each core of the node. glibc gives each its own arena, which keeps megabytes of
    // freed memory after a large ConfigMap.
    let executor = match tokio::runtime::Builder::new_multi_thread().worker_threads(4).enable_all().build() {
        Ok(executor) => executor,
        Err(error) => return fail(&error),
    };
    let code = executor.block_on(run());
    executor.shutdown_timeout(SHUTDOWN_TIMEOUT);
    stderr::flush();
    code
}

async fn run() -> ExitCode {
    match parse_command() {
        Command::Tether(args) => local::tether::run(&args),
        Command::Run(args) => match runtime::run(args).await {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => fail(&error),
        },
        Command::Check(args) => check::run(args).await,
        Command::Wait(args) => wait::run(args).await,
        Command::Local(args) => local::run(args).await,
        Command::Token(args) => token::run(args).await,
        Command::Trust(args) => trust::run(args).await,
        Command::Inject(args) => inject::run(args).await,
        Command::Completion(args) => completion::run(args, Cli::command()),
        Command::Crd => match resource::crd_yaml() {
            Ok(text) => {
                write_text(&mut std::io::stdout(), &text).map_or_else(|error| fail(&error), |()| ExitCode::SUCCESS)
            }
            Err(error) => fail(&error),
        },
    }
}

/// Parses the command line. As with kubectl, the options that choose a cluster may come before the command.
///
/// They are moved behind it, so that the command's own rules apply. clap's global options would skip those rules, and
/// `local` would ignore `--context` instead of refusing it.
fn parse_command() -> Command {
    let Cli { leading_kubeconfig, leading_context, command } = terminal::parse_arguments();
    if leading_kubeconfig.is_none() && leading_context.is_none() {
        return command;
    }
    Cli::parse_from(with_leading_options_last(std::env::args_os().collect())).command
}

/// Moves the options before the command to the end, or before `--`. Each of them has one value.
fn with_leading_options_last(mut words: Vec<OsString>) -> Vec<OsString> {
    let mut command_index = 1;
    while let Some(word) = words.get(command_index).map(|word| word.as_encoded_bytes())
        && word.starts_with(b"--")
    {
        command_index += if word.contains(&b'=') { 1 } else { 2 };
    }
    let end = words.iter().position(|word| word == "--").unwrap_or(words.len());
    if let Some(movable) = words.get_mut(1..end)
        && command_index <= end
    {
        movable.rotate_left(command_index - 1);
    }
    words
}

/// Prints an error with its causes. Skips causes that the message already ends with.
fn fail(error: &dyn std::error::Error) -> ExitCode {
    let mut message = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        let text = cause.to_string();
        if !message.ends_with(&text) {
            message = format!("{message}: {text}");
        }
        next = cause.source();
    }
    print_line(format_args!("error: {message}"));
    ExitCode::FAILURE
}
