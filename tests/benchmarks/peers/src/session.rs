//! The Unix socket of a node. What a client writes is published, and what the node receives is sent to the client:
//! messages of [`BYTES`] without anything between them.

use std::path::Path;

use anyhow::Result;
use bytes::Bytes;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader, BufWriter};
use tokio::net::UnixListener;
use tokio::net::unix::{ReadHalf, WriteHalf};
use tokio::sync::{broadcast, mpsc};
use tokio::task::JoinSet;

/// Size of a message.
const BYTES: usize = 1_024;
/// Messages that wait for the node, or for the client. Then the client waits, or loses the oldest.
const QUEUED: usize = 4_096;
/// Maximum size of a read or a write.
const BUFFER_BYTES: usize = 64 * 1_024;

/// The node's side of its socket.
pub struct Session {
    /// Messages to publish.
    pub published: mpsc::Receiver<Bytes>,
    /// Takes the messages that the node receives.
    pub received: broadcast::Sender<Bytes>,
    /// The socket `INDEX.duplicates`. The node answers with a `u64`: messages that it received and already had.
    pub duplicates: UnixListener,
}

/// Listens on `path`, and serves one client at a time in a task of `tasks`.
pub fn listen(path: &Path, tasks: &mut JoinSet<Result<()>>) -> Result<Session> {
    let (publish, published) = mpsc::channel(QUEUED);
    let (received, _) = broadcast::channel(QUEUED);
    let clients = bind(path)?;
    let deliver = received.clone();
    tasks.spawn(async move {
        loop {
            let (mut client, _) = clients.accept().await?;
            let (reader, writer) = client.split();
            // They fail when the client has left.
            let _ = tokio::try_join!(read(reader, &publish), write(writer, deliver.subscribe()));
        }
    });
    Ok(Session { published, received, duplicates: bind(&path.with_extension("duplicates"))? })
}

/// A node that was killed has left its socket behind.
fn bind(path: &Path) -> Result<UnixListener> {
    let _ = std::fs::remove_file(path);
    Ok(UnixListener::bind(path)?)
}

async fn read(client: ReadHalf<'_>, publish: &mpsc::Sender<Bytes>) -> Result<()> {
    let mut client = BufReader::with_capacity(BUFFER_BYTES, client);
    loop {
        let mut message = vec![0; BYTES];
        client.read_exact(&mut message).await?;
        publish.send(message.into()).await?;
    }
}

async fn write(client: WriteHalf<'_>, mut received: broadcast::Receiver<Bytes>) -> Result<()> {
    let mut client = BufWriter::with_capacity(BUFFER_BYTES, client);
    loop {
        match received.recv().await {
            Err(broadcast::error::RecvError::Lagged(_)) => {}
            message => client.write_all(&message?).await?,
        }
        // Flush only when nothing else waits, so that one write carries several messages.
        if received.is_empty() {
            client.flush().await?;
        }
    }
}
