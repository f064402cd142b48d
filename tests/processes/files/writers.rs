//! `value sync` while a program is still writing a file. The test's own process is that program.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write;

use super::*;

const WAITING: &str = "for a program to close";

fn wait_for_value(site: &Site, key: &str, content: &str) -> Result<()> {
    wait::until_true(content, || Ok(site.run(&format!("get {key}")).is_ok_and(|value| value == content)))
}

/// Writes a file in two steps. The source must wait between them, and leave the key of that name as it is.
fn write_slowly(site: &Site, source: &Process, file: &str, start: &str) -> Result<()> {
    let value = || site.run(&format!("get {file}")).ok();
    let before = value();
    let waits = source.log().matches(WAITING).count();
    let mut writer = File::create(site.path(file))?;
    writer.write_all(start.as_bytes())?;
    wait::until_true("the source to wait", || {
        let is_waiting = source.log().matches(WAITING).count() > waits;
        ensure!(value() == before, "{file} was synced while it was open");
        Ok(is_waiting)
    })?;
    writer.write_all(b"end")?;
    drop(writer);
    wait_for_value(site, file, &format!("{start}end"))
}

#[test]
fn a_first_sync_waits_for_a_writer_that_was_there_before() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    for (name, options) in [("once", ""), ("watch", " --watch")] {
        let mut writer = File::create(site.path(name))?;
        let source = site.spawn(name, &format!("sync {name} {name} --writer-timeout 1h{options}"))?;
        wait::until_true("the source to wait", || {
            ensure!(site.run(&format!("get {name}")).is_err(), "it was synced while it was open");
            Ok(source.log().contains(WAITING))
        })?;
        writer.write_all(b"whole")?;
        drop(writer);
        wait_for_value(&site, name, "whole")?;
    }
    Ok(())
}

#[test]
#[ignore = "needs the right to create namespaces: tests/run processes"]
fn a_watch_waits_for_a_writer_in_another_container() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    site.write("lists/deep/deny", "old")?;
    site.write("elsewhere/target", "old")?;
    std::os::unix::fs::symlink("../elsewhere/target", site.path("lists/link"))?;
    let sync = site.value("sync lists lists/* --watch --writer-timeout 1h")?;
    let mut source = containers::start(&site, &sync)?;
    wait_for_value(&site, "lists/link", "old")?;
    for (file, start) in
        [("lists/deep/deny", ""), ("lists/deep/deny", "half"), ("lists/new", ""), ("lists/link", "half")]
    {
        write_slowly(&site, &source, file, start)?;
    }
    source.kill().map(drop)
}

#[test]
fn a_file_that_stays_open_is_synced_only_on_request() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    site.write("deny", "old")?;
    let source = site.spawn("sync", "sync deny deny --watch --writer-timeout 100ms")?;
    wait_for_value(&site, "deny", "old")?;
    let mut writer = File::create(site.path("deny"))?;
    writer.write_all(b"half")?;
    wait_for_log(&source, "still open for writing after 100ms")?;
    wait::until_true("further waits", || {
        ensure!(site.run("get deny")? == "old", "it was synced while it was open");
        Ok(source.log().matches(WAITING).count() >= 3)
    })?;
    ensure!(site.fail("sync deny deny --writer-timeout 100ms")?.contains("deny is still open for writing"));
    ensure!(site.run("get deny")? == "old");

    site.run("sync deny other --writer-timeout 0s")?;
    ensure!(site.run("get other")? == "half");
    writer.write_all(b" and the rest")?;
    // The command must not wait for its own output.
    let mut own_output = site.value("sync deny other")?.stdout(writer).spawn()?;
    ensure!(own_output.wait()?.success());
    wait::until_true("the closed file", || Ok(site.run("get deny")?.starts_with("half and the rest")))
}

#[test]
#[ignore = "takes long: tests/run processes"]
fn the_last_good_version_is_renewed_while_a_file_stays_open() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    let large = "x".repeat(100_000);
    site.write("lists/deny", "old")?;
    site.write("lists/large", &large)?;
    let source = site.spawn("sync", "sync lists lists/* --watch --ttl 60s")?;
    wait_for_value(&site, "lists/deny", "old")?;
    let _writer = File::create(site.path("lists/deny"))?;
    wait_for_log(&source, "still open for writing")?;
    site.run("set lists/brief 1 --ttl 50s")?;
    let mut ends = BTreeSet::new();
    wait::until_true("two renewals", || {
        let listed: Value = serde_json::from_str(&site.run("list lists/deny -o json")?)?;
        ensure!(listed["data_base64"] == "b2xk", "{listed}");
        ends.insert(listed["expires"].to_string());
        Ok(ends.len() >= 3)
    })?;
    ensure!(site.run("get lists/large")? == large);
    // Somebody else's shorter lifetime is not renewed.
    wait::until_true("the end of the other value", || Ok(!site.run("list lists/*")?.contains("brief")))?;
    Ok(())
}
