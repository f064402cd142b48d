//! What the worker asks of each system's client.

use anyhow::{Result, bail};
use bytes::Bytes;

/// What a job writes.
pub enum Data {
    Json(serde_json::Value),
    Raw(Bytes),
}

impl Data {
    pub fn decode(file: Bytes) -> Result<Self> {
        Ok(if file.starts_with(b"{") { Self::Json(serde_json::from_slice(&file)?) } else { Self::Raw(file) })
    }

    pub fn encode(&self) -> Result<Bytes> {
        Ok(match self {
            Self::Json(value) => serde_json::to_vec(value)?.into(),
            Self::Raw(bytes) => bytes.clone(),
        })
    }
}

/// A system leaves out what it lacks.
pub trait System: Sized {
    async fn connect() -> Result<Self>;
    async fn publish(&self, topic: &str, data: &Data) -> Result<()>;
    async fn burst(&self, topic: &str, data: &Data, count: usize) -> Result<()>;
    async fn subscribe(&mut self, topic: &str) -> Result<()>;
    /// Takes so many messages of the subscription, and ends it.
    async fn receive(&mut self, count: usize) -> Result<()>;
    async fn set(&self, key: &str, data: &Data) -> Result<()>;
    async fn get(&self, key: &str) -> Result<()>;
    /// Returns the number of keys.
    async fn watch(&self, prefix: &str) -> Result<usize>;

    async fn replay(&mut self, _topic: &str, _count: usize) -> Result<()> {
        bail!("this system has no replay")
    }

    /// Returns the number of keys.
    async fn list(&self, _prefix: &str) -> Result<usize> {
        bail!("this system has no list")
    }

    async fn open_cache(&mut self, _topic: &str) -> Result<()> {
        bail!("this system has no cache")
    }

    async fn cached(&self, _key: &str) -> Result<()> {
        bail!("this system has no cache")
    }

    async fn invalidate(&self, _topic: &str, _key: &str) -> Result<()> {
        bail!("this system has no cache")
    }
}
