//! Daemons, sidecars and followers are killed, and sidecars freeze.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use overlay_client::Client;
use overlay_files::Log;
use overlay_files::source::{Input, Snapshot, Source, SyncError};
use overlay_tests::local_mesh;
use overlay_tests::ports::free_ports;
use rustix::process::{Signal, kill_process};

use super::*;

#[test]
fn files_outlast_the_whole_mesh_and_a_watching_source_brings_them_back() -> Result<()> {
    let site = Site::start(r#"replicas: 3, values: {sources: ["flags/*"]}"#)?;
    let large = "large".repeat(40_000);
    site.write("conf/large", &large)?;
    site.write("flags/a", "on")?;
    let _sources =
        [site.spawn("conf", "sync conf edge/conf --watch")?, site.spawn("flags", "sync flags flags/* --watch")?];
    let early = site.follow("early", "edge/conf", &["--exec", "printf x >> reloads"])?;
    site.wait_for_followers("edge/conf", "applied", 1)?;
    let version = fs::read_link(site.path("early/live/..data"))?;

    let processes = site.daemons.iter().map(|daemon| site.mesh.process_of(daemon)).collect::<Result<Vec<_>>>()?;
    for signal in [Signal::STOP, Signal::KILL] {
        for process in &processes {
            kill_process(*process, signal)?;
        }
    }
    let _late = site.follow("late", "edge/conf", &[])?;
    site.wait_for_file("late/live/large", &large)?;
    wait::until_true("the flag", || Ok(site.run("get flags/a").is_ok_and(|flag| flag == "on")))?;
    wait::until_true("the whole prefix", || Ok(site.run("list flags/*").is_ok()))?;
    site.wait_for_followers("edge/conf", "applied", 2)?;
    ensure!(
        fs::read_link(site.path("early/live/..data"))? == version && site.read("early/reloads")? == "x",
        "{}",
        early.log()
    );
    Ok(())
}

#[test]
fn once_does_not_pass_the_files_of_an_earlier_run_off_as_current() -> Result<()> {
    let mut site = Site::start("replicas: 1")?;
    site.run("set edge/deny old")?;
    site.run("follow edge/deny deny --once")?;
    site.run("set edge/deny new")?;

    let daemon = site.mesh.process_of(&site.daemons[0])?;
    kill_process(daemon, Signal::STOP)?;
    let timed_out = site.leave_old_files("follow edge/deny deny --once --timeout 100ms");
    kill_process(daemon, Signal::CONT)?;
    ensure!(timed_out?.contains("within --timeout") && site.read("deny")? == "old");

    site.mesh.operator.stop()?;
    site.write("token", "a.b.c")?;
    let errors = site.leave_old_files("follow edge/deny deny --once --token-file token")?;
    ensure!(errors.contains("may be old") && site.read("deny")? == "old", "{errors}");
    site.run("follow edge/deny deny --present").map(drop)
}

#[test]
fn a_source_that_is_held_up_after_its_reading_loses_to_a_later_write() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let values = Client::local(&site.daemons[0].socket).values();
        let source = Source { values, keys: "edge/conf".parse()?, ttl: None, log: Log::new(|_| ()) };
        anyhow::Ok(source.sync(&mut Overtaken(&site.daemons[0].socket)).await?)
    })?;
    ensure!(site.run("get edge/conf")? == "mended");
    Ok(())
}

/// An input whose key somebody writes between its reading and its write, at the daemon of this socket.
struct Overtaken<'a>(&'a Path);

impl Input for Overtaken<'_> {
    async fn read(&mut self) -> Result<Snapshot, SyncError> {
        let set = objects::command(self.0, &["value", "set", "edge/conf", "mended"]);
        set.and_then(|mut set| objects::output(&mut set)).map_err(|error| SyncError::Invalid(error.to_string()))?;
        Snapshot::of_files([("conf".to_owned(), "bad".into())])
    }

    async fn changed(&mut self) {}
}

const VERSIONS: usize = 100;
const FOLLOWERS: usize = 4;
const FILES: usize = 8;
/// Every so many versions, the sidecars that were frozen go on. That is usually longer than a client waits for HELLO.
const THAW_INTERVAL: usize = 10;
/// Each follower's own record of what its program has accepted. The program refuses every seventh version.
const RELOAD: &str =
    r#"test $(($(head -n 1 live/0) % 7)) != 3 && echo "$OVERLAY_CONTENT $(head -n 1 live/0)" >> accepted"#;

/// A follower and its sidecar.
struct Pod {
    name: String,
    address: String,
    sidecar: Process,
    follower: Process,
}

impl Pod {
    fn start(site: &Site, name: String) -> Result<Self> {
        let address = format!("127.0.0.1:{}", free_ports::<1>()?[0]);
        fs::create_dir(site.path(&name))?;
        let sidecar = Self::start_sidecar(site, &name, &address)?;
        let follower = Self::start_follower(site, &name, &address)?;
        Ok(Self { name, address, sidecar, follower })
    }

    fn start_sidecar(site: &Site, name: &str, address: &str) -> Result<Process> {
        site.start_sidecar(&format!("{name}-sidecar"), address)
    }

    fn start_follower(site: &Site, name: &str, address: &str) -> Result<Process> {
        Process::start(name, &built("overlay-daemon")?, &site.path(&format!("{name}.log")), |command| {
            site.in_pod(command).env("OVERLAY_URL", format!("http://{address}")).current_dir(site.path(name));
            command.args(["value", "follow", "edge/conf", "live", "--name", name, "--exec", RELOAD]);
        })
    }
}

fn content_of(version: usize) -> String {
    format!("{version}\n").repeat(10_000)
}

/// Reads the present version's folder, and returns its number. None if there is none, or it was removed meanwhile.
fn read_version(live: &Path) -> Result<Option<usize>> {
    let Ok(folder) = fs::canonicalize(live.join("..data")) else { return Ok(None) };
    let contents: std::io::Result<BTreeSet<String>> =
        (0..FILES).map(|file| fs::read_to_string(folder.join(file.to_string()))).collect();
    let Ok(contents) = contents else {
        // As in a ConfigMap volume, a version is deleted file by file once another is in place.
        let present = fs::read_link(live.join("..data"))?;
        ensure!(!folder.ends_with(present), "{} lacks a file", folder.display());
        return Ok(None);
    };
    let version = contents.first().and_then(|text| text.lines().next()).context("an empty file")?.parse()?;
    ensure!(contents == BTreeSet::from([content_of(version)]), "{} is a mixture", folder.display());
    Ok(Some(version))
}

/// Returns how many claims of the status the followers' own records have confirmed.
fn check_status(site: &Site, synced: &[String]) -> Result<usize> {
    let Ok(status) = site.status("edge/conf") else { return Ok(0) };
    let mut claims = 0;
    for follower in status["followers"].as_array().context("no followers")? {
        let Some(content) = follower["content"].as_str() else { continue };
        let version = synced.iter().position(|name| name == content).context("a content that was never synced")?;
        let accepted = site.read(&format!("{}/accepted", follower["name"].as_str().context("no name")?))?;
        ensure!(accepted.contains(&format!("{content} {version}\n")), "{follower} has not applied version {version}");
        ensure!(follower["state"] != "applied" || status["content"] == content, "{status}");
        claims += 1;
    }
    Ok(claims)
}

fn kill_something(site: &Site, pods: &mut [Pod], random: &mut fastrand::Rng) -> Result<()> {
    let pod = &mut pods[random.usize(..FOLLOWERS)];
    match random.u8(..10) {
        0..=4 => {
            pod.follower.check()?;
            pod.follower.kill()?;
            pod.follower = Pod::start_follower(site, &pod.name, &pod.address)?;
        }
        5..=6 => {
            pod.sidecar.kill()?;
            pod.sidecar = Pod::start_sidecar(site, &pod.name, &pod.address)?;
        }
        7 => {
            if let Ok(process) = site.mesh.process_of(&site.daemons[random.usize(..site.daemons.len())]) {
                local_mesh::kill(process)?;
            }
        }
        8 => pod.sidecar.signal(Signal::STOP),
        _ => {}
    }
    Ok(())
}

fn sync_and_kill(
    site: &Site,
    pods: &mut [Pod],
    random: &mut fastrand::Rng,
    has_reader_failed: impl Fn() -> bool,
) -> Result<()> {
    let mut synced = Vec::new();
    let mut claims = 0;
    for version in 0..VERSIONS {
        ensure!(!has_reader_failed(), "the reader has failed");
        for file in 0..FILES {
            site.write(&format!("conf/{file}"), content_of(version))?;
        }
        let sync = || {
            Ok(site.run("sync conf edge/conf").map_or_else(|error| Poll::Pending(format!("{error:#}")), Poll::Ready))
        };
        synced.push(wait::until("a sync", sync)?.trim().to_owned());
        if random.bool() {
            claims += check_status(site, &synced)?;
        }
        kill_something(site, pods, random)?;
        if (version + 1) % THAW_INTERVAL == 0 {
            for pod in pods.iter() {
                pod.sidecar.signal(Signal::CONT);
            }
        }
        claims += check_status(site, &synced)?;
    }
    ensure!(claims >= VERSIONS, "only {claims} claims were checked");
    println!("{claims} claims of the status were checked");
    // The last kills may have taken both copies of the last version.
    let _source = site.spawn("source", "sync conf edge/conf --watch")?;
    site.wait_for_followers("edge/conf", "applied", FOLLOWERS)?;
    site.run(&format!("status edge/conf --wait --expect {FOLLOWERS} --content {}", synced[VERSIONS - 1])).map(drop)
}

#[test]
#[ignore = "takes minutes: tests/run files"]
fn no_reader_finds_a_mixture_while_everything_is_killed_at_random() -> Result<()> {
    let seed = std::env::var("OVERLAY_SEED").map_or(Ok(1), |seed| seed.parse())?;
    let site = Site::start("replicas: 3")?;
    let mut pods = (0..FOLLOWERS).map(|index| Pod::start(&site, format!("pod-{index}"))).collect::<Result<Vec<_>>>()?;
    let folders: Vec<PathBuf> = pods.iter().map(|pod| site.path(&format!("{}/live", pod.name))).collect();
    let is_over = AtomicBool::new(false);
    let read = || {
        let mut seen = BTreeSet::new();
        while !is_over.load(Ordering::Relaxed) {
            for folder in &folders {
                seen.extend(read_version(folder)?);
            }
        }
        Ok::<_, anyhow::Error>(seen.len())
    };
    let (ended, seen) = thread::scope(|scope| {
        let reader = scope.spawn(read);
        let ended = sync_and_kill(&site, &mut pods, &mut fastrand::Rng::with_seed(seed), || reader.is_finished());
        is_over.store(true, Ordering::Relaxed);
        (ended, reader.join())
    });
    let seen = seen.ok().context("the reader has panicked")??;
    ended.with_context(|| format!("seed {seed}"))?;
    ensure!(seen >= VERSIONS / 4, "the reader has seen only {seen} versions");
    println!("the reader has seen {seen} versions");
    for folder in &folders {
        ensure!(read_version(folder)? == Some(VERSIONS - 1));
    }
    Ok(())
}
