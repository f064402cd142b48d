//! `value follow`.

use std::os::unix::fs::{MetadataExt, PermissionsExt};

use overlay_files::FOLDER_TYPE;

use super::*;

const COUNT_RELOADS: &str = "cat live/a >> reloads; grep -qv bad live/a";

#[test]
fn a_folder_is_switched_whole_and_a_restart_causes_no_reload() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    site.write("conf/a", "1")?;
    site.write("conf/bin/run", vec![b'#'; 100_000])?;
    fs::set_permissions(site.path("conf/a"), PermissionsExt::from_mode(0o600))?;
    fs::set_permissions(site.path("conf/bin/run"), PermissionsExt::from_mode(0o700))?;
    site.run("sync conf edge/conf --allow-private")?;
    let mut follower = site.follow("pod", "edge/conf", &["--exec", COUNT_RELOADS])?;
    site.wait_for_followers("edge/conf", "applied", 1)?;
    let mode = |name: &str| fs::metadata(site.path(name)).map(|file| file.mode() & 0o777);
    ensure!(mode("pod/live/a")? == 0o644 && mode("pod/live/bin/run")? == 0o755);
    let first = fs::canonicalize(site.path("pod/live/..data"))?;
    let mut second = site.follow("pod", "edge/conf", &[])?;
    ensure!(second.wait()?.code() == Some(1) && second.log().contains("another follower"), "{}", second.log());

    site.write("conf/a", "2")?;
    fs::remove_dir_all(site.path("conf/bin"))?;
    site.run("sync conf edge/conf --allow-private")?;
    site.wait_for_followers("edge/conf", "applied", 1)?;
    ensure!(visible_names(&site.path("pod/live"))? == ["a"]);
    ensure!(!first.exists(), "the previous version stays in view");

    ensure!(follower.stop()?.success());
    site.wait_for_followers("edge/conf", "applied", 0)?;
    let follower = site.follow("pod", "edge/conf", &["--exec", COUNT_RELOADS])?;
    site.wait_for_followers("edge/conf", "applied", 1)?;
    site.write("conf/a", "bad")?;
    site.run("sync conf edge/conf --allow-private")?;
    let refusal = site.fail("status edge/conf --wait")?;
    ensure!(refusal.contains("pod: the command failed: exit status: 1"), "{refusal}");
    ensure!(site.read("pod/live/a")? == "2" && site.read("pod/reloads")? == "12bad2");

    site.run("delete edge/conf")?;
    wait_for_log(&follower, "is left as it is, and may be old or missing: edge/conf has no value")?;
    ensure!(site.read("pod/live/a")? == "2");
    Ok(())
}

#[test]
fn a_follower_that_is_killed_before_the_programs_verdict_asks_again() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    let sync = |content: &str| site.write("file", content).and_then(|()| site.run("sync file edge/file"));
    sync("good")?;
    let mut follower = site.follow("pod", "edge/file", &["--exec", "grep -q good live || kill -9 $PPID"])?;
    site.wait_for_followers("edge/file", "applied", 1)?;
    sync("bad")?;
    follower.wait()?;
    ensure!(site.read("pod/live")? == "bad");

    // A start script runs this first. It must not answer for the program.
    site.run("follow edge/file pod/live --once")?;
    let _follower = site.follow("pod", "edge/file", &["--exec", "cat live >> loads; grep -q good live"])?;
    // The program may have been down all along, so the version gets a second attempt after the first rollback.
    wait::until_text("badgoodbadgood", || Ok(site.read("pod/loads").unwrap_or_default()))?;
    site.wait_for_followers("edge/file", "refused", 1)?;
    ensure!(site.read("pod/live")? == "good");
    Ok(())
}

#[test]
fn a_follower_that_restarts_takes_an_older_value_only_from_a_mesh_that_stays_current() -> Result<()> {
    // To a follower, a second mesh is like a daemon that lacks the last write.
    let behind = Site::start("replicas: 1")?;
    behind.run("set edge/file old")?;
    let ahead = Site::start("replicas: 1")?;
    ahead.run("set edge/file new")?;
    ahead.run(&format!("follow edge/file {} --once", behind.path("pod/live").display()))?;
    let _follower = behind.follow("pod", "edge/file", &["--exec", "cat live >> loads"])?;
    behind.wait_for_file("pod/loads", "newold")
}

#[test]
fn a_refusal_is_tried_again_if_the_program_was_down_or_the_content_is_set_again() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    let sync = |content: &str| site.write("file", content).and_then(|()| site.run("sync file edge/file"));
    sync("1")?;
    let _follower = site.follow("pod", "edge/file", &["--check", "test ! -e strict", "--exec", "test ! -e down"])?;
    site.wait_for_followers("edge/file", "applied", 1)?;

    site.write("pod/down", "")?;
    sync("2")?;
    site.wait_for_followers("edge/file", "refused", 1)?;
    fs::remove_file(site.path("pod/down"))?;
    site.wait_for_followers("edge/file", "applied", 1)?;

    site.write("pod/strict", "")?;
    sync("3")?;
    site.fail("status edge/file --wait")?;
    fs::remove_file(site.path("pod/strict"))?;
    sync("3")?;
    ensure!(site.status("edge/file")?["refused"] == 0, "an old refusal counts");
    site.wait_for_file("pod/live", "3")
}

#[test]
fn once_takes_a_file_or_says_why_not() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    site.write("conf/run.sh", "true")?;
    site.run("sync conf edge/folder")?;
    site.run("sync conf/run.sh edge/run.sh")?;
    site.run("follow edge/run.sh new/folder/ --once")?;
    ensure!(site.read("new/folder/run.sh")? == "true");
    site.run("follow edge/run.sh file --once")?;
    fs::set_permissions(site.path("conf/run.sh"), PermissionsExt::from_mode(0o700))?;
    site.run("sync conf/run.sh edge/run.sh --allow-private")?;
    site.run("follow edge/run.sh file --once")?;
    ensure!(fs::metadata(site.path("file"))?.mode() & 0o777 == 0o755);

    site.run(&format!("set edge/garbage garbage --content-type {FOLDER_TYPE}"))?;
    site.run("set edge/later x --content-type application/vnd.overlay.folder.v2+tar")?;
    for (arguments, cause) in [
        ("edge/folder file", "is a file"),
        ("edge/folder out --max-size 3", "--max-size"),
        ("edge/folder out --max-files 0", "--max-files"),
        ("edge/garbage out", "the archive is not valid"),
        ("edge/later out", "a later version"),
        ("edge/run.sh /dev/null", "neither a regular file nor a folder"),
    ] {
        let error = site.fail(&format!("follow {arguments} --once"))?;
        ensure!(error.contains(cause), "{error}");
    }
    site.time_out("follow edge/absent out --once", "within --timeout")?;
    ensure!(fs::read_dir(site.path("out"))?.count() == 0);
    site.leave_old_files("follow edge/absent file --once")?;
    ensure!(site.read("file")? == "true");

    let mut forbidden = site.follow("pod", "other/key", &[])?;
    ensure!(forbidden.wait()?.code() == Some(1) && forbidden.log().contains("values.read"), "{}", forbidden.log());
    Ok(())
}

#[test]
#[ignore = "needs the right to create namespaces: tests/run processes"]
fn a_full_volume_keeps_the_last_good_version() -> Result<()> {
    const NAMESPACE: [&str; 2] = ["--map-root-user", "--mount"];
    let site = Site::start("replicas: 1")?;
    let program = built("overlay-daemon")?;
    let follower = Process::start("follower", Path::new("unshare"), &site.path("log"), |command| {
        let script = r#"mkdir live && mount -t tmpfs -o size=1m none live && exec "$0" value follow edge/conf live --keep-previous"#;
        site.in_pod(command).args(NAMESPACE).args(["sh", "-c", script]).arg(program);
    })?;
    let size = || fs::metadata(format!("/proc/{}/cwd/live/data", follower.id())).map(|file| file.len());
    // The third fits only without the first. The fourth fails while it is written, and the fifth before its download.
    for (bytes, state, kept) in [
        (400_000, "applied", 400_000),
        (400_001, "applied", 400_001),
        (400_002, "applied", 400_002),
        (680_000, "refused", 400_002),
        (2_000_000, "refused", 400_002),
        (5, "applied", 5),
    ] {
        site.write("conf/data", vec![1; bytes])?;
        site.run("sync conf edge/conf")?;
        site.wait_for_followers("edge/conf", state, 1)?;
        ensure!(size()? == kept, "{bytes}: {}", follower.log());
    }
    wait_for_log(&follower, "No space left")?;
    wait_for_log(&follower, "has no room")
}

#[test]
#[ignore = "moves 200 MB: tests/run files"]
fn the_memory_of_a_source_and_a_follower_does_not_grow_with_the_size() -> Result<()> {
    const LARGE_BYTES: u64 = 200_000_000;
    let site = Site::with_profile(Profile::Macronode, "replicas: 1")?;
    fs::create_dir(site.path("conf"))?;
    objects::write_file(&site.path("conf/model"), 2_000_000)?;
    let source = site.spawn("source", "sync conf edge/conf --watch")?;
    let follower = site.follow("pod", "edge/conf", &[])?;
    site.wait_for_followers("edge/conf", "applied", 1)?;
    let peaks_before = [source.peak_kib()?, follower.peak_kib()?];

    objects::write_file(&site.path("large"), LARGE_BYTES)?;
    fs::rename(site.path("large"), site.path("conf/model"))?;
    wait::until_true("the large file", || Ok(fs::metadata(site.path("pod/live/model"))?.len() == LARGE_BYTES))?;
    ensure!(fs::read(site.path("pod/live/model"))? == fs::read(site.path("conf/model"))?);
    for (process, before) in [source, follower].iter().zip(peaks_before) {
        let growth_kib = process.peak_kib()? - before;
        println!("the peak of {before} KiB has grown by {growth_kib} KiB");
        ensure!(growth_kib < LARGE_BYTES / 1_024 / 10, "the peak has grown by {growth_kib} KiB");
    }
    Ok(())
}
