//! One object to all daemons at once: beside the limit that a rate sets, and beside nginx.

mod https;

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_client::{Client, ObjectName};
use overlay_tests::local_mesh::{Daemon, Mesh};
use overlay_tests::{http, objects, probe, wait};

use crate::Scale;
use crate::figures::{Figures, percentile};

const RATE: u64 = 20_000_000;

pub(crate) fn rows(scale: Scale) -> Result<()> {
    with_a_rate(scale)?;
    without_a_rate(scale)
}

fn start(spec: &str) -> Result<(Mesh, Vec<Daemon>)> {
    let head = "apiVersion: overlay.rustyonions.io/v1alpha1\nkind: OverlayNode\nmetadata: {name: mesh}";
    let mesh = Mesh::start(&format!("{head}\nspec: {{profile: Macronode, {spec}}}\n"))?;
    let daemons = mesh.ready()?;
    Ok((mesh, daemons))
}

/// What several rounds measured.
#[derive(Default)]
struct Spread {
    seconds: Figures,
    copies: Figures,
    p99_ms: Figures,
}

impl Spread {
    /// Puts an object at the first daemon, lets `fetch` get it to the others, and removes it.
    fn round(&mut self, daemons: &[Daemon], size: u64, fetch: fn(&[Daemon], ObjectName) -> Result<f64>) -> Result<()> {
        let source = &daemons[0];
        let sent = || http::sample(&source.metrics()?, "overlay_object_transferred_bytes_total", "tx");
        let name = objects::put(&source.socket, size)?;
        let before = sent()?;
        let (seconds, p99_ms) = with_messages(daemons, || fetch(&daemons[1..], name))?;
        self.seconds.push(seconds);
        self.p99_ms.push(p99_ms);
        self.copies.push((sent()? - before) / size as f64);
        objects::output(&mut objects::command(&source.socket, &["remove", &name.to_string()])?).map(drop)
    }

    fn print(&self, what: &str, beside: f64) {
        let Self { seconds, copies, p99_ms } = self;
        println!("| {what} | {seconds} | {:.2} | {copies} | {p99_ms:.1} |", seconds.median() / beside);
    }
}

fn print_head(title: &str, beside: &str) {
    println!(
        "\n{title}\n\n| | seconds | × {beside} | copies from the source | p99 of messages, ms |\n| --- | --- | --- | --- | --- |"
    );
}

fn with_messages<T: Send>(daemons: &[Daemon], work: impl FnOnce() -> Result<T> + Send) -> Result<(T, f64)> {
    let (result, latencies) = probe::beside(&daemons[1].socket, &daemons[daemons.len() - 1].socket, work)?;
    Ok((result, percentile(&latencies, 99)))
}

/// Seconds until the last daemon has all of an object. Clients only ask for it.
fn to_daemons(daemons: &[Daemon], name: ObjectName) -> Result<f64> {
    let fetch = async |daemon: &Daemon| {
        let objects = Client::local(&daemon.socket).objects();
        let reader = objects.get(name).await?;
        let size = reader.info().size;
        reader.with_range(size - 1..size).next_bytes().await?;
        while objects.has(name).await?.is_some_and(|info| info.hops > 0) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        anyhow::Ok(())
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let started = wait::now();
    runtime.block_on(futures::future::try_join_all(daemons.iter().map(fetch)))?;
    Ok(started.elapsed().as_secs_f64())
}

/// Seconds until a `get` at each daemon has read and verified it.
fn to_clients(daemons: &[Daemon], name: ObjectName) -> Result<f64> {
    run_all(daemons.iter().map(|daemon| objects::command(&daemon.socket, &["get", "-q", &name.to_string()])))
}

fn run_all(commands: impl Iterator<Item = Result<Command>>) -> Result<f64> {
    let started = wait::now();
    let children = commands.map(|command| Ok(command?.stdout(Stdio::null()).spawn()?));
    for mut child in children.collect::<Result<Vec<Child>>>()? {
        ensure!(child.wait()?.success(), "a download failed");
    }
    Ok(started.elapsed().as_secs_f64())
}

fn with_a_rate(scale: Scale) -> Result<()> {
    let size = u64::from(scale.count(200_000_000));
    let (_mesh, daemons) = start(&format!("replicas: 16, cache: {{rate: '{RATE}'}}"))?;
    let mut fetched = Spread::default();
    let mut read = Spread::default();
    let mut quiet = Figures::new();
    for _ in 0..scale.repeat {
        let pause = || {
            std::thread::sleep(scale.time(Duration::from_secs(5)));
            Ok(())
        };
        quiet.push(with_messages(&daemons, pause)?.1);
        fetched.round(&daemons, size, to_daemons)?;
        read.round(&daemons, size, to_clients)?;
    }
    print_head(&format!("{} MB to 16 daemons, each held to 20 MB/s", size / 1_000_000), "size ÷ rate");
    fetched.print("the last daemon has it", size as f64 / RATE as f64);
    read.print("the last of 15 `get`s has read it", size as f64 / RATE as f64);
    println!("| no transfer | | | | {quiet:.1} |");
    Ok(())
}

fn without_a_rate(scale: Scale) -> Result<()> {
    const SIZE: u64 = 64 << 20;
    let (_mesh, daemons) = start("replicas: 12")?;
    let server = https::Server::start(SIZE)?;
    let mut fetched = Spread::default();
    let mut read = Spread::default();
    let mut nginx = Spread::default();
    for _ in 0..scale.repeat {
        fetched.round(&daemons, SIZE, to_daemons)?;
        read.round(&daemons, SIZE, to_clients)?;
        let (seconds, p99_ms) = with_messages(&daemons, || run_all(daemons[1..].iter().map(|_| Ok(server.curl()))))?;
        nginx.seconds.push(seconds);
        nginx.p99_ms.push(p99_ms);
        nginx.copies.push(daemons[1..].len() as f64);
    }
    print_head("64 MiB to 11 others, without a rate", "nginx");
    fetched.print("the last daemon has it", nginx.seconds.median());
    read.print("the last of 11 `get`s has read it", nginx.seconds.median());
    nginx.print("nginx over HTTPS to 11 `curl`s", nginx.seconds.median());
    Ok(())
}
