//! Finds the programs under test, and starts every program. It never builds today's.

use std::collections::BTreeSet;
use std::env;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

/// Root folder of the repository.
pub fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap_or(Path::new("."))
}

/// The Python of the tests' virtual environment, which is made unless it is cached.
///
/// # Errors
/// Python is missing, or its packages cannot be installed.
pub fn python() -> Result<PathBuf> {
    let script = repository().join("tests/tools/python-environment");
    let made = command(script).stderr(std::process::Stdio::inherit()).output()?;
    ensure!(made.status.success(), "the virtual environment for Python cannot be made: see above");
    let folder = String::from_utf8(made.stdout)?;
    Ok(Path::new(folder.trim()).join("python"))
}

/// The variables with which Python imports the library from the repository, and writes nothing there.
pub fn python_library() -> [(&'static str, PathBuf); 2] {
    [("PYTHONPATH", repository().join("overlay-daemon/sdk/python/src")), ("PYTHONDONTWRITEBYTECODE", "1".into())]
}

/// The version before today's. Its programs work in any mix with today's.
pub const PREVIOUS_VERSION: &str = "0.12.0";
/// The commit that was released as [`PREVIOUS_VERSION`].
const PREVIOUS_COMMIT: &str = "03bf6d74";

/// The folder of a version in `tests/fixtures/releases`.
pub fn release(version: &str) -> PathBuf {
    repository().join("tests/fixtures/releases").join(version)
}

/// A recorded file of [`PREVIOUS_VERSION`].
pub fn of_previous_release(name: &str) -> PathBuf {
    release(PREVIOUS_VERSION).join(name)
}

/// The folder of each release in `tests/fixtures/releases`, oldest first.
pub fn releases() -> Result<Vec<PathBuf>> {
    let folders = std::fs::read_dir(repository().join("tests/fixtures/releases"))?;
    let folders = folders.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    let mut releases: Vec<PathBuf> = folders.into_iter().filter(|folder| folder.is_dir()).collect();
    releases.sort_by_key(|release| (minor_version(release), release.clone()));
    ensure!(releases.len() >= 3, "{releases:?}");
    Ok(releases)
}

fn minor_version(release: &Path) -> Option<u32> {
    release.file_name()?.to_str()?.split('.').nth(1)?.parse().ok()
}

/// The file `name` of each release that has one. A release lacks what was added later, and may lack what is unchanged.
pub fn recorded(name: &str) -> Result<Vec<PathBuf>> {
    let files: Vec<PathBuf> = releases()?.iter().map(|release| release.join(name)).filter(|f| f.exists()).collect();
    ensure!(!files.is_empty(), "no release has {name}");
    Ok(files)
}

/// Checks that today's JSON output has every member of a recorded one, with the same type and the same `format`.
pub fn ensure_same_members(recorded: &Path, today: &Value) -> Result<()> {
    let before: Value = serde_json::from_slice(&std::fs::read(recorded)?)?;
    let missing: Vec<String> = members(&before, "").difference(&members(today, "")).cloned().collect();
    let is_same_format = before.get("format").is_none_or(|format| *format == today["format"]);
    ensure!(missing.is_empty() && is_same_format, "{}: {missing:?}: {today}", recorded.display());
    Ok(())
}

/// The paths of all members of a JSON value and of the values in it, such as `.peers.name: a string`.
fn members(value: &Value, path: &str) -> BTreeSet<String> {
    let typed = |kind| BTreeSet::from([path.to_owned(), format!("{path}: {kind}")]);
    match value {
        Value::Null => BTreeSet::from([path.to_owned()]),
        Value::Bool(_) => typed("a boolean"),
        Value::Number(_) => typed("a number"),
        Value::String(_) => typed("a string"),
        Value::Array(values) => values.iter().flat_map(|value| members(value, path)).chain(typed("a list")).collect(),
        Value::Object(map) => {
            let inner = map.iter().flat_map(|(name, value)| members(value, &format!("{path}.{name}")));
            inner.chain(typed("an object")).collect()
        }
    }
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
    // Cargo keeps a test some levels below the folder of its profile, such as TARGET/debug.
    let mut places = test.ancestors().skip(1).map(|folder| folder.join(name));
    let program = places.find(|place| place.is_file());
    program.with_context(|| format!("{name} is not built: run `cargo build` first, or `cargo test` without a target"))
}

/// The command for any program. Tests make no other, so no program inherits the settings of the developer's shell, not
/// even through a script. The README, for example, lets a reader export `OVERLAY_URL`.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in env::vars_os() {
        if name.to_str().is_some_and(steers_programs) {
            command.env_remove(name);
        }
    }
    command
}

/// Whether our programs may read this variable as a setting.
fn steers_programs(name: &str) -> bool {
    // Some tests and the cluster start their own program again, which needs these.
    const OF_TESTS: [&str; 3] = ["OVERLAY_PROGRAMS", "OVERLAY_SWAP_PROFILES", "OVERLAY_KUBELET_SYNC"];
    // The shell may be in a pod.
    const OF_PODS: [&str; 3] = ["KUBERNETES_SERVICE_HOST", "POD_NAME", "POD_NAMESPACE"];
    (name.starts_with("OVERLAY_") && !OF_TESTS.contains(&name)) || OF_PODS.contains(&name)
}

/// The [`command`] for `overlay-daemon`.
///
/// # Errors
/// The program is not built.
pub fn daemon() -> Result<Command> {
    built("overlay-daemon").map(command)
}

/// The [`command`] for `overlay-operator`.
///
/// # Errors
/// The program is not built.
pub fn operator() -> Result<Command> {
    built("overlay-operator").map(command)
}

/// The folder with the two programs and the `source` of [`PREVIOUS_VERSION`]. They are built unless they are cached.
///
/// # Errors
/// The commit cannot be built.
pub fn previous() -> Result<PathBuf> {
    let script = repository().join("tests/tools/releases/build");
    let built = command(script).arg(PREVIOUS_COMMIT).stderr(std::process::Stdio::inherit()).output()?;
    ensure!(built.status.success(), "{PREVIOUS_COMMIT} cannot be built: see above");
    Ok(String::from_utf8(built.stdout)?.trim().into())
}

/// Which programs of Kubernetes a test needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parts {
    /// etcd, the API server, the controller manager, kubectl and helm.
    ControlPlane,
    /// Those of nodes too.
    Cluster,
}

/// The programs of a Kubernetes cluster, which `tests/tools/kubernetes/build` finds or builds.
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
    pub fn find(parts: Parts) -> Result<Self> {
        let script = repository().join("tests/tools/kubernetes/build");
        let output = command(&script)
            .arg(match parts {
                Parts::ControlPlane if Self::is_oldest() => "oldest",
                Parts::ControlPlane => "control-plane",
                Parts::Cluster => "cluster",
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
