use std::os::unix::fs::PermissionsExt;

use overlay_api::resource::OverlayNodeSpec;

use super::*;

const XDG: &str = "/run/user/1000";

fn uid() -> u32 {
    rustix::process::geteuid().as_raw()
}

fn nodes(names: &[&str]) -> Vec<OverlayNode> {
    names.iter().map(|name| OverlayNode::new(name, OverlayNodeSpec::default())).collect()
}

/// `XDG_RUNTIME_DIR`, the directories in memory, and the expected root.
type Row = (Option<&'static str>, &'static [&'static str], Result<&'static str, &'static str>);

/// I-8: keys are only written to memory. Without such a directory nothing starts.
#[test]
fn the_root_is_in_memory() {
    let table: [Row; 6] = [
        (Some(XDG), &[XDG, SHARED_MEMORY], Ok("/run/user/1000/overlay")),
        (Some(XDG), &[SHARED_MEMORY], Ok("/dev/shm/overlay-1000")),
        (None, &[XDG, SHARED_MEMORY], Ok("/dev/shm/overlay-1000")),
        (Some("run"), &["run", SHARED_MEMORY], Ok("/dev/shm/overlay-1000")),
        (Some(XDG), &[], Err("/run/user/1000, which is not on a tmpfs")),
        (Some(""), &[], Err("XDG_RUNTIME_DIR is not set")),
    ];
    for (xdg, memory, want) in table {
        let got = root_in(xdg.map(OsStr::new), 1000, |path| memory.iter().any(|m| Path::new(m) == path));
        match want {
            Ok(path) => assert_eq!(got.unwrap(), Path::new(path), "{xdg:?} {memory:?}"),
            Err(part) => assert!(got.unwrap_err().to_string().contains(part), "{xdg:?} {memory:?}"),
        }
    }
    assert!(!is_memory_backed(Path::new("/proc")));
}

#[test]
fn nothing_is_left_of_a_run() {
    let parent = tempfile::tempdir().unwrap();
    let root = parent.path().join("overlay");
    let mut dir = RuntimeDir::acquire(&root, &nodes(&["mesh", "other"]), uid()).unwrap();
    let directory = daemon_dir(&root, "default", "mesh-0");
    dir.create(&directory).unwrap();
    dir.create(&directory.join("trust")).unwrap();
    replace_private(&directory.join("tls.key"), "key").unwrap();
    for (path, mode) in [(root.clone(), 0o700), (directory.clone(), 0o700), (directory.join("tls.key"), 0o600)] {
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o7777, mode, "{}", path.display());
    }
    dir.remove().unwrap();
    assert!(!root.exists());
    drop(dir);
}

#[test]
fn only_one_run_can_have_an_overlay_node() {
    let parent = tempfile::tempdir().unwrap();
    let root = parent.path().join("overlay");
    let first = RuntimeDir::acquire(&root, &nodes(&["mesh"]), uid()).unwrap();
    let error = RuntimeDir::acquire(&root, &nodes(&["other", "mesh"]), uid()).unwrap_err().to_string();
    assert!(error.contains("default/mesh") && error.contains(&std::process::id().to_string()), "{error}");
    let beside = RuntimeDir::acquire(&root, &nodes(&["other"]), uid()).expect("the failed run locked nothing");
    drop(first);
    assert!(root.exists(), "the other run still needs it");
    drop(beside);
    assert!(!root.exists());
}

/// A killed run leaves directories and an unlocked lock file.
#[test]
fn the_files_of_a_killed_run_are_removed() {
    let parent = tempfile::tempdir().unwrap();
    let root = parent.path().join("overlay");
    let running = RuntimeDir::acquire(&root, &nodes(&["live"]), uid()).unwrap();
    for directory in ["default.mesh-0", "default.mesh-11", "default.live-0", "default.mesh-x-0"] {
        fs::create_dir(root.join(directory)).unwrap();
    }
    fs::write(root.join("default.mesh.lock"), "1").unwrap();

    let next = RuntimeDir::acquire(&root, &nodes(&["another"]), uid()).unwrap();
    let left = |name: &str| root.join(name).exists();
    assert!(!left("default.mesh-0") && !left("default.mesh-11") && !left("default.mesh.lock"));
    assert!(left("default.live-0") && left("default.live.lock"), "a running run keeps its files");
    assert!(left("default.mesh-x-0"), "not a daemon of default/mesh");
    drop((next, running));
}

#[test]
fn a_directory_that_others_can_access_is_an_error() {
    let parent = tempfile::tempdir().unwrap();
    let root = parent.path().join("overlay");
    fs::write(&root, "").unwrap();
    let error = |uid| RuntimeDir::acquire(&root, &nodes(&["mesh"]), uid).unwrap_err().to_string();
    assert!(error(uid()).contains("not a directory"));
    fs::remove_file(&root).unwrap();
    fs::create_dir(&root).unwrap();
    fs::set_permissions(&root, PermissionsExt::from_mode(0o755)).unwrap();
    assert!(error(uid()).contains("its mode is 0755"));
    fs::set_permissions(&root, PermissionsExt::from_mode(0o700)).unwrap();
    assert!(error(uid() + 1).contains("it belongs to user"));
    let elsewhere = parent.path().join("elsewhere");
    fs::rename(&root, &elsewhere).unwrap();
    std::os::unix::fs::symlink(&elsewhere, &root).unwrap();
    assert!(error(uid()).contains("not a directory"), "a link is not followed");
}
