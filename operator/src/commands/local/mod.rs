//! `overlay-operator local`: runs the daemons of `OverlayNode` manifests as child processes on this
//! machine.
//!
//! It validates manifests with [`overlay_api::manifest`], and builds the daemons' configuration with
//! [`overlay_api::build`], as in a cluster. Nothing starts before all manifests are valid, and nothing is left
//! when it returns.
//!
//! `inputs` loads the manifests, `setup` gives their programs ports and files, and `supervisor` runs these.

mod args;
mod config_maps;
mod differences;
mod inputs;
mod daemon_program;
mod ports;
mod growth;
mod plan;
mod dry_run;
pub mod tether;
mod program;
mod runtime_dir;
mod credentials;
mod config_files;
mod file_jobs;
mod files;
mod setup;
mod token_root;
mod log;
mod child;
mod command;
mod probe;
mod lifecycle;
mod object_gate;
mod members;
mod events;
mod table;
mod summary;
mod output;
mod supervisor;
mod wait;

use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;

pub use args::Args;
pub use output::OutputFormat;
use overlay_api::resource::OverlayNode;
use overlay_process::stderr::{self, Escaped, print_line};
use overlay_process::stdout::write_text;
pub use token_root::{TokenRootError, token_root};
pub(crate) use wait::Wait;

use self::events::Event;
use self::inputs::Inputs;
use self::output::{Logs, Output};
use self::setup::{Setup, SetupError};
use self::supervisor::{StopCondition, StopSignals, Supervisor};

/// The run cannot start.
#[derive(Debug, thiserror::Error)]
enum LocalError {
    #[error(transparent)]
    Setup(#[from] SetupError),
    #[error(transparent)]
    DryRun(#[from] dry_run::DryRunError),
    #[error(transparent)]
    Program(#[from] daemon_program::NotFound),
    #[error("cannot write to standard output: {0}")]
    Output(#[source] io::Error),
    #[error("cannot catch signals: {0}")]
    Signals(#[source] io::Error),
}

/// Runs the command to its end. Prints errors to standard error.
pub async fn run(args: Args) -> ExitCode {
    try_run(args).await.unwrap_or_else(|error| {
        error.to_string().lines().for_each(|line| print_line(format_args!("error: {line}")));
        ExitCode::FAILURE
    })
}

async fn try_run(args: Args) -> Result<ExitCode, LocalError> {
    let inputs = Inputs::new(args.inputs.clone());
    let manifests = inputs.load().map_err(SetupError::from)?;
    if args.dry_run {
        dry_run::check(&manifests.nodes, &args.trust_domain)?;
        return print_valid(&manifests.nodes).map(|()| ExitCode::SUCCESS).map_err(LocalError::Output);
    }
    let program = daemon_program::find()?;
    // From here on a signal stops the run in order.
    let signals = StopSignals::catch().map_err(LocalError::Signals)?;
    let mut output = output(&args);
    // On a terminal, a line that comes late would land inside the table.
    if !io::stderr().is_terminal() {
        stderr::start_queue(stderr::print_dropped);
    }
    let timeout = args.ready_timeout;
    let stop = match args.command.as_slice() {
        [] if args.exit_when_ready => StopCondition::Ready(timeout),
        [] => StopCondition::Signal,
        words => StopCondition::Command(timeout, words.to_vec()),
    };
    let mut setup = Setup::new(args, inputs, &manifests.nodes)?;
    let work = setup.apply(manifests)?;
    let code = Supervisor::run(&mut setup, work, program, stop, &mut output, signals).await;
    setup.dir.remove().map_err(SetupError::from)?;
    output.report("stopped", Some(&Event::Stopped));
    Ok(ExitCode::from(code))
}

fn print_valid(nodes: &[OverlayNode]) -> io::Result<()> {
    let line = |node: &OverlayNode| format!("{} is valid: {} replicas\n", inputs::label(node), node.spec.replicas);
    write_text(&mut io::stdout(), &nodes.iter().map(line).collect::<String>())
}

/// Standard output belongs to the command, if there is one, and standard error then has only what a person needs.
fn output(args: &Args) -> Output<Box<dyn Write>, Escaped> {
    let has_command = !args.command.is_empty();
    let can_draw = !has_command && io::stdout().is_terminal() && output::terminal_size().is_some();
    let format = args.output.unwrap_or(if can_draw { OutputFormat::Table } else { OutputFormat::Plain });
    let is_for_people = has_command || io::stderr().is_terminal();
    let logs = match (args.quiet, is_for_people, args.verbose) {
        (true, ..) => Logs::None,
        (_, true, true) => Logs::All,
        (_, true, false) => Logs::Warnings,
        (_, false, _) if format == OutputFormat::Table => Logs::None,
        (_, false, _) => Logs::Raw,
    };
    Output::new(format, logs, if has_command { Box::new(io::sink()) } else { Box::new(io::stdout()) }, Escaped)
}
