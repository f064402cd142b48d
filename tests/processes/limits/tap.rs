//! A proxy between a client and a daemon's socket, which notes the rejections that pass. Clients retry by themselves, so
//! only the wire shows how many they have received.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::Result;
use bytes::BytesMut;
use overlay_protocol::codec;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::{ReadHalf, WriteHalf};
use tokio::net::{UnixListener, UnixStream};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

#[derive(Default)]
struct Counts {
    /// How many frames have come with each code.
    codes: Mutex<BTreeMap<u16, u32>>,
    uploaded_bytes: AtomicU64,
}

pub(crate) struct Tap {
    counts: Arc<Counts>,
    /// Dropping it closes all connections.
    _runtime: Runtime,
}

impl Tap {
    pub(crate) fn start(socket: &Path, daemon: &Path) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_io().build()?;
        let listener = runtime.block_on(async { UnixListener::bind(socket) })?;
        let counts = Arc::default();
        runtime.spawn(accept(listener, daemon.to_owned(), Arc::clone(&counts)));
        Ok(Self { counts, _runtime: runtime })
    }

    pub(crate) fn uploaded_bytes(&self) -> u64 {
        self.counts.uploaded_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn frames_with(&self, code: u16) -> u32 {
        self.counts.codes.lock().unwrap_or_else(PoisonError::into_inner).get(&code).copied().unwrap_or(0)
    }
}

async fn accept(listener: UnixListener, daemon: PathBuf, counts: Arc<Counts>) {
    let mut connections = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        connections.spawn(forward(client, daemon.clone(), Arc::clone(&counts)));
    }
}

/// The daemon's side stays open after the client has left, so that no rejection is lost on its way.
async fn forward(mut client: UnixStream, daemon: PathBuf, counts: Arc<Counts>) -> Result<()> {
    let mut daemon = UnixStream::connect(daemon).await?;
    let (mut from_client, mut to_client) = client.split();
    let (mut from_daemon, mut to_daemon) = daemon.split();
    let mut requests = std::pin::pin!(upload(&mut from_client, &mut to_daemon, &counts));
    let mut has_client_left = false;
    let mut answers = BytesMut::new();
    loop {
        tokio::select! {
            _ = &mut requests, if !has_client_left => {
                has_client_left = true;
                let _is_gone = to_client.shutdown().await;
            }
            read = from_daemon.read_buf(&mut answers) => if read? == 0 {
                return Ok(());
            }
        }
        while let Some(frame) = codec::decode(&mut answers)? {
            *counts.codes.lock().unwrap_or_else(PoisonError::into_inner).entry(frame.code).or_default() += 1;
            let mut bytes = BytesMut::new();
            codec::encode(&frame, &mut bytes)?;
            let _is_gone = to_client.write_all(&bytes).await;
        }
    }
}

async fn upload(client: &mut ReadHalf<'_>, daemon: &mut WriteHalf<'_>, counts: &Counts) -> Result<()> {
    let mut buffer = vec![0; 65_536];
    while let length @ 1.. = client.read(&mut buffer).await? {
        counts.uploaded_bytes.fetch_add(length as u64, Ordering::Relaxed);
        daemon.write_all(&buffer[..length]).await?;
    }
    Ok(())
}
