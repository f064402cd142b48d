//! Rules that only the source can show. Each names its exceptions, so a new one needs a reason.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context, Result, ensure};
use walkdir::WalkDir;

use crate::programs::repository;

fn read(path: &str) -> Result<String> {
    fs::read_to_string(repository().join(path)).with_context(|| path.to_owned())
}

/// The Rust files below a folder that contain one of the words, outside comments.
fn files_with(folder: &str, words: &[&str]) -> Result<BTreeSet<String>> {
    files_where(folder, |line| words.iter().any(|word| line.contains(word)))
}

/// The Rust files below a folder with such a line of code.
fn files_where(folder: &str, matches: impl Fn(&str) -> bool) -> Result<BTreeSet<String>> {
    let mut found = BTreeSet::new();
    let mut searched = 0;
    for entry in WalkDir::new(repository().join(folder)) {
        let path = entry?.path().strip_prefix(repository())?.display().to_string();
        if !path.ends_with(".rs") {
            continue;
        }
        searched += 1;
        if read(&path)?.lines().any(|line| !line.trim_start().starts_with("//") && matches(line)) {
            found.insert(path);
        }
    }
    ensure!(searched >= 10, "{folder} has only {searched} files");
    Ok(found)
}

fn without_tests(mut files: BTreeSet<String>) -> Vec<String> {
    files.retain(|path| !path.contains("/tests"));
    files.into_iter().collect()
}

/// Cargo applies the lints of the workspace, such as the ban on `unsafe`, only to the crates that ask for them.
#[test]
fn every_crate_takes_the_lints_of_the_workspace() -> Result<()> {
    let workspace = read("Cargo.toml")?;
    let members = workspace.lines().find_map(|line| line.strip_prefix("members = ")).context("no members")?;
    for member in serde_json::from_str::<Vec<String>>(members)? {
        let manifest = read(&format!("{member}/Cargo.toml"))?;
        ensure!(manifest.contains("[lints]\nworkspace = true"), "{member} does not use the lints of the workspace");
    }
    Ok(())
}

/// G-2, I-7: the tier `checks` denies these lints in every crate, but an attribute could allow them again.
#[test]
fn no_file_allows_unwrap_expect_or_locks_across_await() -> Result<()> {
    const LINTS: [&str; 3] = ["await_holding_lock", "unwrap_used", "expect_used"];
    // Only tests use these two files.
    let fixtures = ["overlay-daemon/client/src/testing.rs", "overlay-daemon/transport/src/testing.rs"];
    assert_eq!(without_tests(files_with("overlay-daemon", &LINTS)?), fixtures);
    assert_eq!(files_with("operator", &LINTS)?, BTreeSet::new());
    Ok(())
}

/// I-7: clippy lets a task hold the locks of tokio across `.await`. Without a broadcast channel, no receiver is shared.
#[test]
fn the_daemon_has_no_asynchronous_lock_and_no_broadcast_channel() -> Result<()> {
    let is_forbidden = |line: &str| {
        let names_lock = line.contains("Mutex") || line.contains("RwLock");
        let is_asynchronous = line.contains("tokio::sync") || line.contains("futures::lock");
        (names_lock && is_asynchronous) || line.contains(".lock().await") || line.contains("broadcast::")
    };
    assert_eq!(files_where("overlay-daemon", is_forbidden)?, BTreeSet::new());
    Ok(())
}

/// I-5, anti-scope 3: the tier `checks` fails if clippy stops objecting to one of these.
const _: () = {
    #[expect(clippy::disallowed_methods, reason = "shows that the ban works")]
    let _ = tokio::sync::mpsc::unbounded_channel::<()>;
    #[expect(clippy::disallowed_methods, reason = "shows that the ban works")]
    let _ = std::sync::mpsc::channel::<()>;
};

/// I-5, anti-scope 3: an attribute could lift that ban.
#[test]
fn no_file_of_the_daemon_allows_an_unbounded_channel() -> Result<()> {
    assert_eq!(files_with("overlay-daemon", &["disallowed_methods", "mpsc::unbounded"])?, BTreeSet::new());
    Ok(())
}

/// A tree takes up to a hundred times the size of its JSON. So no file of the sidecar or its formats that reads JSON may
/// know such a type.
#[test]
fn the_sidecar_parses_no_json_into_a_tree() -> Result<()> {
    let names_tree = |line: &str| {
        let is_tree = line.split(|c: char| !c.is_alphanumeric()).any(|word| matches!(word, "Value" | "Map"));
        (line.contains("serde_json") && is_tree) || line.contains("serde(flatten") || line.contains("serde(untagged")
    };
    // These only write what the sidecar has to say itself.
    let writers = [
        "formats/src/doubt.rs",
        "formats/src/json_line.rs",
        "formats/src/value_json.rs",
        "sidecar/src/event/render.rs",
        "sidecar/src/framing.rs",
    ];
    let writers = writers.map(|file| format!("overlay-daemon/{file}"));
    let mut found = files_where("overlay-daemon/formats", names_tree)?;
    found.extend(files_where("overlay-daemon/sidecar", names_tree)?);
    assert_eq!(without_tests(found), writers);

    let readers = ["serde_json::from_", "Deserialize", "parse::<Value>", "FromRequest"];
    for writer in writers {
        let source = read(&writer)?;
        let code = source.split("#[cfg(test)]").next().unwrap_or_default();
        let reader = code.lines().find(|line| readers.iter().any(|word| line.contains(word)));
        ensure!(reader.is_none(), "{writer} knows a tree, and has: {reader:?}");
    }
    Ok(())
}

/// I-1, anti-scope 1. cargo-deny bans only whole names, so it would miss a crate that nobody has listed.
#[test]
fn no_dependency_is_a_dht_or_discovers_peers() -> Result<()> {
    const WORDS: [&str; 8] = ["dht", "kad", "kademlia", "libp2p", "mdns", "libmdns", "discv5", "mainline"];
    let lock_file = read("Cargo.lock")?;
    let crates: Vec<&str> = lock_file.lines().filter_map(|line| line.strip_prefix("name = ")).collect();
    ensure!(crates.len() > 100, "only {} crates", crates.len());
    let found = crates.iter().find(|name| name.split(['"', '-', '_']).any(|word| WORDS.contains(&word)));
    assert_eq!(found, None);
    Ok(())
}

/// Anti-scope 2: the daemon gets the connections of its sessions from `overlay-transport`.
#[test]
fn the_daemon_opens_no_socket_for_a_session_itself() -> Result<()> {
    let sockets =
        ["TcpListener", "TcpStream", "TcpSocket", "UdpSocket", "UnixListener", "UnixStream", "quinn::Endpoint"];
    let exceptions = [
        "overlay-daemon/src/admin.rs",         // HTTP for probes and metrics
        "overlay-daemon/src/confine.rs",       // its unit test
        "overlay-daemon/src/run/listeners.rs", // the listener of admin.rs
    ];
    assert_eq!(without_tests(files_with("overlay-daemon/src", &sockets)?), exceptions);
    let exceptions = [
        "overlay-daemon/cli/src/locate.rs",  // finds the socket of a running daemon
        "overlay-daemon/cli/src/sidecar.rs", // probes a sidecar
    ];
    assert_eq!(without_tests(files_with("overlay-daemon/cli", &sockets)?), exceptions);
    assert_eq!(files_with("overlay-daemon/protocol", &sockets)?, BTreeSet::new());
    assert_eq!(files_with("overlay-daemon/core", &sockets)?, BTreeSet::new());
    Ok(())
}

/// Any other command would pass on the variables of the developer's shell.
#[test]
fn tests_start_programs_in_one_place() -> Result<()> {
    let exceptions = [
        "tests/src/programs.rs",     // has `command`, which all others call
        "tests/src/source_rules.rs", // this test
    ];
    assert_eq!(files_with("tests", &["Command::new"])?, exceptions.map(str::to_owned).into());
    Ok(())
}

/// G-5: the tier `swapped-profiles` has no effect on a test that names a profile itself.
#[test]
fn process_tests_leave_the_profile_to_the_harness() -> Result<()> {
    let names_profile = |line: &str| {
        let only_compares = line.contains("== Profile::") || line.contains("node =>");
        (line.contains("Profile::Micronode") || line.contains("Profile::Macronode")) && !only_compares
    };
    let exceptions = [
        "files/following.rs",       // 200 MB don't fit a Micronode
        "files/lifetimes.rs",       // needs amnesia
        "objects/disk.rs",          // needs a disk
        "objects/restarts.rs",      // needs a disk
        "profiles.rs",              // compares the two
        "releases/object_files.rs", // needs a disk
        "scaling.rs",               // 10,000 sessions don't fit a Micronode
        "transports.rs",            // runs on both
    ];
    let exceptions = exceptions.map(|file| format!("tests/processes/{file}"));
    assert_eq!(files_where("tests/processes", names_profile)?, exceptions.into());

    let with_manifests = files_with("tests/processes", &["kind: OverlayNode"])?;
    let with_profile = files_with("tests/processes", &["profile::primary_in_spec"])?;
    let without: Vec<&String> = with_manifests.difference(&with_profile).collect();
    assert_eq!(without, ["tests/processes/local/rejections.rs"], "only its manifests are meant to be invalid");
    Ok(())
}
