//! `value follow --entries`, as the container that follows a pod's files runs it.

use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;

use overlay_tests::http;
use overlay_tests::ports::free_ports;
use serde_json::json;

use super::*;

/// A user that has no name and no home, and owns nothing.
const STRANGER: [&str; 5] = ["--reuid=54321", "--regid=54321", "--clear-groups", "--pdeathsig=KILL", "--"];

/// The words that run the daemon's program as a container would. Only root can become another user.
fn container_command() -> Vec<String> {
    let user = if rustix::process::geteuid().is_root() { &STRANGER[..] } else { &["--"] };
    user.iter().chain(&["./overlay-daemon"]).map(|word| (*word).to_owned()).collect()
}

/// Gives the site what a container has: the program, a token that anybody may read, and empty volumes that anybody may write.
fn mount(site: &Site, volumes: &[&str]) -> Result<()> {
    fs::set_permissions(site.path(""), PermissionsExt::from_mode(0o755))?;
    // A file that this process has written may be busy, since other tests fork meanwhile.
    objects::output(overlay_tests::programs::command("install").arg(built("overlay-daemon")?).arg(site.path("")))?;
    for volume in volumes {
        fs::create_dir(site.path(volume))?;
        fs::set_permissions(site.path(volume), PermissionsExt::from_mode(0o777))?;
    }
    fs::copy(&site.token_file, site.path("token"))?;
    Ok(fs::set_permissions(site.path("token"), PermissionsExt::from_mode(0o444))?)
}

#[test]
#[ignore = "needs Prometheus: tests/run processes"]
fn a_pod_gets_its_files_before_prometheus_starts_and_keeps_them_when_it_refuses() -> Result<()> {
    // Other users may not enter the folder that TMPDIR names.
    let site = Site { folder: tempfile::tempdir_in("/tmp")?, ..Site::start("replicas: 1")? };
    let [sidecar_address, address] = free_ports::<2>()?.map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    mount(&site, &["main", "rules", "extra"])?;
    let notify = format!("http://{address}/-/reload");
    let entries = json!([
        {"key": "edge/main", "path": "main/", "notify": notify, "maxSize": 1_048_576},
        {"key": "edge/rules.yml", "path": "rules/", "notify": notify},
        {"key": "edge/extra", "path": "extra/", "maxSize": 3, "optional": true},
    ]);
    let mut words = container_command();
    words.extend(["value", "follow", "--name", "pod", "--entries", &entries.to_string()].map(str::to_owned));
    // The probe has neither a mesh nor a token.
    let probe = || {
        overlay_tests::programs::command("setpriv").args(&words).arg("--present").current_dir(site.path("")).output()
    };
    let sync_main = |interval: &str| {
        let rules = site.path("rules/rules.yml");
        let config = json!({"global": {"scrape_interval": interval}, "rule_files": [rules]});
        site.write("conf/prometheus.yml", config.to_string())?;
        site.run("sync conf edge/main")
    };
    let runs_with = |interval: &str| anyhow::Ok(http::get(address, "/api/v1/status/config")?.body.contains(interval));

    let start_follower = || {
        Process::start("follower", Path::new("setpriv"), &site.path("follower.log"), |command| {
            site.in_pod(command).env("OVERLAY_URL", format!("http://{sidecar_address}"));
            command.env("OVERLAY_TOKEN_FILE", site.path("token")).args(&words);
        })
    };
    let mut follower = start_follower()?;
    wait_for_log(&follower, "waiting for the mesh")?;
    sync_main("17s")?;
    let missing = failure(&probe()?)?;
    ensure!(missing.contains("edge/main") && missing.contains("edge/rules.yml"), "{missing}");

    let _sidecar = site.start_sidecar("sidecar", &sidecar_address.to_string())?;
    wait_for_log(&follower, "nothing listens")?;
    let missing = failure(&probe()?)?;
    ensure!(missing.trim() == "error: rules/ has no version of edge/rules.yml yet", "{missing}");
    site.run("set edge/rules.yml {}")?;
    wait::until_true("the probe", || Ok(probe()?.status.success()))?;

    let _prometheus = Process::start("prometheus", Path::new("prometheus"), &site.path("log"), |command| {
        command.args(["--config.file=main/prometheus.yml", "--storage.tsdb.path=data", "--web.enable-lifecycle"]);
        command.arg(format!("--web.listen-address={address}")).current_dir(site.path(""));
    })?;
    site.wait_for_followers("edge/main", "applied", 1)?;
    site.wait_for_followers("edge/rules.yml", "applied", 1)?;
    sync_main("23s")?;
    site.wait_for_followers("edge/main", "applied", 1)?;
    ensure!(runs_with("23s")?);

    sync_main("soon")?;
    let refusal = site.fail("status edge/main --wait")?;
    ensure!(refusal.contains("pod: /-/reload answered 500"), "{refusal}");
    ensure!(site.read("main/prometheus.yml")?.contains("23s") && runs_with("23s")?);
    site.run("set edge/extra long")?;
    ensure!(site.fail("status edge/extra --wait")?.contains("more than 3 bytes"));

    ensure!(follower.stop()?.success());
    for key in ["edge/main", "edge/rules.yml", "edge/extra"] {
        ensure!(site.status(key)?["followers"] == json!([]), "the report for {key} stays");
    }
    site.write("main/prometheus.yml", "")?;
    ensure!(failure(&probe()?)?.contains("edge/main"), "a damaged version counts");

    fs::set_permissions(site.path("extra"), PermissionsExt::from_mode(0o555))?;
    let mut follower = start_follower()?;
    ensure!(follower.wait()?.code() == Some(1), "{}", follower.log());
    ensure!(follower.log().contains("extra/: Permission denied"), "{}", follower.log());
    Ok(())
}

#[test]
fn a_cache_that_the_follower_cannot_delete_holds_up_no_version() -> Result<()> {
    let site = Site { folder: tempfile::tempdir_in("/tmp")?, ..Site::start("replicas: 1")? };
    mount(&site, &["volume"])?;
    let follow = |option: &str| {
        let mut command = overlay_tests::programs::command("setpriv");
        site.in_pod(&mut command).env("OVERLAY_TOKEN_FILE", site.path("token")).args(container_command());
        objects::output(command.args(["value", "follow", "edge/code", "volume/live", option]))
    };
    for version in ["1", "2", "3", "4"] {
        site.write("code/jobs/main.py", version)?;
        site.run("sync code edge/code")?;
        follow("--once")?;
        ensure!(
            site.read("volume/live/jobs/main.py")? == version && fs::read_dir(site.path("volume/live"))?.count() == 3
        );
        site.write("volume/live/jobs/__pycache__/main.pyc", "compiled")?;
        fs::set_permissions(site.path("volume/live/jobs/__pycache__"), PermissionsExt::from_mode(0o555))?;
        follow("--present")?;
    }
    objects::output(overlay_tests::programs::command("chmod").args(["-R", "u+w"]).arg(site.path("volume"))).map(drop)
}

#[test]
fn once_does_not_wait_for_an_optional_key() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    site.run("set edge/a 1")?;
    site.run("set edge/b 2")?;
    let entries = json!([
        {"key": "edge/a", "path": "a"},
        {"key": "edge/b", "path": "b", "optional": true},
        {"key": "edge/c", "path": "c", "optional": true},
    ]);
    site.run(&format!("follow --once --timeout 60s --entries {entries}"))?;
    ensure!(site.read("a")? == "1" && site.read("b")? == "2");
    site.run("follow edge/a a --present")?;
    ensure!(site.fail("follow edge/c c --present")?.contains("edge/c"));
    Ok(())
}

#[test]
fn once_names_only_the_missing_keys_when_it_times_out() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    site.run("set edge/b 1")?;
    let entries = json!(["a", "b", "c"].map(|name| json!({"key": format!("edge/{name}"), "path": name})));
    site.time_out(&format!("follow --once --entries {entries}"), "error: edge/a or edge/c was not applied")
}

#[test]
fn once_updates_the_other_entries_if_one_keeps_old_files() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    let entries = json!(["a", "b"].map(|name| json!({"key": format!("edge/{name}"), "path": name})));
    site.run("set edge/a old")?;
    site.run("set edge/b old")?;
    site.run(&format!("follow --once --entries {entries}"))?;
    site.run("delete edge/a")?;
    site.run("set edge/b new")?;

    let errors = site.leave_old_files(&format!("follow --once --entries {entries}"))?;
    ensure!(errors.contains("error: cannot get a current value of edge/a."), "{errors}");
    ensure!(site.read("a")? == "old" && site.read("b")? == "new");
    fs::remove_file(site.path("b"))?;
    site.run("delete edge/b")?;
    site.time_out(&format!("follow --once --entries {entries}"), "edge/b was not applied")
}

#[test]
fn once_reloads_a_program_for_one_entry_at_a_time() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    let mut entries = Vec::new();
    for number in 1..=8 {
        site.run(&format!("set edge/{number} 1"))?;
        entries
            .push(json!({"key": format!("edge/{number}"), "path": format!("live/{number}"), "optional": number > 4}));
    }
    let mut follow = site.value(&format!("follow --once --entries {}", json!(entries)))?;
    objects::output(follow.args(["--exec", "ls live | wc -l >> loads"]))?;
    assert_eq!(site.read("loads")?, "1\n2\n3\n4\n5\n6\n7\n8\n");
    Ok(())
}

#[test]
fn once_leaves_no_refused_version_of_any_entry_in_place() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    let names = ["a", "b", "c", "d"];
    let entries = json!(names.map(|name| json!({"key": format!("edge/{name}"), "path": name})));
    let follow = |content: &str| {
        for name in names {
            site.run(&format!("set edge/{name} {content}"))?;
        }
        let mut follow = site.value(&format!("follow --once --entries {entries}"))?;
        anyhow::Ok(follow.args(["--exec", "! grep bad a b c d"]).output()?)
    };
    let first = follow("good")?;
    ensure!(first.status.success(), "{first:?}");

    let refusal = failure(&follow("bad")?)?;
    ensure!(refusal.contains("was not applied"), "{refusal}");
    for name in names {
        assert_eq!(site.read(name)?, "good", "{name}: {refusal}");
    }
    Ok(())
}

#[test]
fn a_program_never_refuses_one_entry_because_of_another() -> Result<()> {
    // The program reads both files. It takes its time over a bad one.
    const RELOAD: &str = "grep -q bad a b || exit 0; test $OVERLAY_KEY = edge/b || cat verdict; exit 1";
    // The checks of two entries may run at the same time, so each has its own file.
    const CHECK: &str = "cp $OVERLAY_CANDIDATE checked-${OVERLAY_KEY#edge/}";
    let site = Site::start("replicas: 1")?;
    site.run("set edge/a 1")?;
    site.run("set edge/b 1")?;
    objects::output(overlay_tests::programs::command("mkfifo").arg(site.path("verdict")))?;
    let entries = json!([{"key": "edge/a", "path": "a"}, {"key": "edge/b", "path": "b"}]).to_string();
    let follower = Process::start("follower", &built("overlay-daemon")?, &site.path("follower.log"), |command| {
        site.in_pod(command).args(["value", "follow", "--entries", &entries]);
        command.args(["--check", CHECK, "--exec", RELOAD]);
    })?;
    site.wait_for_followers("edge/a", "applied", 1)?;
    site.wait_for_followers("edge/b", "applied", 1)?;

    site.run("set edge/a bad")?;
    site.wait_for_file("a", "bad")?;
    site.run("set edge/b 2")?;
    site.wait_for_file("checked-b", "2")?;
    ensure!(site.status("edge/b")?["pending"] == 1, "{}", follower.log());
    site.write("verdict", "no")?;
    site.wait_for_followers("edge/a", "refused", 1)?;
    site.wait_for_followers("edge/b", "applied", 1)?;
    ensure!(!follower.log().contains("edge/b is refused"), "{}", follower.log());
    Ok(())
}

#[test]
fn a_key_without_a_right_does_not_stop_the_others() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    let entries = json!([{"key": "forbidden", "path": "a"}, {"key": "edge/b", "path": "b"}]).to_string();
    let follower = Process::start("follower", &built("overlay-daemon")?, &site.path("follower.log"), |command| {
        site.in_pod(command).args(["value", "follow", "--entries", &entries]);
    })?;
    wait_for_log(&follower, "a is left as it is")?;
    site.run("set edge/b 1")?;
    site.wait_for_file("b", "1")
}
