//! A daemon opens the folder in which a release stored objects, and serves each of them whole.

use std::fs;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use overlay_protocol::config::{Profile, Storage};
use overlay_tests::daemon::Daemon;
use overlay_tests::objects;
use overlay_tests::programs::recorded;
use serde_json::Value;

/// Where a manifest of format 1 has the end of the lifetime: after its header, and the name, size and time of the put.
const EXPIRY_OFFSET: usize = 15 + 2 + 16 + 1 + 32 + 8 + 8;

/// The manifest of an object whose lifetime ends in a day. The recorded one has ended since.
fn renewed(mut manifest: Vec<u8>, recorded_at_ms: u64) -> Result<Vec<u8>> {
    let (content, checksum) = manifest.split_last_chunk_mut::<32>().context("no checksum")?;
    ensure!(blake3::hash(content) == *checksum, "the recorded file is damaged");
    let expiry = content[EXPIRY_OFFSET..].first_chunk_mut::<8>().context("no lifetime")?;
    ensure!(u64::from_be_bytes(*expiry).abs_diff(recorded_at_ms) < 86_400_000, "this is not the end of its lifetime");
    *expiry = ((SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs() + 86_400) * 1_000).to_be_bytes();
    *checksum = blake3::hash(content).into();
    Ok(manifest)
}

#[test]
fn stored_objects_open_whole() -> Result<()> {
    for stored in recorded("objects")? {
        let recorded_at_ms = fs::read_to_string(stored.with_file_name("recorded-at"))?.trim().parse()?;
        let folder = tempfile::tempdir()?;
        for entry in fs::read_dir(&stored)? {
            let file = entry?;
            let bytes = fs::read(file.path())?;
            let is_manifest = file.path().extension().is_some_and(|extension| extension == "manifest");
            let bytes = if is_manifest { renewed(bytes, recorded_at_ms)? } else { bytes };
            fs::write(folder.path().join(file.file_name()), bytes)?;
        }
        let daemon = Daemon::start(Profile::Macronode, |config| {
            config.storage = Some(Storage { path: folder.path().to_owned(), size_bytes: 1 << 30 });
        })?;
        fs::write(daemon.folder().join("token"), daemon.local_token()?)?;

        let descriptions = fs::read_to_string(stored.with_file_name("has.json"))?;
        ensure!(descriptions.lines().count() >= 3, "{}", stored.display());
        for line in descriptions.lines() {
            let before: Value = serde_json::from_str(line)?;
            let name = before["name"].as_str().context("no name")?;
            objects::get(&daemon.socket(), name.parse()?)?;
            let today = objects::output(&mut objects::command(&daemon.socket(), &["has", name, "--output", "json"])?)?;
            let today: Value = serde_json::from_str(&today)?;
            let is_same = ["name", "size", "content_type"].iter().all(|member| today[member] == before[member]);
            ensure!(is_same && today["expires"].is_string(), "{before} is {today} today");
        }
    }
    Ok(())
}
