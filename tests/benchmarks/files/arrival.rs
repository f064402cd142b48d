//! Measures when a new version has been renamed into place everywhere.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_tests::wait::{DEADLINE, now};

const POLL_INTERVAL: Duration = Duration::from_micros(500);

fn inode(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().map(|file| file.ino())
}

/// Starts `writer`, and returns the milliseconds until every path names another file than before.
pub(super) fn replaced_ms(writer: &mut Command, paths: &[PathBuf]) -> Result<f64> {
    let before: Vec<Option<u64>> = paths.iter().map(|path| inode(path)).collect();
    let began = now();
    let mut writer = writer.stdin(Stdio::null()).stdout(Stdio::null()).spawn()?;
    for (path, old) in paths.iter().zip(before) {
        while inode(path) == old {
            let has_failed = writer.try_wait()?.is_some_and(|status| !status.success());
            ensure!(!has_failed && began.elapsed() < DEADLINE, "{} has not changed", path.display());
            sleep(POLL_INTERVAL);
        }
    }
    let elapsed = began.elapsed();
    ensure!(writer.wait()?.success(), "the writer has failed");
    Ok(elapsed.as_secs_f64() * 1e3)
}

/// Checks that a copy has the bytes of its original, which is a file or a folder.
pub(super) fn ensure_equal(original: &Path, copy: &Path) -> Result<()> {
    if original.is_file() {
        ensure!(fs::read(original)? == fs::read(copy)?, "{} differs", copy.display());
        return Ok(());
    }
    for entry in fs::read_dir(original)? {
        let entry = entry?;
        ensure_equal(&entry.path(), &copy.join(entry.file_name()))?;
    }
    Ok(())
}
