//! Which tasks use the socket of a session (I-2, C-1, G-2).

use std::collections::HashSet;
use std::io;
use std::pin::Pin;
use std::sync::Mutex;
use std::task::{Context, Poll};

use tokio::io::ReadBuf;
use tokio::task;

use super::*;

/// The tasks that have used one socket.
#[derive(Debug, Default)]
struct Users {
    readers: HashSet<task::Id>,
    /// Those that have written, flushed or shut it down.
    writers: HashSet<task::Id>,
    is_shut_down: bool,
}

/// A socket that records its users.
struct Recorded {
    stream: DuplexStream,
    users: Arc<Mutex<Users>>,
}

impl Recorded {
    fn for_writing(&mut self) -> Pin<&mut DuplexStream> {
        self.users.lock().unwrap().writers.insert(task::id());
        Pin::new(&mut self.stream)
    }
}

impl AsyncRead for Recorded {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.users.lock().unwrap().readers.insert(task::id());
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Recorded {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.for_writing().poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.for_writing().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.users.lock().unwrap().is_shut_down = true;
        self.for_writing().poll_shutdown(cx)
    }
}

/// Opens a session that subscribes on stream 3 and publishes on stream 5. Its socket holds less than one message.
async fn open(daemon: &mut TestDaemon) -> (Client, Arc<Mutex<Users>>) {
    let (ours, stream) = tokio::io::duplex(1_024);
    let users = Arc::default();
    let socket = Recorded { stream, users: Arc::clone(&users) };
    let context = daemon.context.clone();
    daemon.tasks.spawn(async move {
        let session = NewSession::local(context.clock.now().after(3_000));
        run_tasks(&context, socket, session, None, std::future::pending()).await;
    });
    let mut client = Client { stream: ours, inbox: BytesMut::new() };
    assert_eq!(client.request(&hello()).await, 200);
    let subscribe = Operation::subscribe(vec!["news".parse().unwrap()]);
    let publish = Operation::publish("news".parse().unwrap());
    for (corr_id, operation) in [(3, subscribe), (5, publish)] {
        let start = frame(Flags::START, AppProto::PUBSUB, corr_id, json(&operation));
        assert_eq!(client.request(&Frame { cap: daemon.token.clone(), ..start }).await, 200);
    }
    (client, users)
}

/// Every cause of a write occurs: answers, pings, rejections, the messages of other sessions, and three kinds of close.
#[tokio::test(start_paused = true)]
async fn one_task_writes_to_each_socket_and_another_reads_it() {
    let mut daemon = TestDaemon::new();
    let mut sessions = [open(&mut daemon).await, open(&mut daemon).await, open(&mut daemon).await];

    // All sessions send before any reads, so frames of several causes wait for each socket at once.
    for (number, (client, _)) in (0_u8..).zip(&mut sessions) {
        let message = Publish::message(vec![number; 20_000]).encode();
        client.send(&frame(Flags::default(), AppProto::PUBSUB, 5, message)).await;
        client.send(&frame(Flags::default(), AppProto::CONTROL, 7, Bytes::new())).await;
        client.send(&frame(Flags::COMP, AppProto::PUBSUB, 9, "not zstd".into())).await;
    }
    for (client, _) in &mut sessions {
        let mut answers = Vec::new();
        let mut messages = Vec::new();
        while answers.len() + messages.len() < 6 {
            let frame = client.receive().await.unwrap();
            if frame.flags.has(Flags::RESP) {
                answers.push((frame.corr_id, frame.code));
            } else if let Some(Record::Message { payload, .. }) = Record::decode(frame.payload) {
                messages.push(payload);
            }
        }
        answers.sort_unstable();
        messages.sort_unstable();
        assert_eq!(answers, [(5, 200), (7, 200), (9, 400)]);
        assert!(messages == [0, 1, 2].map(|number| vec![number; 20_000]), "the messages are not intact");
    }

    // The first session ends by a framing error, the second by its client, and the third by the idle timeout.
    sessions[0].0.stream.write_all(&[0xff; 4]).await.unwrap();
    assert_eq!(sessions[0].0.receive().await.unwrap().code, 413);
    sessions[1].0.stream.shutdown().await.unwrap();
    let mut tasks = HashSet::new();
    for (client, users) in &mut sessions {
        while client.receive().await.is_some() {}
        let users = users.lock().unwrap();
        assert!(users.is_shut_down && users.writers.len() == 1 && users.readers.len() == 1, "{users:?}");
        tasks.extend(users.writers.union(&users.readers).copied());
    }
    assert_eq!(tasks.len(), 6, "each socket has a reader and a writer of its own");
}
