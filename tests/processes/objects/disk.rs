//! Objects in real files.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use overlay_protocol::config::{Profile, Storage};
use overlay_tests::daemon::Daemon;
use overlay_tests::process::Process;
use overlay_tests::{objects, wait};

fn start(folder: &Path) -> Result<Daemon> {
    let daemon = Daemon::start(Profile::Macronode, |config| {
        config.cache.memory_bytes = Some(1 << 20);
        config.storage = Some(Storage { path: folder.to_owned(), size_bytes: 1 << 30 });
    })?;
    fs::write(daemon.folder().join("token"), daemon.local_token()?)?;
    Ok(daemon)
}

#[test]
fn objects_outlast_a_kill_and_a_damaged_one_is_dropped() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut daemon = start(folder.path())?;
    let damaged = objects::put(&daemon.socket(), 2_000_000)?;
    let intact = objects::put(&daemon.socket(), 2_000_001)?;
    daemon.process.kill()?;
    let mut bytes = fs::read(folder.path().join("1.object"))?;
    bytes[1_000_000] ^= 1;
    fs::write(folder.path().join("1.object"), bytes)?;
    let daemon = start(folder.path())?;
    wait::until_true("a warning", || Ok(daemon.process.log().contains("doesn't match its name")))?;
    ensure!(objects::get(&daemon.socket(), damaged).is_err_and(|error| error.to_string().contains("no daemon has")));
    objects::put(&daemon.socket(), 2_000_002)?;
    objects::get(&daemon.socket(), intact)
}

/// The volume is far smaller than the configuration says. It is a tmpfs in another process's mount namespace.
#[test]
#[ignore = "needs the right to create namespaces: tests/run processes"]
fn a_full_disk_refuses_new_objects_and_keeps_the_others() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let script = r#"mount -t tmpfs -o size=5m small "$0" && cd "$0" && echo mounted && exec sleep infinity"#;
    let holder = Process::start("a small volume", Path::new("unshare"), &folder.path().join("log"), |command| {
        command.args(["-rm", "sh", "-c", script]).arg(folder.path());
    })?;
    wait::until_true("the volume", || Ok(holder.log().contains("mounted")))?;
    let daemon = start(Path::new(&format!("/proc/{}/cwd", holder.id())))?;
    let first = objects::put(&daemon.socket(), 3_000_000)?;
    let refused = objects::put(&daemon.socket(), 3_000_001);
    ensure!(refused.as_ref().is_err_and(|error| error.to_string().contains("no room")), "{refused:?}");
    wait::until_true("the log to say why", || Ok(daemon.process.log().contains("No space left")))?;
    objects::put(&daemon.socket(), 2_000_000)?;
    objects::get(&daemon.socket(), first)
}
