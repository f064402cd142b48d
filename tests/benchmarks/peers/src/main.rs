//! The worker for Rust, which `tests/benchmarks/libraries/jobs.py` describes. All clients deliver bytes, so no reader
//! decodes the application's JSON.

mod system;
mod overlay;
mod redis;
mod nats;

use std::collections::HashMap;

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use serde::Deserialize;
use tokio::io::{AsyncBufReadExt, BufReader, stdin};

use crate::nats::Nats;
use crate::overlay::Overlay;
use crate::redis::Redis;
use crate::system::{Data, System};

#[derive(Debug, Deserialize)]
struct Job {
    op: String,
    system: String,
    name: String,
    file: String,
    count: usize,
    lanes: usize,
    keys: usize,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let mut overlay: Option<Overlay> = None;
    let mut redis: Option<Redis> = None;
    let mut nats: Option<Nats> = None;
    // The first round of a row reads its file, and doesn't count.
    let mut files = HashMap::new();
    #[allow(clippy::disallowed_methods, reason = "the worker ends only after its input has")]
    let mut lines = BufReader::new(stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        let job: Job = serde_json::from_str(&line)?;
        if !files.contains_key(&job.file) {
            files.insert(job.file.clone(), Data::decode(Bytes::from(std::fs::read(&job.file)?))?);
        }
        let data = &files[&job.file];
        match job.system.as_str() {
            "overlay" => run(&mut overlay, &job, data).await?,
            "redis" => run(&mut redis, &job, data).await?,
            "nats" => run(&mut nats, &job, data).await?,
            other => bail!("there is no system {other}"),
        }
        println!();
    }
    Ok(())
}

/// Connects at a system's first job.
async fn run<S: System>(connected: &mut Option<S>, job: &Job, data: &Data) -> Result<()> {
    let system = match connected {
        Some(system) => system,
        None => connected.insert(S::connect().await?),
    };
    let name = &job.name;
    let expect_all_keys = |found: usize| {
        ensure!(found == job.keys, "found {found} keys in place of {}", job.keys);
        Ok(())
    };
    match job.op.as_str() {
        "publish" => repeat(job, async |_| system.publish(name, data).await).await,
        "burst" => system.burst(name, data, job.count).await,
        "subscribe" => system.subscribe(name).await,
        "receive" => system.receive(job.count).await,
        "replay" => system.replay(name, job.count).await,
        "set" => repeat(job, async |_| system.set(name, data).await).await,
        "get" => repeat(job, async |_| system.get(name).await).await,
        "list" => repeat(job, async |_| expect_all_keys(system.list(name).await?)).await,
        "watch" => repeat(job, async |_| expect_all_keys(system.watch(name).await?)).await,
        "open-cache" => system.open_cache(name).await,
        "miss" => repeat(job, async |number| system.cached(&number.to_string()).await).await,
        "invalidate" => repeat(job, async |_| system.invalidate(name, "7").await).await,
        other => bail!("there is no job {other}"),
    }
}

async fn repeat(job: &Job, call: impl AsyncFn(usize) -> Result<()>) -> Result<()> {
    let lane = async |first: usize| {
        for number in (first..job.count).step_by(job.lanes) {
            call(number).await?;
        }
        anyhow::Ok(())
    };
    try_join_all((0..job.lanes).map(lane)).await?;
    Ok(())
}
