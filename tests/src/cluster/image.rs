//! Container images without a registry: an archive of a root file system, which containerd imports.
//! `deploy/rootfs` decides what is in it, as for published images.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use super::RUNTIME;
use crate::programs::{self, repository};

/// An image archive.
#[derive(Clone, Debug)]
pub struct Archive {
    /// Path of the archive.
    pub path: PathBuf,
}

/// The registry of the images in the chart of a checkout. `deploy/registry` changes it, so no test spells it out.
///
/// # Errors
/// The checkout has no chart that names one.
pub fn registry_of(checkout: &Path) -> Result<String> {
    let values = fs::read_to_string(checkout.join("charts/overlay-operator/values.yaml"))?;
    let values: serde_json::Value = serde_saphyr::from_str(&values)?;
    let registry = values["image"]["repository"].as_str().and_then(|name| name.strip_suffix("/overlay-operator"));
    Ok(registry.context("the chart names no registry")?.to_owned())
}

/// The name that the chart gives the image of `program` by default.
///
/// # Errors
/// As [`registry_of`].
pub fn default_name(program: &str) -> Result<String> {
    Ok(format!("{}/{program}:{}", registry_of(repository())?, env!("CARGO_PKG_VERSION")))
}

/// Builds an image of `programs`. Containers start the first one.
///
/// # Errors
/// A program is missing, or one of the scripts failed.
pub fn of(name: &str, programs: &[PathBuf], user: &str, folder: &Path) -> Result<Archive> {
    let first = programs.first().and_then(|program| program.file_name()).context("an image without a program")?;
    let file = first.to_string_lossy();
    let rootfs = folder.join(format!("{file}.rootfs"));
    let path = folder.join(format!("{file}.tar"));
    if rootfs.exists() {
        fs::remove_dir_all(&rootfs)?;
    }
    script("deploy/rootfs", |command| {
        command.arg(&rootfs).args(programs);
    })?;
    script("tests/tools/kubernetes/archive", |command| {
        command.arg(name).arg(&rootfs).arg(format!("/usr/bin/{file}")).arg(user).arg(&path);
    })?;
    fs::remove_dir_all(&rootfs)?;
    Ok(Archive { path })
}

/// The image `pause`, whose container holds the namespaces of a pod.
pub(super) fn pause(folder: &Path) -> Archive {
    Archive { path: folder.join("pause.tar") }
}

/// Builds [`pause`].
pub(super) fn build_pause(folder: &Path) -> Result<()> {
    let program = folder.join("pause");
    let source = repository().join("tests/tools/kubernetes/pause.c");
    super::sandbox::run("cc", &["-O2", "-static", "-o", &program.to_string_lossy(), &source.to_string_lossy()])?;
    of("localhost/pause:1", &[program], "65535:65535", folder).map(drop)
}

impl Archive {
    /// Imports it into containerd. Call it in the mount namespace of the node.
    pub(super) fn import(&self) -> Result<()> {
        super::sandbox::run("ctr", &self.import_arguments())
    }

    /// Arguments of `ctr` that import it.
    pub(super) fn import_arguments(&self) -> [&str; 7] {
        let path = self.path.to_str().unwrap_or_default();
        ["--address", RUNTIME, "--namespace", "k8s.io", "images", "import", path]
    }
}

fn script(name: &str, prepare: impl FnOnce(&mut Command)) -> Result<()> {
    let mut command = programs::command(repository().join(name));
    prepare(&mut command);
    let output = command.output().with_context(|| format!("starting {name}"))?;
    if !output.status.success() {
        bail!("{name}: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}
