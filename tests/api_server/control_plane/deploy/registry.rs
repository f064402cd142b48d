//! `deploy/registry`, and what the manual may do with a registry that has no images of ours.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use overlay_tests::cluster::image;
use overlay_tests::objects::output;
use overlay_tests::operator::helm;
use overlay_tests::programs::{self, repository};

use super::super::world::World;
use super::refusal;

const CHART: &str = "charts/overlay-operator";
const MARK: &str = "unpublished-registry";
const WARNING: &str = "has published no images";
const NEW: &str = "ghcr.io/the-new-owner";

fn shell(folder: &Path, script: &str) -> Command {
    let mut command = programs::command("bash");
    command.args(["-e", "-o", "pipefail", "-c", script]).current_dir(folder);
    command
}

fn is_unpublished() -> Result<bool> {
    Ok(fs::read_to_string(repository().join(CHART).join("Chart.yaml"))?.contains(MARK))
}

fn notes(world: &World, checkout: &Path, values: &str) -> Result<String> {
    let chart = checkout.join(CHART);
    // Even in a dry run, helm 3 refuses to take over the CRD that this control plane already has.
    let values = format!("--set=crd.install=false,{values}");
    let printed = helm(&world.plane, &["install", "notes", &chart.to_string_lossy(), "--dry-run=client", &values])?;
    Ok(printed.split_once("\nNOTES:").context("helm has printed no notes")?.1.to_owned())
}

pub(crate) fn one_command_sets_it_and_a_release_needs_that(world: &World) -> Result<()> {
    let old = image::registry_of(repository())?;
    let clone = tempfile::tempdir()?;
    let copy = "git ls-files -z --cached --others --exclude-standard | tar c --null --ignore-failed-read -T - | tar x -C \"$0\"";
    output(shell(repository(), copy).arg(clone.path()))?;
    let run = |script: &str| output(&mut shell(clone.path(), script));
    let refuse = |script: &str, reason: &str| refusal(&mut shell(clone.path(), script), reason);
    let similar = format!("{old}-fork/a my{old}/a {old}.example/a\n");
    fs::write(clone.path().join("similar"), &similar)?;
    run("git init --quiet && git add --all")?;
    let api_groups = "git grep --count --fixed-strings overlay.rustyonions.io -- ':!*/Chart.yaml'";
    let api_groups_before = run(api_groups)?;

    refuse(&format!("deploy/registry check {NEW}"), &format!("run deploy/registry set {NEW}"))?;
    if is_unpublished()? {
        refuse(&format!("deploy/registry check {old}"), "still warns")?;
    }
    for invalid in
        ["ghcr.io/Owner", "owner", "ghcr.io", "'ghcr.io/a&b'", "https://ghcr.io/a", "ghcr.io:/a", "ghcr.io/a."]
    {
        refuse(&format!("deploy/registry set {invalid}"), "a host and a path in lower case")?;
    }
    refuse("deploy/registry set ghcr.io/a/overlay-operator", "leave out the name of the image")?;
    run("git diff --exit-code")?;

    run(&format!("deploy/registry set {NEW} && deploy/registry check {NEW}"))?;
    let left = run(&format!("git grep --files-with-matches --fixed-strings {old} -- ':!tests/fixtures/releases'"))?;
    assert_eq!(left, "similar\n");
    assert_eq!(fs::read_to_string(clone.path().join("similar"))?, similar);
    assert_eq!(run(api_groups)?, api_groups_before);
    // A name of another length could break the formatting of Rust.
    assert_eq!(run("git diff --name-only -- tests/fixtures '*.rs'; git diff --summary")?, "");
    ensure!(!notes(world, clone.path(), "replicas=1")?.contains(WARNING));
    ensure!(!fs::read_to_string(clone.path().join("deploy/install.yaml"))?.contains(WARNING));
    refuse(&format!("deploy/registry check {old}"), &format!("the checkout names {NEW}"))?;

    run("deploy/package version && sed -i 's|/overlay-daemon:|&1|' deploy/examples/model/app.yaml")?;
    refuse("deploy/package version", "deploy/examples/model/app.yaml")?;

    run("git checkout -- deploy/examples")?;
    refuse(&format!("deploy/registry check {NEW}"), "deploy/examples/model/app.yaml").map(drop)
}

pub(crate) fn the_notes_warn_of_unpublished_images(world: &World) -> Result<()> {
    let is_unpublished = is_unpublished()?;
    let released = fs::read_to_string(repository().join("tests/fixtures/releases/0.11.0/values.yaml"))?;
    let released = released.lines().find_map(|line| line.strip_prefix("  repository: ")).context("no repository")?;
    let reused = format!("image.repository={released},daemonImage.repository=r/d");
    for (values, named) in [
        (reused.as_str(), "Set image.repository to"),
        ("replicas=1", "Set image.repository and daemonImage.repository to"),
        ("image.repository=r/o", "Set daemonImage.repository to"),
        ("daemonImage.repository=r/d", "Set image.repository to"),
    ] {
        let notes = notes(world, repository(), values)?;
        ensure!((notes.contains(WARNING) && notes.contains(named)) == is_unpublished, "{values}: {notes}");
        // Argo CD and `helm template` show no notes.
        let chart = repository().join(CHART);
        let rendered = helm(&world.plane, &["template", &chart.to_string_lossy(), "--set", values])?;
        ensure!(rendered.contains(named) == is_unpublished, "{values}");
    }
    ensure!(!notes(world, repository(), "image.repository=r/o,daemonImage.repository=r/d")?.contains(WARNING));
    Ok(())
}

/// Anybody may own a name at a real registry. RFC 6761 reserves `.invalid`, so that it never resolves.
pub(crate) fn unpublished_images_cannot_be_pulled(_: &World) -> Result<()> {
    let registry = image::registry_of(repository())?;
    let host = registry.split('/').next().unwrap_or_default();
    ensure!(host.ends_with(".invalid") == is_unpublished()?, "the chart names {registry}");

    let search = format!(
        "git grep -E '(repository: .*/overlay-|/overlay-(operator|daemon):)' -- {CHART}/values.yaml 'deploy/*.yaml'"
    );
    let images = output(&mut shell(repository(), &search))?;
    let (own, others): (Vec<_>, Vec<_>) = images.lines().partition(|line| line.contains(&format!("{registry}/")));
    ensure!(own.len() >= 7, "only these images were found: {own:?}");
    ensure!(others.iter().all(|line| line.contains(" localhost/")), "these name another registry: {others:?}");
    Ok(())
}

/// Whether a line of a code block gets an image from `registry`, by its name or through the defaults of a file.
fn pulls_from(registry: &str, line: &str) -> bool {
    let has = |text: &str| line.contains(text);
    if has(&format!("sed 's|{registry}")) {
        return false;
    }
    let sets_images = has(" image.repository=") && has("daemonImage.repository=");
    let renders_chart = has("helm ") && has(&format!(" {CHART} ")) && !has(" --reuse-values") && !sets_images;
    let renders_hook = has("deploy/examples/helm-hook") && !has("image=");
    has(registry) || renders_chart || renders_hook || has("apply -f deploy/install.yaml")
}

pub(crate) fn the_manual_pulls_no_unpublished_image(_: &World) -> Result<()> {
    if !is_unpublished()? {
        return Ok(());
    }
    let registry = image::registry_of(repository())?;
    let mut chart_commands = 0;
    let mut pulling = Vec::new();
    for page in output(&mut shell(repository(), "git ls-files '*.md' ':!tests/fixtures'"))?.lines() {
        let text = fs::read_to_string(repository().join(page))?.replace("\\\n", "");
        for line in text.split("```").skip(1).step_by(2).flat_map(str::lines) {
            if line.contains(CHART) {
                chart_commands += 1;
            }
            if pulls_from(&registry, line) {
                pulling.push(format!("{page}: {line}"));
            }
        }
    }
    ensure!(chart_commands >= 5, "only {chart_commands} commands with the chart were found");
    ensure!(pulling.is_empty(), "these pull from {registry}:\n{}", pulling.join("\n"));
    Ok(())
}
