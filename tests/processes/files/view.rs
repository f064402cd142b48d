//! What a program finds in its folder, and who may read it.

use std::os::unix::fs::{MetadataExt, PermissionsExt};

use rustix::process::Signal;

use super::*;

/// Notes what a program would load if it walked the folder `live` now.
const WALK: &str = "find live -type f -exec cat {} + >> walks; echo >> walks";

fn mode(path: &Path) -> Result<u32> {
    Ok(fs::metadata(path)?.mode() & 0o777)
}

#[test]
fn a_program_finds_neither_the_candidate_nor_an_old_version() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    for (name, path) in [("folder", "live/"), ("file", "live/rules.yml")] {
        let key = format!("edge/{name}");
        let reload = format!("{WALK}; ! grep -rq bad live");
        let _follower = site.follow_into(name, &key, path, &["--check", WALK, "--exec", &reload])?;
        for (content, state) in [("1", "applied"), ("2", "applied"), ("bad", "refused")] {
            site.run(&format!("set {key} {content}"))?;
            site.wait_for_followers(&key, state, 1)?;
        }
        let walks = site.read(&format!("{name}/walks"))?;
        ensure!(walks == "\n1\n1\n2\n2\nbad\n2\n", "{name}: {walks:?}");
    }
    ensure!(fs::read_dir(site.path("file/live"))?.count() == 1 && fs::read_dir(site.path("folder/live"))?.count() == 3);
    Ok(())
}

#[test]
fn the_check_of_a_single_file_finds_its_name_and_its_neighbours() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    site.write("pod/etc/mime.types", "types")?;
    site.write("pod/up", "up")?;
    site.run("set edge/conf conf")?;
    let check =
        "cat ${OVERLAY_CANDIDATE%/nginx.conf}/mime.types ${OVERLAY_CANDIDATE%/*}/../up $OVERLAY_CANDIDATE > checked";
    let _follower = site.follow_into("pod", "edge/conf", "etc/nginx.conf", &["--check", check])?;
    site.wait_for_followers("edge/conf", "applied", 1)?;
    ensure!(site.read("pod/checked")? == "typesupconf" && site.read("pod/etc/mime.types")? == "types");
    Ok(())
}

#[test]
fn the_size_decides_whether_the_previous_version_stays_unless_the_user_does() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    for (name, bytes, options, stays, notes) in [
        ("small", 1 << 20, &[][..], false, 0),
        ("large", (1 << 20) + 1, &[], true, 1),
        ("kept", 1, &["--keep-previous"], true, 0),
        ("deleted", 2 << 20, &["--keep-previous=false"], false, 0),
    ] {
        let key = format!("edge/{name}");
        let follower = site.follow(name, &key, options)?;
        let mut versions = Vec::new();
        for byte in 0..2 {
            site.write("model/weights", vec![byte; bytes])?;
            site.run(&format!("sync model {key}"))?;
            site.wait_for_followers(&key, "applied", 1)?;
            versions.push(fs::canonicalize(site.path(&format!("{name}/live/weights")))?);
        }
        ensure!(versions[0].exists() == stays, "{name}");
        if notes > 0 {
            wait_for_log(&follower, "--keep-previous=false")?;
        }
        ensure!(follower.log().matches("--keep-previous=false").count() == notes, "{}", follower.log());
    }
    Ok(())
}

#[test]
fn a_private_file_stays_private() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    let key = site.path("pod/tls/key");
    site.write("pod/tls/key", "old")?;
    fs::set_permissions(&key, PermissionsExt::from_mode(0o600))?;
    if rustix::process::geteuid().is_root() {
        std::os::unix::fs::chown(&key, Some(1_234), Some(5_678))?;
    }
    let owner = || fs::metadata(&key).map(|file| (file.uid(), file.gid()));
    let old_owner = owner()?;
    let _follower =
        site.follow_into("pod", "edge/key", "tls/key", &["--check", "stat -c %a $OVERLAY_CANDIDATE > mode"])?;
    for _ in 0..2 {
        site.run("set edge/key new")?;
        site.wait_for_followers("edge/key", "applied", 1)?;
        ensure!(mode(&key)? == 0o600 && owner()? == old_owner && site.read("pod/mode")? == "600\n");
        fs::remove_file(&key)?;
    }
    for chosen in [0o440, 0o600] {
        site.run(&format!("follow edge/key folder/ --once --mode {chosen:o}"))?;
        ensure!(mode(&site.path("folder/key"))? == chosen);
    }
    Ok(())
}

#[test]
fn damaged_files_are_restored_and_the_edits_of_a_reload_are_not() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    site.write("conf/a", "host")?;
    site.run("sync conf edge/conf")?;
    let follower = site.follow("pod", "edge/conf", &["--exec", "sed -i s/host/pod/ live/a; cat live/a >> loads"])?;
    site.wait_for_followers("edge/conf", "applied", 1)?;
    for (harm, loads) in [("true", 1), ("echo wrong > live/a", 2), ("rm -r live", 3), ("rm -r ../pod/..live* live", 4)]
    {
        // An inspection in the middle of the harm would repair it twice.
        follower.signal(Signal::STOP);
        objects::output(overlay_tests::programs::command("sh").args(["-c", harm]).current_dir(site.path("pod")))?;
        follower.signal(Signal::CONT);
        site.run("sync conf edge/conf")?;
        let status = site.wait_for_followers("edge/conf", "applied", 1)?;
        ensure!(site.read("pod/loads")? == "pod".repeat(loads) && status["followers"][0]["answer"] == "told", "{harm}");
    }
    // It needs no sync to notice.
    fs::remove_file(site.path("pod/live/a"))?;
    site.wait_for_file("pod/loads", &"pod".repeat(5))
}

#[test]
fn neither_a_shared_command_nor_a_shipped_cache_causes_a_reload() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    site.write("conf/main.py", "host")?;
    site.write("conf/__pycache__/main.pyc", "old")?;
    let entries = r#"[{"key": "edge/a", "path": "a/"}, {"key": "edge/b", "path": "b/"}]"#;
    let _follower = Process::start("follower", &built("overlay-daemon")?, &site.path("follower.log"), |command| {
        site.in_pod(command).args(["value", "follow", "--entries", entries]);
        command.args(["--exec", "sed -i s/host/pod/ [ab]/main.py; printf x >> reloads"]);
    })?;
    for name in ["a", "b", "a", "b"] {
        site.run(&format!("sync conf edge/{name} --exclude !__pycache__"))?;
        site.wait_for_followers(&format!("edge/{name}"), "applied", 1)?;
        fs::write(site.path(&format!("{name}/__pycache__/main.pyc")), "compiled")?;
    }
    ensure!(site.read("reloads")? == "xx");
    Ok(())
}
