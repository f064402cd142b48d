//! `value sync`.

use std::os::unix::fs::{DirBuilderExt, PermissionsExt, symlink};

use super::*;

#[test]
fn a_prefix_gets_exactly_the_files_of_a_folder() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    site.write("flags/a.json", "true")?;
    site.write("flags/team/b.yaml", "on: true")?;
    site.write("flags/large.bin", vec![7; 200_000])?;
    site.write("flags/.git/HEAD", "ref")?;
    let sync = || Ok::<_, anyhow::Error>(String::from_utf8(site.value("sync flags flags/*")?.output()?.stderr)?);
    let first = sync()?;
    ensure!(first == "flags/* has 3 keys. 195 KiB were uploaded\n", "{first}");
    let listed = site.run("list flags/*")?;
    ensure!(
        listed.contains("application/json")
            && listed.contains("flags/team/b.yaml")
            && listed.contains("application/yaml")
    );

    fs::remove_file(site.path("flags/a.json"))?;
    let second = sync()?;
    ensure!(second == "flags/* has 2 keys\n", "{second}");
    ensure!(!site.run("list flags/*")?.contains("a.json"));

    fs::create_dir_all(site.path("empty/folder"))?;
    site.write("odd/a*b", "")?;
    fs::create_dir(site.path("dangling"))?;
    symlink("gone", site.path("dangling/link"))?;
    for (path, cause) in [
        ("empty", "--allow-empty"),
        ("missing", "does not exist"),
        ("flags/large.bin", "takes a folder"),
        ("odd", "rename \"a*b\""),
        ("dangling", "a link to something that does not exist"),
    ] {
        let error = site.fail(&format!("sync {path} flags/*"))?;
        ensure!(error.contains(cause), "{error}");
    }
    ensure!(site.run("list flags/* -o json")?.lines().count() == 2);
    site.run("sync empty flags/* --allow-empty")?;
    ensure!(site.run("list flags/* -o json")?.is_empty());
    Ok(())
}

#[test]
fn flags_become_json_and_files_that_readers_would_misread_are_named() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    let cut_off = format!("[{}", "1,".repeat(50_000));
    // Each file has its name, content and content type, and a part of its warning.
    let files = [
        ("checkout", "false\n", "application/json", None),
        ("export.pdf", "false", "application/json", None),
        ("script", "true", "application/json; executable=true", None),
        ("word.txt", "false", "text/plain", None),
        ("version", "1.10", "application/octet-stream", None),
        ("python", "False", "application/octet-stream", Some("take it for true")),
        ("whole.json", "{}", "application/json", None),
        ("commented.json", "{\n// on\n}", "application/json", Some("not valid JSON at line 2")),
        ("large.json", &cut_off, "application/json", Some("ends too early")),
    ];
    for (name, content, ..) in files {
        site.write(&format!("flags/{name}"), content)?;
    }
    fs::set_permissions(site.path("flags/script"), fs::Permissions::from_mode(0o755))?;
    let messages = String::from_utf8(site.value("sync flags flags/* --quiet")?.output()?.stderr)?;
    for (name, content, content_type, cause) in files {
        let listed: Value = serde_json::from_str(&site.run(&format!("list flags/{name} -o json"))?)?;
        ensure!(listed["content_type"] == content_type, "{listed}");
        ensure!(site.run(&format!("get flags/{name}"))? == content, "{name}");
        let warning = messages.lines().find(|line| line.starts_with(&format!("warning: {name}: ")));
        let is_expected = cause.map_or(warning.is_none(), |cause| warning.is_some_and(|line| line.contains(cause)));
        ensure!(is_expected, "{name}: {messages}");
    }

    let source = site.spawn("sync", "sync flags flags/* --watch")?;
    wait_for_log(&source, "has 9 keys")?;
    site.write("flags/whole.json", "{")?;
    wait_for_log(&source, "warning: whole.json: ")?;
    ensure!(source.log().matches("warning: python: ").count() == 1, "{}", source.log());
    Ok(())
}

#[test]
fn a_key_gets_an_upload_only_for_changed_content() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    site.create_token(["--write", "edge/*"])?;
    site.write("small", vec![1; 100_000])?;
    site.write("large", vec![2; 3_000_000])?;
    for (arguments, is_uploaded) in [
        ("small edge/file", true),
        ("small edge/file", false),
        ("small edge/file --token-file token", false),
        ("large edge/file", true),
        // An upload is quicker than a search.
        ("small edge/file", true),
        ("large edge/file", false),
    ] {
        let output = site.value(&format!("sync {arguments}"))?.output()?;
        let messages = String::from_utf8(output.stderr)?;
        ensure!(
            output.status.success() && messages.contains("were uploaded") == is_uploaded,
            "{arguments}: {messages}"
        );
    }
    Ok(())
}

#[test]
fn a_key_that_was_probably_not_meant_is_named() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    site.write("flags/a", "on")?;
    for (words, note) in [
        ("sync edge/conf ./flags", "The order is PATH KEYS"),
        ("follow ./live edge/conf --present", "The order is KEY PATH"),
    ] {
        let messages = String::from_utf8(site.value(words)?.output()?.stderr)?;
        ensure!(messages.contains(note), "{words}: {messages}");
    }
    // That is what a shell makes of `flags/*`.
    let expanded = site.value("sync flags flags/a")?.output()?;
    let names_fix = String::from_utf8_lossy(&expanded.stderr).contains("quote its '*'");
    ensure!(expanded.status.code() == Some(2) && names_fix && site.run("get flags/a").is_err(), "{expanded:?}");
    site.write("flags/b", "on")?;
    site.run("sync flags flags/a")?;
    Ok(())
}

#[test]
fn a_watch_follows_a_switched_link_and_renews_its_values() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    let check_out = |revision: &str| {
        site.write(&format!("{revision}/flags/{revision}"), revision)?;
        symlink(revision, site.path("next"))?;
        Ok::<_, anyhow::Error>(fs::rename(site.path("next"), site.path("current"))?)
    };
    let wait_for_key = |key: &str| {
        wait::until(key, || {
            let listed = site.run("list flags/* -o json")?;
            Ok(match serde_json::from_str::<Value>(&listed) {
                Ok(only) if only["key"] == key => Poll::Ready(only),
                _ => Poll::Pending(listed),
            })
        })
    };
    let mut source = site.spawn("sync", "sync current/flags flags/* --watch")?;
    wait_for_log(&source, "does not exist")?;
    check_out("one")?;
    wait_for_key("flags/one")?;
    check_out("two")?;
    wait_for_key("flags/two")?;
    ensure!(source.stop()?.success());

    let source = site.spawn("renew", "sync current/flags flags/* --watch --ttl 2s")?;
    wait::until_true("two renewals", || Ok(source.log().matches("has 1 key").count() >= 3))?;
    wait_for_key("flags/two").map(drop)
}

#[test]
fn a_watch_warns_of_a_change_that_its_next_sync_undoes() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    site.write("flags/a", "of the file")?;
    let source = site.spawn("sync", "sync flags flags/* --watch")?;
    wait_for_log(&source, "has 1 key")?;
    site.run("set flags/a by-hand")?;
    wait_for_log(&source, "warning: somebody else has changed flags/a, which the next sync of flags/* undoes")?;
    assert_eq!(site.run("get flags/a")?, "by-hand");
    Ok(())
}

#[test]
fn files_of_editors_and_excluded_ones_neither_join_nor_stop_a_sync() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    site.write("conf/sites/a.conf", "a")?;
    let clean = site.run("sync conf edge/conf")?;

    site.write("conf/sites/.a.conf.swp", "Vim")?;
    site.write("conf/sites/#a.conf#", "Emacs")?;
    symlink("user@host.123", site.path("conf/sites/.#a.conf"))?;
    fs::DirBuilder::new().mode(0o000).create(site.path("conf/lost+found"))?;
    let sync = site.value("sync conf edge/conf")?;
    let mut unprivileged = overlay_tests::programs::command("setpriv");
    // Root could read any folder.
    unprivileged.args(rustix::process::geteuid().is_root().then_some("--bounding-set=-all"));
    unprivileged.arg(sync.get_program()).args(sync.get_args()).current_dir(site.folder.path());
    ensure!(objects::output(&mut unprivileged)? == clean);
    fs::remove_dir(site.path("conf/lost+found"))?;

    site.write("conf/drafts/b.conf", "b")?;
    symlink(".", site.path("conf/loop"))?;
    std::os::unix::net::UnixListener::bind(site.path("conf/sites/admin.sock"))?;
    ensure!(site.fail("sync conf edge/conf")?.contains("use --exclude"));
    let excluding = "sync conf edge/conf --exclude drafts/ --exclude /loop --exclude *.sock";
    ensure!(site.run(excluding)? == clean);
    ensure!(site.run(&format!("{excluding} --exclude !*.swp"))? != clean);
    ensure!(site.fail("sync conf edge/conf --exclude *")?.contains("all are excluded"));
    let completed = site.value("sync conf edge/conf --exclude conf/drafts/")?.output()?;
    let names_fix = String::from_utf8_lossy(&completed.stderr).contains("write '/drafts'");
    ensure!(completed.status.code() == Some(2) && names_fix, "{completed:?}");
    Ok(())
}

#[test]
fn a_private_file_is_synced_only_on_request() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    let set_mode = |name: &str, mode| fs::set_permissions(site.path(name), fs::Permissions::from_mode(mode));
    site.write("conf/tls/key", "old")?;
    set_mode("conf", 0o700)?;
    let source = site.spawn("sync", "sync conf watched/* --watch")?;
    wait_for_log(&source, "has 1 key")?;

    for (name, private, public) in
        [("conf/tls/key", 0o600, 0o644), ("conf/tls/key", 0o640, 0o644), ("conf/tls", 0o700, 0o755)]
    {
        let cause = format!("{name} has the mode {private:o}");
        let before = site.run("get watched/tls/key")?;
        set_mode(name, private)?;
        site.write("conf/tls/key", &cause)?;
        wait_for_log(&source, &cause)?;
        ensure!(site.run("get watched/tls/key")? == before);
        for words in ["sync conf once/*", "sync conf once/folder"] {
            let error = site.fail(words)?;
            ensure!(error.contains(&cause) && error.contains("--allow-private"), "{error}");
        }
        ensure!(site.run("list once/* -o json")?.is_empty());
        site.run("sync conf allowed/* --allow-private")?;
        ensure!(site.run("get allowed/tls/key")? == cause);

        set_mode(name, public)?;
        wait::until_true("the readable file", || Ok(site.run("get watched/tls/key")? == cause))?;
    }
    site.write("home/key", "secret")?;
    set_mode("home", 0o700)?;
    std::os::unix::fs::symlink("../home/key", site.path("conf/link"))?;
    ensure!(site.fail("sync conf once/*")?.contains("home has the mode 700"));
    set_mode("conf/tls/key", 0o600)?;
    ensure!(site.fail("sync conf/tls/key once/file")?.contains("has the mode 600"));
    Ok(())
}

#[test]
fn a_link_out_of_a_checkout_is_refused() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    for file in ["home/key", "repo/.git/config", "repo/.git/annex/large", "repo/base", "repo/conf/a"] {
        site.write(file, "text")?;
    }
    for (link, target) in
        [("repo/conf/inside", "../base"), ("repo/conf/annexed", "../.git/annex/large"), ("current", "repo")]
    {
        symlink(target, site.path(link))?;
    }
    let source = site.spawn("sync", "sync current/conf conf/* --watch")?;
    wait_for_log(&source, "has 3 keys")?;

    let links = [("file", "../../home/key"), ("folder", "../../home"), ("git", "../.git/config")];
    for (name, target) in links {
        symlink(target, site.path(&format!("repo/conf/{name}")))?;
        wait_for_log(&source, &format!("the link current/conf/{name} leads out of its Git checkout"))?;
    }
    for path in ["repo/conf", "repo/conf/file", "repo/conf/folder/", "repo/conf/folder/key"] {
        let error = site.fail(&format!("sync {path} other"))?;
        ensure!(error.contains("the link repo/conf/f"), "{error}");
    }
    ensure!(site.run("list * -o json")?.lines().count() == 3);
    site.run("sync repo/conf other --exclude f* --exclude git")?;

    site.write("repo/conf/b", "text")?;
    for (name, _) in links {
        fs::remove_file(site.path(&format!("repo/conf/{name}")))?;
    }
    wait_for_log(&source, "has 4 keys")
}
