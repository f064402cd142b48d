//! What a new user has: a clone to edit, an empty cluster, and a registry in its network.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use overlay_tests::cluster::world::World;
use overlay_tests::manual::{Shell, Step};
use overlay_tests::process::Process;
use overlay_tests::programs::{self, repository};
use overlay_tests::wait::{self, Poll};
use serde_json::json;
use tempfile::TempDir;

use super::builder::{Images, LASTING_TMPDIR, run};

/// containerd needs no TLS for a registry on loopback.
pub(super) const REGISTRY: &str = "127.0.0.1:5000";
/// Ends a build that hangs.
const BUILD_DEADLINE: Duration = Duration::from_secs(2 * 3_600);

pub(super) struct Site {
    // Fields drop in this order: the processes end before their cluster and their files.
    _registry: Process,
    shell: Shell,
    pub(super) world: World,
    clone: TempDir,
    up_options: String,
}

impl Site {
    pub(super) fn start(images: &Images) -> Result<Self> {
        let clone = tempfile::tempdir()?;
        let copy =
            "git ls-files -z --cached --others --exclude-standard | xargs -0 cp --parents --no-dereference -t \"$0\"";
        run(programs::command("sh").args(["-c", copy]).arg(clone.path()).current_dir(repository()))?;

        let world = World::start_empty(1)?;
        let mut shell = Shell::on_cluster(&world.cluster)?;
        let registry = start_registry(&mut shell, world.cluster.folder())?;
        shell.define(&format!("export TMPDIR={LASTING_TMPDIR}"));
        shell.define(&format!("cd '{}'", clone.path().display()));
        let build_options = images.options.each_ref().map(|option| format!("--build-option {option}")).join(" ");
        let up_options = format!("--builder buildah --registry {REGISTRY} {build_options}");
        Ok(Self { _registry: registry, shell, world, clone, up_options })
    }

    /// Runs `deploy/up` with the registry, and returns its output.
    pub(super) fn up(&self, arguments: &str) -> Result<String> {
        let mut up = self.shell.start(&format!("exec deploy/up {} {arguments}", self.up_options))?;
        wait::within(BUILD_DEADLINE, "deploy/up", || {
            Ok(if up.check().is_ok() { Poll::Pending(up.log_tail()) } else { Poll::Ready(()) })
        })?;
        ensure!(up.wait()?.success(), "{}", up.log());
        Ok(up.log())
    }

    /// Checks that `deploy/up` fails with this reason, before it builds anything.
    pub(super) fn ensure_refusal(&self, arguments: &str, reason: &str) -> Result<()> {
        let said = self.up(arguments).err().with_context(|| format!("no refusal for: {reason}"))?.to_string();
        ensure!(said.contains(reason) && !said.contains("STEP"), "{said}");
        Ok(())
    }

    pub(super) fn run(&mut self, step: &Step) -> Result<()> {
        self.shell.run(step).with_context(|| self.world.state("default"))
    }

    /// Replaces a text in a file of the clone.
    pub(super) fn edit(&self, file: &str, old: &str, new: &str) -> Result<()> {
        let path = self.clone.path().join(file);
        let text = fs::read_to_string(&path)?;
        ensure!(text.contains(old), "{file} lacks {old:?}");
        Ok(fs::write(path, text.replace(old, new))?)
    }
}

fn start_registry(shell: &mut Shell, folder: &Path) -> Result<Process> {
    let for_buildah = folder.join("registries.conf");
    fs::write(&for_buildah, format!("[[registry]]\nlocation = \"{REGISTRY}\"\ninsecure = true\n"))?;
    shell.define(&format!("export CONTAINERS_REGISTRIES_CONF='{}'", for_buildah.display()));

    let config = folder.join("registry.yaml");
    let storage = json!({ "filesystem": { "rootdirectory": folder.join("registry") } });
    fs::write(&config, json!({ "version": "0.1", "storage": storage, "http": { "addr": REGISTRY } }).to_string())?;
    let mut registry = shell.start(&format!("exec docker-registry serve '{}'", config.display()))?;
    wait::until_text("listening on", || registry.check().map(|()| registry.log()))?;
    Ok(registry)
}
