//! The crate `redis`. A prefix is a hash, a history is a stream, and the cache is moka.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::StreamExt;
use moka::future::Cache;
use redis::aio::{MultiplexedConnection, PubSub};
use redis::streams::StreamRangeReply;
use redis::{AsyncCommands, AsyncConnectionConfig, Client};

use crate::system::{Data, System};

pub struct Redis {
    client: Client,
    connection: MultiplexedConnection,
    channel: Option<PubSub>,
    cache: Option<Cache<String, String>>,
}

impl System for Redis {
    async fn connect() -> Result<Self> {
        let client = Client::open(format!("redis://127.0.0.1:{}", std::env::var("REDIS_PORT")?))?;
        let config = AsyncConnectionConfig::new().set_response_timeout(Some(Duration::from_secs(60)));
        let connection = client.get_multiplexed_async_connection_with_config(&config).await?;
        Ok(Self { client, connection, channel: None, cache: None })
    }

    async fn publish(&self, topic: &str, data: &Data) -> Result<()> {
        Ok(self.connection.clone().publish(topic, &data.encode()?[..]).await?)
    }

    async fn burst(&self, topic: &str, data: &Data, count: usize) -> Result<()> {
        let mut pipeline = redis::pipe();
        for _ in 0..count {
            pipeline.publish(topic, &data.encode()?[..]);
        }
        Ok(pipeline.exec_async(&mut self.connection.clone()).await?)
    }

    async fn subscribe(&mut self, topic: &str) -> Result<()> {
        let channel = self.channel.insert(self.client.get_async_pubsub().await?);
        Ok(channel.subscribe(topic).await?)
    }

    async fn receive(&mut self, count: usize) -> Result<()> {
        let channel = self.channel.take().context("there is no subscription")?;
        ensure!(channel.into_on_message().take(count).count().await == count, "the subscription has ended");
        Ok(())
    }

    async fn replay(&mut self, topic: &str, count: usize) -> Result<()> {
        let history: StreamRangeReply = self.connection.xrange_all(topic).await?;
        ensure!(history.ids.len() == count, "the stream has {} messages", history.ids.len());
        Ok(())
    }

    async fn set(&self, key: &str, data: &Data) -> Result<()> {
        Ok(self.connection.clone().set(key, &data.encode()?[..]).await?)
    }

    async fn get(&self, key: &str) -> Result<()> {
        let value: Option<Vec<u8>> = self.connection.clone().get(key).await?;
        value.map(drop).context("the key has no value")
    }

    async fn list(&self, prefix: &str) -> Result<usize> {
        let values: HashMap<String, Vec<u8>> = self.connection.clone().hgetall(prefix).await?;
        Ok(values.len())
    }

    async fn watch(&self, prefix: &str) -> Result<usize> {
        self.list(prefix).await
    }

    async fn open_cache(&mut self, _topic: &str) -> Result<()> {
        self.cache = Some(Cache::builder().max_capacity(10_000).time_to_live(Duration::from_secs(3_600)).build());
        Ok(())
    }

    async fn cached(&self, key: &str) -> Result<()> {
        self.cache.as_ref().context("no cache is open")?.get_with_by_ref(key, async { key.to_owned() }).await;
        Ok(())
    }

    async fn invalidate(&self, topic: &str, key: &str) -> Result<()> {
        Ok(self.connection.clone().publish(topic, key).await?)
    }
}
