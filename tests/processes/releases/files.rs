//! Today's `value sync`, `follow` and `status` with the archives, reports and followers' folders of a release.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use overlay_tests::http::sample;
use overlay_tests::local_mesh::{Daemon, Mesh, one_mesh};
use overlay_tests::programs::{self, ensure_same_members, recorded};
use overlay_tests::{objects, profile};
use serde_json::{Value, json};
use walkdir::WalkDir;

/// A program that notes each version that it is told of.
const ACCEPTING: &str = "head -n 1 live/alerts.yml >> told";

/// A mesh, whose folder has the originals `first` and `second` of a release, and a folder for each of its followers.
struct Site {
    mesh: Mesh,
    daemon: Daemon,
    /// The recorded values, with the reports.
    values: Vec<Value>,
}

impl Site {
    fn start(recording: &Path) -> Result<Self> {
        let mesh = Mesh::start(&one_mesh("mesh", profile::primary(), "replicas: 1"))?;
        for archive in ["originals.tar.gz", "followers.tar.gz"] {
            objects::output(
                programs::command("tar").arg("-xpf").arg(recording.join(archive)).current_dir(mesh.folder()),
            )?;
        }
        let daemon = mesh.ready()?.swap_remove(0);
        Ok(Self { mesh, daemon, values: serde_json::from_slice(&fs::read(recording.join("values.json"))?)? })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.mesh.folder().join(name)
    }

    fn run(&self, arguments: &[&str]) -> Result<String> {
        objects::output(objects::command(&self.daemon.socket, arguments)?.current_dir(self.mesh.folder()))
    }

    /// A member of the key `folder`, as it was recorded.
    fn recorded(&self, member: &str) -> Result<&str> {
        let value = self.values.iter().find(|value| value["key"] == "folder");
        value.and_then(|value| value[member].as_str()).context("not recorded")
    }

    /// That member today.
    fn present(&self, member: &str) -> Result<Value> {
        Ok(serde_json::from_str::<Value>(&self.run(&["value", "list", "folder", "-o", "json"])?)?[member].take())
    }

    /// Gives both keys the second version.
    fn sync_second(&self) -> Result<()> {
        self.run(&["value", "sync", "--allow-private", "second", "folder"])?;
        self.run(&["value", "sync", "second/alerts.yml", "file"]).map(drop)
    }

    /// How many requests for objects the daemon has answered. Each download needs one.
    fn object_reads(&self) -> Result<f64> {
        sample(&self.daemon.metrics()?, "request_latency_seconds_count", r#"route="object_read""#)
    }

    /// Runs today's follower in the place of a recorded one, until it has a verdict.
    fn follow(&self, follower: &str, script: &str) -> Result<String> {
        let [key, path] = if is_of_file(follower) { ["file", "live/alerts.yml"] } else { ["folder", "live/"] };
        let arguments = ["value", "follow", key, path, "--once", "--timeout", "1m", "--exec", script];
        objects::output(objects::command(&self.daemon.socket, &arguments)?.current_dir(self.path(follower)))
    }

    fn told(&self, follower: &str) -> String {
        fs::read_to_string(self.path(follower).join("told")).unwrap_or_default()
    }

    /// Checks that a follower's folder has this version, and nothing that the kubelet would not leave there.
    fn ensure_version(&self, follower: &str, version: &str) -> Result<()> {
        let live = self.path(follower).join("live");
        let mut expected = files(&self.path(version))?;
        expected.retain(|name, _| !is_of_file(follower) || name == "alerts.yml");
        let found = files(&live)?;
        ensure!(found == expected, "{follower} lacks the {version} version: {found:#?}");

        let mut others = Vec::new();
        for entry in fs::read_dir(&live)? {
            others.push(PathBuf::from(entry?.file_name()));
        }
        others.retain(|name| !self.path(version).join(name).exists());
        others.sort();
        let allowed =
            if is_of_file(follower) { vec![] } else { vec!["..data".into(), fs::read_link(live.join("..data"))?] };
        ensure!(others == allowed, "{follower} has {others:?} in view");
        Ok(())
    }
}

fn is_of_file(follower: &str) -> bool {
    follower.ends_with("-file")
}

/// The hash and the executable bit of each file that a program opens by its ordinary name.
fn files(folder: &Path) -> Result<BTreeMap<String, String>> {
    let mut files = BTreeMap::new();
    let walk = WalkDir::new(folder).follow_links(true).into_iter();
    for entry in walk.filter_entry(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"..")) {
        let path = entry?.into_path();
        if path.is_file() {
            let facts = format!("{} {:o}", blake3::hash(&fs::read(&path)?), path.metadata()?.mode() & 0o100);
            files.insert(path.strip_prefix(folder)?.display().to_string(), facts);
        }
    }
    ensure!(!files.is_empty(), "{} has no files", folder.display());
    Ok(files)
}

/// Other bytes would be another content, and every program would reload after an upgrade of the source.
#[test]
#[ignore = "takes long: tests/run releases"]
fn archives_are_applied_and_packed_alike() -> Result<()> {
    for recording in recorded("files")? {
        let site = Site::start(&recording)?;
        let content_type = site.recorded("content_type")?;
        fs::create_dir(site.path("new"))?;
        for version in ["first", "second"] {
            let archive = recording.join(format!("{version}.tar")).display().to_string();
            let content = site.run(&["value", "set", "folder", "--file", &archive, "--content-type", content_type])?;
            for follower in ["new", "confirmed", "refusing"] {
                site.follow(follower, ACCEPTING)?;
                site.ensure_version(follower, version)?;
            }
            site.run(&["value", "delete", "folder"])?;
            assert_eq!(site.run(&["value", "sync", "--allow-private", version, "folder"])?, content);
            assert_eq!(site.present("content_type")?, content_type);
        }
    }
    Ok(())
}

#[test]
#[ignore = "takes long: tests/run releases"]
fn reports_count_by_their_content() -> Result<()> {
    for recording in recorded("files")? {
        let site = Site::start(&recording)?;
        let status =
            || anyhow::Ok(serde_json::from_str::<Value>(&site.run(&["value", "status", "folder", "-o", "json"])?)?);
        let column = |status: &Value, member: &str| -> Value {
            status["followers"].as_array().into_iter().flatten().map(|follower| follower[member].clone()).collect()
        };
        site.run(&["value", "sync", "--allow-private", "second", "folder"])?;
        let version = site.present("version")?;
        for report in site.values.iter().filter(|value| value["data"].is_object()) {
            // A problem names the version of its value, which is another one in this mesh.
            let text =
                report["data"].to_string().replace(site.recorded("version")?, version.as_str().context("no version")?);
            let key = report["key"].as_str().context("no key")?;
            site.run(&["value", "set", key, &text, "--content-type", "application/json"])?;
        }
        let before: Value = serde_json::from_slice(&fs::read(recording.join("status.json"))?)?;
        let today = status()?;
        ensure_same_members(&recording.join("status.json"), &today)?;
        for member in ["name", "application", "state", "content", "reason"] {
            assert_eq!(column(&today, member), column(&before, member));
        }

        site.run(&["value", "sync", "--allow-private", "first", "folder"])?;
        assert_eq!(column(&status()?, "state")[0], "pending");
        site.run(&["value", "sync", "--allow-private", "second", "folder"])?;
        // Only the reports of 0.4 name no version, and so count again.
        let confirmed = if recording.ends_with("0.4.0/files") { "applied" } else { "pending" };
        assert_eq!(column(&status()?, "state"), json!([confirmed, "pending", "pending"]));
    }
    Ok(())
}

#[test]
fn folders_are_taken_over_without_a_download() -> Result<()> {
    for recording in recorded("files")? {
        let site = Site::start(&recording)?;
        site.sync_second()?;
        let reads = site.object_reads()?;
        for follower in ["confirmed", "confirmed-file", "unconfirmed", "unconfirmed-file"] {
            site.follow(follower, ACCEPTING).context(follower)?;
            site.ensure_version(follower, "second")?;
            assert_eq!(site.told(follower), if follower.starts_with("un") { "# second\n" } else { "" }, "{follower}");
            ensure!(site.object_reads()? <= reads, "{follower} has downloaded its files");
        }
        site.run(&["value", "follow", "folder", "empty/", "--once"])?;
        ensure!(site.object_reads()? > reads, "the metric does not show a download");
    }
    Ok(())
}

#[test]
#[ignore = "takes long: tests/run releases"]
fn the_last_good_version_comes_back() -> Result<()> {
    for recording in recorded("files")? {
        let site = Site::start(&recording)?;
        site.sync_second()?;
        for follower in ["unconfirmed", "unconfirmed-file"] {
            let verdict = site.follow(follower, &format!("{ACCEPTING}; grep -q first live/alerts.yml"));
            ensure!(verdict.is_err(), "{follower} has accepted the second version");
            site.ensure_version(follower, "first")?;
            let told = site.told(follower);
            ensure!(told.ends_with("# second\n# first\n"), "{follower} was told of {told}");
        }
    }
    Ok(())
}
