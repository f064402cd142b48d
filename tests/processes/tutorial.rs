//! What the README, the tutorial, some guides, and the pages on the examples and the requirement do on a laptop: each
//! command as it stands there, with the output that they show.

use std::fs;

use anyhow::{Context, Result, ensure};
use overlay_tests::manual::{self, Shell, Step};
use overlay_tests::ports::free_ports;
use overlay_tests::process::Process;
use overlay_tests::wait::{self, Poll};
use overlay_tests::{local_mesh, programs};

const LAPTOP: &str = "## Run it on a laptop";
const SHOP: &str = "## Cache a price in two replicas";

#[test]
fn the_first_commands_of_the_readme_work() -> Result<()> {
    let mut steps = manual::steps("README.md", LAPTOP)?;
    steps.retain(|step| step.command != "cargo test");
    follow(&steps)
}

#[test]
#[ignore = "needs pgrep, and Python with venv: tests/run processes"]
fn the_tutorial_works_on_a_laptop() -> Result<()> {
    // The default port of the shop's database may be taken.
    let database = format!("export DATABASE=127.0.0.1:{}", free_ports::<1>()?[0]);
    let mut steps = vec![Step { command: database, shown: Vec::new() }];
    for heading in ["## Start a mesh", SHOP] {
        steps.extend(manual::steps("operator/docs/tutorial.md", heading)?);
    }
    follow(&steps)
}

#[test]
fn the_code_in_the_tutorial_is_that_of_the_shop() -> Result<()> {
    let shop = [
        include_str!("../../deploy/examples/shop/replica.py"),
        include_str!("../../deploy/examples/shop/set_price.py"),
    ];
    let blocks: Vec<&str> = include_str!("../../operator/docs/tutorial.md").split("```python\n").skip(1).collect();
    ensure!(blocks.len() == shop.len(), "the tutorial has {} blocks of Python", blocks.len());
    for (block, program) in blocks.into_iter().zip(shop) {
        for line in block.lines().take_while(|line| *line != "```") {
            ensure!(program.lines().any(|real| real.trim() == line), "the shop lacks {line}");
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs Python with venv: tests/run processes"]
fn the_page_of_the_example_applications_works() -> Result<()> {
    follow_guide("deploy/examples/apps/README.md", &["## On your machine"])
}

#[test]
#[ignore = "needs curl, and Python with venv: tests/run processes"]
fn the_guide_to_messages_works() -> Result<()> {
    follow_guide("overlay-daemon/docs/messages.md", &["## Subscribe", "## Publish", "## Invalidate a cache"])
}

#[test]
#[ignore = "needs curl: tests/run processes"]
fn the_guide_to_values_works() -> Result<()> {
    follow_guide("overlay-daemon/docs/values.md", &["## Set and delete", "## Read", "## Watch"])
}

#[test]
fn the_example_of_a_config_map_works_on_a_laptop() -> Result<()> {
    follow(&manual::steps("operator/docs/local.md", "## ConfigMaps and files")?)
}

#[test]
fn the_overlaynode_of_the_readme_is_valid() -> Result<()> {
    let blocks: Vec<&str> = include_str!("../../README.md").split("```yaml\n").skip(1).collect();
    ensure!(!blocks.is_empty(), "the README has no manifest");
    for block in blocks {
        let (manifest, _) = block.split_once("```").context("the manifest has no end")?;
        let command = format!("target/debug/overlay-operator local --dry-run - <<'END'\n{manifest}END");
        Shell::new(&programs::command("bash"))?.run(&Step { command, shown: Vec::new() })?;
    }
    Ok(())
}

#[test]
#[ignore = "needs curl: tests/run processes"]
fn the_requirement_holds_on_a_laptop() -> Result<()> {
    let page = "overlay-daemon/docs/requirement.md";
    let text = fs::read_to_string(programs::repository().join(page))?;
    let mut steps = Vec::new();
    // The sections from this one on have no commands.
    let (walkthrough, _) = text.split_once("## How this fits RustyOnions\n").context("the page lacks a heading")?;
    for heading in walkthrough.lines().filter(|line| line.starts_with("## ")) {
        steps.extend(manual::steps(page, heading)?);
    }
    follow(&steps)
}

/// Runs sections of a guide beside the README's mesh, with the tutorial's function `api`.
fn follow_guide(page: &str, headings: &[&str]) -> Result<()> {
    let mut steps = manual::steps("README.md", LAPTOP)?;
    steps.retain(|step| step.command.contains("overlay-operator local"));
    let tutorial = manual::steps("operator/docs/tutorial.md", "## Start a mesh")?;
    steps.extend(tutorial.into_iter().filter(|step| step.command.starts_with("api()")));
    let mut with_library = format!("python3() {{ exec '{}' \"$@\"; }}", programs::python()?.display());
    for (name, value) in programs::python_library() {
        with_library = format!("export {name}='{}'; {with_library}", value.display());
    }
    steps.push(Step { command: with_library, shown: Vec::new() });
    for heading in headings {
        steps.extend(manual::steps(page, heading)?);
    }
    follow(&steps)
}

/// One step starts a mesh. The later ones run beside it, after the `export` command that it prints.
fn follow(steps: &[Step]) -> Result<()> {
    let start = steps.iter().position(|step| step.command.contains("overlay-operator local"));
    let start = start.context("the page starts no mesh")?;
    let later = &steps[start + 1..];
    ensure!(later.iter().any(|step| !step.shown.is_empty()), "the page shows no output");
    let runtime = local_mesh::runtime_folder()?;
    let mut shell = Shell::new(&programs::command("bash"))?;
    manual::copy_libraries_and_examples(shell.folder())?;
    shell.define(&format!("export XDG_RUNTIME_DIR={}", runtime.path().display()));
    for step in &steps[..start] {
        shell.run(step)?;
    }

    // The programs are built already.
    let local = steps[start].command.trim_start_matches("cargo build && ");
    let mut mesh = shell.start(&format!("exec {local}"))?;
    let variables = text_after(&mut mesh, "  export ")?;
    shell.define(&format!("export {variables}"));
    wait::until(local, || Ok(manual::compare(&steps[start].shown, &mesh.log())))?;
    let addresses = text_after(&mut mesh, "mesh-0 is ready, address ")?;
    let (address, _) = addresses.split_once(',').context("mesh-0 has only one address")?;
    let metrics = text_after(&mut mesh, "Each daemon serves /readyz and /metrics: http://")?;
    let filled_in = format!("ADDRESS={address} ADMIN={}", metrics.trim_end_matches("/metrics"));

    for step in later {
        let command = step.command.replace("ADDRESS=127.0.0.1:PORT ADMIN=127.0.0.1:PORT", &filled_in);
        shell.run(&Step { command, shown: step.shown.clone() }).with_context(|| mesh.log_tail())?;
    }
    let starts = mesh.log().lines().filter(|line| *line == "mesh-0 started").count();
    ensure!(starts == 1, "the edits of the pages need no restart:\n{}", mesh.log_tail());
    // Its daemons end with it, without the seconds of a drain.
    mesh.kill()?;
    shell.check_examples_unchanged()
}

/// Waits for a whole line of output that begins with `prefix`, and returns its rest.
fn text_after(mesh: &mut Process, prefix: &str) -> Result<String> {
    wait::until(prefix, || {
        mesh.check()?;
        let log = mesh.log();
        let rest = log.split_inclusive('\n').find_map(|line| line.strip_prefix(prefix)?.strip_suffix('\n'));
        Ok(rest.map_or_else(|| Poll::Pending(mesh.log_tail()), |rest| Poll::Ready(rest.to_owned())))
    })
}
