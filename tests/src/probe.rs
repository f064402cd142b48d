//! Messages that cross a mesh while something else goes on in it.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use futures::StreamExt;
use overlay_client::{Client, Event, OutgoingMessage};

use crate::wait;

/// Runs `work`, and meanwhile sends up to 100 messages a second, each once the last has arrived. Also returns how many
/// milliseconds they took, sorted. Fails if one is lost or repeated.
pub fn beside<T: Send>(from: &Path, to: &Path, work: impl FnOnce() -> Result<T> + Send) -> Result<(T, Vec<f64>)> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let publisher = Client::local(from).with_publish_timeout(wait::DEADLINE);
    let subscriber = Client::local(to);
    let mut subscription = runtime.block_on(subscriber.subscribe(vec!["probe".parse()?]))?;
    let mut send = async |number: usize| {
        tokio::time::sleep(Duration::from_millis(10)).await;
        let sent_at = wait::now();
        publisher.publish(OutgoingMessage::new("probe".parse()?, number.to_string())).await?;
        match tokio::time::timeout(wait::DEADLINE, subscription.next()).await? {
            Some(Ok(Event::Message(message))) if message.payload == number.to_string() => {
                Ok(sent_at.elapsed().as_secs_f64() * 1e3)
            }
            other => bail!("instead of message {number}: {other:?}"),
        }
    };
    std::thread::scope(|scope| {
        let working = scope.spawn(work);
        let mut latencies = Vec::new();
        while latencies.is_empty() || !working.is_finished() {
            latencies.push(runtime.block_on(send(latencies.len()))?);
        }
        latencies.sort_by(f64::total_cmp);
        Ok((working.join().map_err(|_| anyhow!("the work panicked"))??, latencies))
    })
}
