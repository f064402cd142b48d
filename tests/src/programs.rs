//! Finds the programs under test. It never builds them.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::control_plane::Reach;

/// Root folder of the repository.
pub fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap_or(Path::new("."))
}

/// The folder of each release in `tests/releases`.
pub fn releases() -> Result<Vec<PathBuf>> {
    let folders = std::fs::read_dir(repository().join("tests/releases"))?;
    let folders = folders.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    let releases: Vec<PathBuf> = folders.into_iter().filter(|folder| folder.is_dir()).collect();
    ensure!(releases.len() >= 2, "{releases:?}");
    Ok(releases)
}

/// Path of a program of this workspace, such as `overlay-daemon`. It is in the target folder of the running
/// test, or in the folder `OVERLAY_PROGRAMS`.
///
/// # Errors
/// The program is not built.
pub fn built(name: &str) -> Result<PathBuf> {
    if let Some(folder) = env::var_os("OVERLAY_PROGRAMS") {
        return Ok(Path::new(&folder).join(name));
    }
    let test = env::current_exe().context("the path of the running test")?;
    // TARGET/debug/deps/control_plane-HASH, or TARGET/debug/cluster -> TARGET/debug
    let folder = test.parent().context("a program has a folder")?;
    let folder = if folder.ends_with("deps") { folder.parent().unwrap_or(folder) } else { folder };
    let program = folder.join(name);
    if !program.is_file() {
        bail!("{} is not built: run `cargo build` first", program.display());
    }
    Ok(program)
}

/// The programs of a Kubernetes cluster, which `tests/kubernetes/build` finds or builds.
#[derive(Clone, Debug)]
pub struct Kubernetes {
    folder: PathBuf,
}

impl Kubernetes {
    /// Whether `OVERLAY_KUBERNETES=oldest` asks for a control plane of the oldest supported version.
    pub fn is_oldest() -> bool {
        env::var_os("OVERLAY_KUBERNETES").is_some_and(|version| version == "oldest")
    }

    /// Runs the build script. It takes more than ten minutes if nothing is cached.
    ///
    /// # Errors
    /// A program can be neither found nor built.
    pub fn find(reach: Reach) -> Result<Self> {
        let script = repository().join("tests/kubernetes/build");
        let output = Command::new(&script)
            .arg(match reach {
                Reach::Loopback if Self::is_oldest() => "oldest",
                Reach::Loopback => "control-plane",
                Reach::Node(_) => "cluster",
            })
            .stderr(std::process::Stdio::inherit())
            .output()
            .with_context(|| format!("running {}", script.display()))?;
        if !output.status.success() {
            bail!("{} failed ({}): see its messages above", script.display(), output.status);
        }
        let folder = String::from_utf8(output.stdout)?.trim().into();
        Ok(Self { folder })
    }

    /// Path of a program, such as `kubectl`.
    pub fn program(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }
}
