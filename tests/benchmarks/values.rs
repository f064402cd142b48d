//! Values over HTTP beside NATS KV and etcd, each with three servers. All programs share all cores.

mod etcd;
mod reads;

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use overlay_tests::wait::{self, now};
use serde_json::Map;
use tokio::runtime::Runtime;

use crate::Scale;
use crate::figures::{Figures, percentile, print_head};
use crate::fleet::{Fleet, RAISED_SPEC};
use crate::nats_cluster::{NatsCluster, Security};
use crate::wire::{Http, Sender, Wire, payload};
use etcd::Etcd;

const WATCHERS: usize = 100;
const WRITES: u32 = 100;
const KEYS: usize = 100_000;
const BYTES: usize = 100;

#[derive(Clone, Copy)]
enum Kind {
    Sidecars(usize),
    NatsKv,
    Etcd,
}

const KINDS: [(&str, Kind); 4] = [
    ("overlay-daemon | HTTP, with 3 sidecars", Kind::Sidecars(3)),
    ("overlay-daemon | HTTP, with 100 sidecars", Kind::Sidecars(WATCHERS)),
    ("NATS KV | three copies in memory, without TLS", Kind::NatsKv),
    ("etcd | gRPC without TLS", Kind::Etcd),
];

fn values(count: usize) -> Vec<(String, String)> {
    (0..count).map(|number| (format!("many/{number:011}"), payload(number, BYTES))).collect()
}

/// One of the tables.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Table {
    Reads,
    Watches,
}

pub(crate) const TABLES: [Table; 2] = [Table::Reads, Table::Watches];

pub(crate) fn rows(scale: Scale, tables: &[Table]) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    for table in tables {
        match table {
            Table::Reads => reads::rows(&runtime, scale)?,
            Table::Watches => watches(&runtime, scale)?,
        }
    }
    Ok(())
}

fn watches(runtime: &Runtime, scale: Scale) -> Result<()> {
    let mut rounds = KINDS.map(|_| Vec::new());
    let values = values(KEYS);
    for index in scale.turns(KINDS.len()) {
        let (_, kind) = KINDS[index];
        rounds[index].push(runtime.block_on(round(kind, &values, scale))?);
    }
    println!();
    print_head(&[
        "system",
        "path",
        "ms from a write to the last of 100 watchers, p50",
        "ms until a new watcher has 100,000 values",
    ]);
    for ((name, _), rounds) in KINDS.iter().zip(rounds) {
        let [write, list] = [0, 1].map(|column| Figures::of_rounds(rounds.iter().map(|round| round[column])));
        println!("| {name} | {write:.2} | {list:.0} |");
    }
    Ok(())
}

async fn write_ms(mut writer: Sender, mut watchers: Vec<Wire>, scale: Scale) -> Result<f64> {
    writer.one_by_one(&mut watchers, 20, BYTES).await?;
    Ok(percentile(&writer.one_by_one(&mut watchers, scale.count(WRITES) as usize, BYTES).await?, 50))
}

async fn list_ms(watcher: impl Future<Output = Result<Wire>>, count: usize) -> Result<f64> {
    let began = now();
    ensure!(
        watcher.await?.sum_of(count).await? == count * (count - 1) / 2,
        "the watcher got other values than were set"
    );
    Ok(began.elapsed().as_secs_f64() * 1e3)
}

/// Sets keys to JSON strings that are as long as the values.
async fn fill(http: &Http<'_>, sidecar: std::net::SocketAddr, values: &[(String, String)]) -> Result<()> {
    let members: Map<_, _> = values.iter().map(|(key, value)| (key.clone(), value[..BYTES - 2].into())).collect();
    http.sender(sidecar, "POST /values", "\"set\"").await?.send(&serde_json::to_string(&members)?).await
}

async fn round(kind: Kind, values: &[(String, String)], scale: Scale) -> Result<[f64; 2]> {
    let mut watchers = Vec::new();
    match kind {
        Kind::Sidecars(count) => {
            let mut fleet = Fleet::start(3, RAISED_SPEC)?;
            let sidecars = fleet.start_sidecars(1 + count, true)?;
            let http = Http(fleet.token());
            let watch = |index| http.events(sidecars[1 + index % count], "/values?key=one/*&watch", "\"synced\"");
            let watchers = try_join_all((0..WATCHERS).map(watch)).await?;
            let write_ms =
                write_ms(http.sender(sidecars[0], "PUT /values/one/a", "\"version\"").await?, watchers, scale).await?;
            fill(&http, sidecars[0], values).await?;
            wait::until_true("all daemons to have the values", || {
                Ok(fleet.metric("overlay_values")? > 3.0 * KEYS as f64)
            })?;
            Ok([write_ms, list_ms(http.events(sidecars[1], "/values?key=many/*&watch", "200 OK"), KEYS).await?])
        }
        Kind::NatsKv => {
            let cluster = NatsCluster::start(Security::Plain)?;
            for bucket in ["one", "many"] {
                cluster.create_bucket(bucket).await?;
            }
            for index in 0..WATCHERS {
                watchers.push(cluster.consume(index, "one", "new").await?);
            }
            let write_ms = write_ms(cluster.sender(0, "one.a", true).await?, watchers, scale).await?;
            cluster.fill(values).await?;
            Ok([write_ms, list_ms(cluster.consume(1, "many", "last_per_subject"), KEYS).await?])
        }
        Kind::Etcd => {
            let mut etcd = Etcd::start()?;
            for index in 0..WATCHERS {
                watchers.push(etcd.watch(index, "one/").await?);
            }
            let write_ms = write_ms(etcd.sender("one/a").await?, watchers, scale).await?;
            etcd.fill(values).await?;
            // The first range warms the member's cache.
            list_ms(etcd.list("many/"), KEYS).await?;
            Ok([write_ms, list_ms(etcd.list("many/"), KEYS).await?])
        }
    }
}
