//! `overlay-client`, through the sidecar. It packs no bursts, and its reads use no copy.

use std::collections::HashMap;
use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::{StreamExt, TryStreamExt};
use overlay_client::{
    Cache, Change, Client, Event, OutgoingMessage, SetOptions, SubscribeOptions, Subscription, Topic, TopicFilter,
    Values,
};

use crate::system::{Data, System};

const TIMEOUT: Duration = Duration::from_secs(30);

pub struct Overlay {
    client: Client,
    values: Values,
    subscription: Option<Subscription>,
    cache: Option<Cache<String, Infallible>>,
}

fn keys_below(prefix: &str) -> Result<Vec<TopicFilter>> {
    Ok(vec![format!("{prefix}/*").parse()?])
}

impl Overlay {
    fn cache(&self) -> Result<&Cache<String, Infallible>> {
        self.cache.as_ref().context("no cache is open")
    }
}

impl System for Overlay {
    async fn connect() -> Result<Self> {
        let client = Client::from_env()?;
        Ok(Self { values: client.values().with_timeout(TIMEOUT), client, subscription: None, cache: None })
    }

    async fn publish(&self, topic: &str, data: &Data) -> Result<()> {
        self.client.publish(OutgoingMessage::new(topic.parse()?, data.encode()?)).await?;
        Ok(())
    }

    async fn burst(&self, topic: &str, data: &Data, count: usize) -> Result<()> {
        let topic: Topic = topic.parse()?;
        let mut receipts = Vec::new();
        for _ in 0..count {
            receipts.push(self.client.send(OutgoingMessage::new(topic.clone(), data.encode()?)).await?);
        }
        for receipt in receipts {
            receipt.await?;
        }
        Ok(())
    }

    async fn subscribe(&mut self, topic: &str) -> Result<()> {
        self.subscription = Some(self.client.subscribe(topic.parse::<Topic>()?).await?);
        Ok(())
    }

    async fn receive(&mut self, mut count: usize) -> Result<()> {
        let mut subscription = self.subscription.take().context("there is no subscription")?;
        while count > 0 {
            if let Event::Message(_) = subscription.next().await.context("the subscription has ended")?? {
                count -= 1;
            }
        }
        Ok(())
    }

    async fn replay(&mut self, topic: &str, count: usize) -> Result<()> {
        let mut options = SubscribeOptions::from(topic.parse::<Topic>()?);
        options.since = Some(Duration::from_secs(3_600));
        self.subscription = Some(self.client.subscribe(options).await?);
        self.receive(count).await
    }

    async fn set(&self, key: &str, data: &Data) -> Result<()> {
        self.values.set(&key.parse()?, &data.encode()?, SetOptions::default()).await?;
        Ok(())
    }

    async fn get(&self, key: &str) -> Result<()> {
        let (value, _) = self.values.get(&key.parse()?).await?;
        let content = self.values.content(&value.context("the key has no value")?).await?;
        let _pieces: Vec<_> = content.try_collect().await?;
        Ok(())
    }

    async fn list(&self, prefix: &str) -> Result<usize> {
        let (values, _) = self.values.list(keys_below(prefix)?).await?;
        Ok(values.len())
    }

    async fn watch(&self, prefix: &str) -> Result<usize> {
        let mut watch = self.values.watch(keys_below(prefix)?).await?;
        let mut values = HashMap::new();
        loop {
            match watch.next().await? {
                Change::Set(value) => drop(values.insert(value.key().to_owned(), value)),
                Change::State(state) if state.is_synced() => return Ok(values.len()),
                _ => {}
            }
        }
    }

    async fn open_cache(&mut self, topic: &str) -> Result<()> {
        if let Some(earlier) = self.cache.take() {
            earlier.close();
        }
        let cache = self.client.cache(topic.parse()?, async |key: String| Ok(key)).build();
        cache.wait_until_current(TIMEOUT).await?;
        self.cache = Some(cache);
        Ok(())
    }

    async fn cached(&self, key: &str) -> Result<()> {
        self.cache()?.get(key).await?;
        Ok(())
    }

    async fn invalidate(&self, _topic: &str, key: &str) -> Result<()> {
        Ok(self.cache()?.invalidate([key]).await?)
    }
}
