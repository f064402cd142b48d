//! The crate `async-nats`. `publish` waits for JetStream's answer. Bursts and subscriptions use core NATS.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use async_nats::{Client, Subscriber, jetstream};
use futures::StreamExt;

use crate::system::{Data, System};

pub struct Nats {
    client: Client,
    stream: jetstream::Context,
    bucket: jetstream::kv::Store,
    subscription: Option<Subscriber>,
}

impl Nats {
    /// `flush` only writes. An answer of the server shows that it has handled all that was sent before.
    async fn wait_for_server(&self) -> Result<()> {
        self.stream.query_account().await?;
        Ok(())
    }
}

impl System for Nats {
    async fn connect() -> Result<Self> {
        let client = async_nats::connect(format!("127.0.0.1:{}", std::env::var("NATS_PORT")?)).await?;
        let mut stream = jetstream::new(client.clone());
        stream.set_timeout(Duration::from_secs(30));
        let bucket = stream.get_key_value("values").await?;
        Ok(Self { client, stream, bucket, subscription: None })
    }

    async fn publish(&self, topic: &str, data: &Data) -> Result<()> {
        self.stream.publish(format!("stored.{topic}"), data.encode()?).await?.await?;
        Ok(())
    }

    async fn burst(&self, topic: &str, data: &Data, count: usize) -> Result<()> {
        for _ in 0..count {
            self.client.publish(format!("plain.{topic}"), data.encode()?).await?;
        }
        self.wait_for_server().await
    }

    async fn subscribe(&mut self, topic: &str) -> Result<()> {
        self.subscription = Some(self.client.subscribe(format!("*.{topic}")).await?);
        self.wait_for_server().await
    }

    async fn receive(&mut self, count: usize) -> Result<()> {
        let subscription = self.subscription.take().context("there is no subscription")?;
        ensure!(subscription.take(count).count().await == count, "the subscription has ended");
        Ok(())
    }

    async fn set(&self, key: &str, data: &Data) -> Result<()> {
        self.bucket.put(key, data.encode()?).await?;
        Ok(())
    }

    async fn get(&self, key: &str) -> Result<()> {
        self.bucket.get(key).await?.map(drop).context("the key has no value")
    }

    async fn watch(&self, prefix: &str) -> Result<usize> {
        let mut watch = self.bucket.watch_with_history(format!("{prefix}.>")).await?;
        let mut values = HashMap::new();
        loop {
            let entry = watch.next().await.context("the watch has ended")??;
            values.insert(entry.key, entry.value);
            if entry.delta == 0 {
                return Ok(values.len());
            }
        }
    }
}
