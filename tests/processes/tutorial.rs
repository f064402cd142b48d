//! What the README and the tutorial do on a laptop: every command as it stands there, with the output that they show.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use overlay_tests::local_mesh;
use overlay_tests::manual::{self, Shell, Step};
use overlay_tests::wait::{self, Poll};

#[test]
fn the_first_commands_of_the_readme_change_a_file() -> Result<()> {
    let steps = manual::steps("README.md", "# RustyOnions overlay")?;
    follow(&steps)
}

#[test]
fn the_tutorial_works_on_a_laptop() -> Result<()> {
    let mut steps = Vec::new();
    for heading in ["## Start a mesh", "## Read a flag", "## Get a file", "## Send a message"] {
        steps.extend(manual::steps("operator/docs/tutorial.md", heading)?);
    }
    follow(&steps)
}

/// The first step starts a mesh. The others run beside it, after the `export` command that it prints.
fn follow(steps: &[Step]) -> Result<()> {
    let (first, others) = steps.split_first().context("the page has no commands")?;
    ensure!(others.iter().any(|step| !step.shown.is_empty()), "the page shows no output");
    let runtime = local_mesh::runtime_folder()?;
    let mut shell = Shell::new(&Command::new("bash"))?;
    shell.define(&format!("export XDG_RUNTIME_DIR={}", runtime.path().display()));

    // The programs are built already.
    let local = first.command.trim_start_matches("cargo build && ");
    let mut mesh = shell.start(&format!("exec {local}"))?;
    let export = wait::until("the export command", || {
        mesh.check()?;
        let log = mesh.log();
        let mut whole_lines = log.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        Ok(match whole_lines.find(|line| line.trim_start().starts_with("export ")) {
            Some(line) => Poll::Ready(line.to_owned()),
            None => Poll::Pending(mesh.log_tail()),
        })
    })?;
    shell.define(&export);

    for step in others {
        shell.run(step).with_context(|| mesh.log_tail())?;
    }
    // Its daemons end with it, without the seconds of a drain.
    mesh.kill()?;
    Ok(())
}
