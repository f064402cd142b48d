//! `value sync` while a program is still writing a file. The test's own process is that program.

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
fn a_file_that_stays_open_holds_up_only_one_sync() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    let mut writer = File::create(site.path("journal"))?;
    let source = site.spawn("sync", "sync journal journal --watch --writer-timeout 1s")?;
    wait_for_value(&site, "journal", "")?;
    writer.write_all(b"more")?;
    wait_for_value(&site, "journal", "more")?;
    wait_for_log(&source, "still open for writing after 1s")?;
    ensure!(source.log().matches("still open for writing after 1s").count() == 1, "{}", source.log());

    let output = site.value("sync journal other --ttl 4s")?.output()?;
    ensure!(String::from_utf8_lossy(&output.stderr).contains("still open for writing after 1s"), "{output:?}");
    let output = site.value("sync journal other --writer-timeout 0s")?.output()?;
    ensure!(output.stderr.starts_with(b"other is "), "{output:?}");
    let output = site.value("sync journal other")?.stdout(writer).output()?;
    ensure!(output.stderr.starts_with(b"other is "), "it waits for its own output: {output:?}");
    Ok(())
}
