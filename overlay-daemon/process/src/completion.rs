//! The command `completion` of both programs.

use std::io;
use std::process::ExitCode;

use clap_complete::Shell;

use crate::stderr::print_line;
use crate::stdout::write_text;

/// Print a script with which a shell completes commands and options
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Args {
    /// The shell
    shell: Shell,
}

/// The end of the command's help in the program with this name.
#[must_use]
pub fn help(program: &str) -> String {
    format!("For bash, add this to ~/.bashrc: source <({program} completion bash)")
}

/// Prints the script for `program`.
pub fn run(args: Args, mut program: clap::Command) -> ExitCode {
    // Into memory first: the generator panics if it can't write.
    let name = program.get_name().to_owned();
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut program, name, &mut script);
    if let Err(error) = write_text(&mut io::stdout(), &String::from_utf8_lossy(&script)) {
        print_line(format_args!("error: cannot write to standard output: {error}"));
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}
