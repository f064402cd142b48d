//! Programs that can start no thread for a while, as at a pod's limit of pids, and the library's tasks that end.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::pin::pin;

use anyhow::{Context, Result, ensure};
use overlay_client::testing::Tripwire;
use overlay_client::{Change, Client, OutgoingMessage, SetOptions, Topic, Watch};
use overlay_tests::daemon::Daemon;
use overlay_tests::files::replace;
use overlay_tests::process::Process;
use overlay_tests::trust::Authority;
use overlay_tests::{http, objects, profile, programs, wait};
use rustix::process::{Resource, geteuid, getrlimit};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

use crate::sidecar::Sidecar;

const CLIENT: &str = "spiffe://overlay.test/ns/test/client/target.app";
/// Each message about a thread or a process that cannot start has these words.
const COMPLAINT: &str = "check the limit of pids";

/// The words before a program that the limit of processes binds. Root is exempt from that limit, so its programs run as
/// another user, who may still use its files.
fn as_limited_user() -> Vec<&'static str> {
    let setpriv = "setpriv --reuid=65534 --regid=65534 --clear-groups --inh-caps=+dac_override \
                   --ambient-caps=+dac_override --pdeathsig=KILL --";
    if geteuid().is_root() { setpriv.split_whitespace().collect() } else { vec!["env", "--"] }
}

/// Whether a program can start threads and processes.
#[derive(Clone, Copy)]
enum Threads {
    Denied,
    Allowed,
}

impl Threads {
    /// The option of prlimit(1).
    fn option(self) -> String {
        match (self, getrlimit(Resource::Nproc).current) {
            (Self::Denied, _) => "--nproc=0:".to_owned(),
            (Self::Allowed, Some(limit)) => format!("--nproc={limit}:"),
            (Self::Allowed, None) => "--nproc=unlimited:".to_owned(),
        }
    }

    fn apply_to(self, process: &Process) -> Result<()> {
        let words = as_limited_user();
        let mut prlimit = programs::command(words[0]);
        prlimit.args(&words[1..]).args(["prlimit", &self.option(), "--pid", &process.id().to_string()]);
        objects::output(&mut prlimit).map(drop)
    }
}

/// A daemon, and a folder with the credentials of a client.
struct Site {
    daemon: Daemon,
    folder: TempDir,
    token: String,
}

impl Site {
    fn start() -> Result<Self> {
        let daemon = Daemon::start(profile::primary(), |_| {})?;
        let folder = tempfile::tempdir()?;
        let (certificate, key) = daemon.authority.leaf_pem(CLIENT)?;
        let token = String::from_utf8(daemon.authority.token(&Authority::claims(CLIENT)?)?.to_vec())?;
        let ca = daemon.authority.ca_pem();
        for (name, text) in [("tls.crt", &*certificate), ("tls.key", &*key), ("ca.crt", ca), ("token", &*token)] {
            fs::write(folder.path().join(name), text)?;
        }
        Ok(Self { daemon, folder, token })
    }

    /// Starts a client that finds the daemon at `host`. Its standard input is the file `input`, which has one line.
    fn spawn(&self, threads: Threads, host: &str, line: &str) -> Result<Process> {
        let name = line.replace([' ', '/'], "_");
        let path = self.folder.path().join("input");
        replace(&path, "hello\n")?;
        let input = File::open(path)?;
        let program = programs::built("overlay-daemon")?;
        let words = as_limited_user();
        Process::start(&name, Path::new(words[0]), &self.folder.path().join(&name), |command| {
            command.args(&words[1..]).args(["prlimit", &threads.option(), "--"]).arg(program).args(line.split(' '));
            command.args(["--credentials", ".", "--connect", &format!("{host}:{}", self.daemon.address.port())]);
            command.current_dir(&self.folder).stdin(input);
        })
    }

    fn run(&self, line: &str) -> Result<()> {
        let mut process = self.spawn(Threads::Allowed, "127.0.0.1", line)?;
        ensure!(process.wait()?.success(), "{}", process.log());
        Ok(())
    }

    fn wait_for_file(&self, name: &str, content: &str) -> Result<()> {
        wait::until_text(content, || Ok(fs::read_to_string(self.folder.path().join(name)).unwrap_or_default()))
    }

    fn client(&self) -> Result<Client> {
        Ok(Client::remote([self.daemon.address.to_string()], &self.folder)?)
    }
}

/// Waits until the program has met the limit, and lifts that.
fn allow_after_complaint(process: &mut Process) -> Result<()> {
    wait::until_text(COMPLAINT, || {
        process.check()?;
        Ok(process.log())
    })?;
    Threads::Allowed.apply_to(process)
}

#[test]
fn a_sidecar_names_the_limit_and_recovers() -> Result<()> {
    let site = Site::start()?;
    let mut sidecar = Sidecar::of(site.spawn(Threads::Denied, "localhost", "sidecar --listen 127.0.0.1:0")?)?;
    let bearer = format!("Bearer {}", site.token);
    let headers = [("authorization", bearer.as_str()), ("accept", "application/x-ndjson")];
    let subscription = sidecar.send("GET", "/messages?topic=news", "", &headers)?;
    ensure!(subscription.headers()["overlay-current"] == "false", "{subscription:?}");
    let mut refused = sidecar.send("POST", "/topics/news", "early", &headers)?;
    let problem = refused.body_mut().read_to_string()?;
    ensure!(refused.status() == 503 && problem.contains(COMPLAINT), "{problem}");

    allow_after_complaint(&mut sidecar.process)?;
    wait::until_true("a publish", || Ok(sidecar.send("POST", "/topics/news", "late", &headers)?.status() == 200))?;
    let mut lines = BufReader::new(subscription.into_body().into_reader()).lines().map_while(Result::ok);
    ensure!(lines.any(|line| line.contains(r#""subject":"news""#)), "the subscription has ended");
    ensure!(!sidecar.process.log().contains("panicked"), "{}", sidecar.process.log());
    Ok(())
}

#[test]
fn commands_wait_for_a_thread() -> Result<()> {
    let site = Site::start()?;
    let mut subscriber = site.spawn(Threads::Denied, "127.0.0.1", "sub news --count 3")?;
    wait::until_text("subscribed", || Ok(subscriber.log()))?;
    for line in ["pub news", "pub news --lines", "pub news --file input", "put input", "value sync input flag"] {
        let mut command = site.spawn(Threads::Denied, "127.0.0.1", line)?;
        allow_after_complaint(&mut command)?;
        ensure!(command.wait()?.success(), "{line}: {}", command.log());
    }
    allow_after_complaint(&mut subscriber)?;
    ensure!(subscriber.wait()?.success() && subscriber.log().matches("hello").count() == 3, "{}", subscriber.log());
    Ok(())
}

#[test]
fn a_follower_waits_for_a_thread() -> Result<()> {
    let site = Site::start()?;
    site.run("value set flag first")?;
    let mut follower = site.spawn(Threads::Denied, "127.0.0.1", "value follow flag flag")?;
    allow_after_complaint(&mut follower)?;
    site.wait_for_file("flag", "first")
}

#[test]
fn a_check_that_cannot_start_refuses_no_version() -> Result<()> {
    let site = Site::start()?;
    site.run("value set flag first")?;
    let mut follower = site.spawn(Threads::Allowed, "127.0.0.1", "value follow flag flag --check true")?;
    site.wait_for_file("flag", "first")?;
    Threads::Denied.apply_to(&follower)?;
    site.run("value set flag second")?;
    allow_after_complaint(&mut follower)?;
    site.wait_for_file("flag", "second")
}

/// A daemon reads its files every 20 s, and the thread of the last reading has ended by then.
#[test]
fn a_daemon_reloads_its_files_again() -> Result<()> {
    let mut daemon = Daemon::start_through(profile::primary(), &as_limited_user(), |_| {})?;
    Threads::Denied.apply_to(&daemon.process)?;
    allow_after_complaint(&mut daemon.process)?;

    let path = daemon.folder().join("overlay.toml");
    replace(&path, fs::read_to_string(&path)?.replace("delay_ms = 0", "delay_ms = 1"))?;
    let (certificate, key) = daemon.authority.leaf_pem(overlay_tests::trust::NODE)?;
    replace(&daemon.folder().join("tls.crt"), certificate)?;
    replace(&daemon.folder().join("tls.key"), key)?;
    let count = |name, result| http::sample(&daemon.metrics()?, name, &format!("result=\"{result}\""));
    wait::until_true("the new keys", || Ok(count("overlay_key_reloads_total", "ok")? > 0.0))?;
    // The changed setting needs a restart, which the daemon can say only after it has read the file.
    wait::until_true("the new file", || Ok(count("overlay_config_reloads_total", "failed")? > 0.0))
}

fn runtime() -> Result<Runtime> {
    Ok(Builder::new_current_thread().enable_all().build()?)
}

/// Reads a watch until it has had the value `expected`.
async fn watch_until(watch: &mut Watch, expected: &str) -> Result<()> {
    let reading = async {
        while !matches!(watch.next().await?, Change::Set(value) if value.bytes().is_some_and(|bytes| bytes == expected))
        {
        }
        Ok(())
    };
    tokio::time::timeout(wait::DEADLINE, reading).await.with_context(|| format!("no value {expected}"))?
}

#[test]
fn a_watch_outlasts_a_panic_of_its_task() -> Result<()> {
    let site = Site::start()?;
    runtime()?.block_on(async {
        let key: Topic = "flag".parse()?;
        let mut watch = site.client()?.values().watch(vec![(&key).into()]).await?;
        while !matches!(watch.next().await?, Change::State(state) if state.is_synced()) {}
        let writer = site.client()?.values();
        {
            let mut next = pin!(watch.next());
            let tripwire = Tripwire::on(&mut next);
            writer.set(&key, b"first", SetOptions::default()).await?;
            tripwire.tripped().await;
        }
        writer.set(&key, b"second", SetOptions::default()).await?;
        watch_until(&mut watch, "second").await
    })
}

#[test]
fn a_client_outlasts_the_runtime_of_its_tasks() -> Result<()> {
    let site = Site::start()?;
    let client = site.client()?;
    let values = client.values().with_copy();
    let key: Topic = "flag".parse()?;
    let mut earlier_watch: Option<Watch> = None;
    for value in ["first", "second"] {
        site.run(&format!("value set flag {value}"))?;
        runtime()?.block_on(async {
            client.publish(OutgoingMessage::new("news".parse()?, value)).await?;
            let (read, _) = values.get(&key).await?;
            ensure!(read.is_some_and(|read| read.bytes().is_some_and(|bytes| bytes == value)));
            let mut watch = values.watch(vec![(&key).into()]).await?;
            watch_until(&mut watch, value).await?;
            if let Some(mut ended) = earlier_watch.replace(watch) {
                tokio::time::timeout(wait::DEADLINE, async { while ended.next().await.is_ok() {} }).await?;
            }
            Ok(())
        })?;
    }
    Ok(())
}
