//! Builds the images of a release with buildah, which keeps their layers and cargo's work for the next run.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};
use overlay_tests::cluster::image::Archive;
use overlay_tests::programs::{self, repository};
use tempfile::TempDir;

pub(super) const DAEMON: &str = "overlay-daemon";
pub(super) const OPERATOR: &str = "overlay-operator";
/// The placeholder for the reader's registry in the manual.
const OWN_REGISTRY: &str = "registry.example.org";
/// buildah keeps its cache mounts in `TMPDIR`, and `tests/run` deletes its own.
pub(super) const LASTING_TMPDIR: &str = "/var/tmp";

pub(super) struct Images {
    /// The options with which buildah pulls no base image.
    pub(super) options: [String; 3],
    folder: TempDir,
}

impl Images {
    /// This also downloads all crates, which later builds in a cluster's network could not.
    pub(super) fn build() -> Result<Self> {
        let base = run(&mut programs::command(repository().join("tests/tools/base-image")))?;
        let options = [format!("--from={}", base.trim()), "--pull=never".to_owned(), "--network=host".to_owned()];
        let images = Self { options, folder: tempfile::tempdir()? };
        for program in [DAEMON, OPERATOR] {
            let image = format!("localhost/overlay-tests/{program}");
            let mut build = programs::command("buildah");
            build.args(["build", "--file=deploy/Dockerfile", "--layers", "--target", program, "--tag", &image]);
            build.args(&images.options).arg("--output").arg(images.files(program)).arg(".");
            run(build.current_dir(repository()).env("TMPDIR", LASTING_TMPDIR))?;

            let name = format!("{OWN_REGISTRY}/{program}:{}", env!("CARGO_PKG_VERSION"));
            let archive = format!("docker-archive:{}:{name}", images.archive(program).path.display());
            run(programs::command("buildah").args(["push", "--quiet", &image, &archive]))?;
        }
        Ok(images)
    }

    /// The root folder of a program's image.
    pub(super) fn files(&self, program: &str) -> PathBuf {
        self.folder.path().join(program)
    }

    /// That image, with the name in the manual's `helm install`.
    pub(super) fn archive(&self, program: &str) -> Archive {
        Archive { path: self.folder.path().join(format!("{program}.tar")) }
    }
}

/// Returns the standard output of a command that must succeed. Its progress on standard error is shown.
pub(super) fn run(command: &mut Command) -> Result<String> {
    let output = command.stderr(std::process::Stdio::inherit()).output()?;
    ensure!(output.status.success(), "{command:?}: {}", output.status);
    Ok(String::from_utf8(output.stdout)?)
}
