//! Hits in `overlay-client`, and in moka. table.py describes the output.

use std::convert::Infallible;
use std::hint::black_box;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use overlay_client::Client;
use rustix::time::{ClockId, clock_gettime};

const ENTRIES: u32 = 10_000;
const HITS: u32 = 1_000_000;
const TTL: Duration = Duration::from_secs(3_600);

// The cache's subscription needs a thread of its own, because a loop of hits never yields.
#[tokio::main(worker_threads = 1)]
async fn main() -> Result<()> {
    let rounds: u32 = std::env::args().nth(1).context("the number of rounds is missing")?.parse()?;
    let load = async |key: String| Ok::<_, Infallible>(key.len());
    let ours =
        Client::from_env()?.cache("hits".parse()?, load).with_max_entries(ENTRIES as usize).with_ttl(TTL).build();
    ours.wait_until_current(Duration::from_secs(30)).await?;
    let peer = moka::future::Cache::<String, usize>::builder().max_capacity(ENTRIES.into()).time_to_live(TTL).build();
    for key in (0..ENTRIES).map(key_of) {
        peer.insert(key.clone(), ours.get(&key).await?).await;
    }

    for round in 0..rounds {
        for is_ours in [round % 2 == 0, round % 2 == 1] {
            if is_ours {
                measure("overlay", async |key| ours.get(key).await.ok()).await?;
            } else {
                measure("moka", async |key| peer.get(key).await).await?;
            }
        }
    }
    ensure!(ours.stats().loads == u64::from(ENTRIES), "some reads were no hits");
    Ok(())
}

fn key_of(number: u32) -> String {
    format!("product/{number}")
}

/// Prints the nanoseconds of CPU time for each hit.
async fn measure(name: &str, get: impl AsyncFn(&str) -> Option<usize>) -> Result<()> {
    let key = key_of(ENTRIES / 2);
    let start = cpu_time()?;
    for _ in 0..HITS {
        black_box(get(black_box(&key)).await.context("a read was no hit")?);
    }
    println!("{name}\t{}", (cpu_time()? - start).as_secs_f64() * 1e9 / f64::from(HITS));
    Ok(())
}

fn cpu_time() -> Result<Duration> {
    Ok(clock_gettime(ClockId::ProcessCPUTime).try_into()?)
}
