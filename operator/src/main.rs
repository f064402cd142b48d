//! Command line of `overlay-operator`.

use std::process::ExitCode;
use std::time::Duration;

use clap::{CommandFactory, Parser, Subcommand};
use overlay_operator::commands::{check, inject, keys, local, token, wait};
use overlay_operator::{api, runtime};
use overlay_service::stderr::{self, print_line};
use overlay_service::stdout::write_text;
use overlay_service::{completion, terminal};

/// How long the program waits at its end for the runtime to drop its tasks, which removes their files and children.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Run meshes of overlay daemons, in a Kubernetes cluster or on this machine
#[derive(Debug, Parser)]
#[command(name = "overlay-operator", version, propagate_version = true)]
struct Cli {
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
    Trust(keys::Args),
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
    match terminal::parse_arguments::<Cli>().command {
        Command::Tether(args) => local::tether::run(&args),
        Command::Run(args) => match runtime::run(args).await {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => fail(&error),
        },
        Command::Check(args) => check::run(args).await,
        Command::Wait(args) => wait::run(args).await,
        Command::Local(args) => local::run(args).await,
        Command::Token(args) => token::run(args).await,
        Command::Trust(args) => keys::run(args).await,
        Command::Inject(args) => inject::run(args).await,
        Command::Completion(args) => completion::run(args, Cli::command()),
        Command::Crd => match api::crd_yaml() {
            Ok(text) => {
                write_text(&mut std::io::stdout(), &text).map_or_else(|error| fail(&error), |()| ExitCode::SUCCESS)
            }
            Err(error) => fail(&error),
        },
    }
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
