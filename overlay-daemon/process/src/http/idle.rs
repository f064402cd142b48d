//! Connections without a request, which make way for new ones.
//!
//! A close can cross the client's next POST, which no client repeats, and any timeout meets a program with just that
//! period. So an idle connection is closed only when its slot, its memory or its descriptor is needed. Those that
//! are stuck in a head, or have had their last answer, are evicted *early*: before any other.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::io::ioctl_fionread;
use rustix::process::{Resource, getrlimit};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

/// A connection that has been silent for less than this is not evicted. Its request may be on the way.
const MIN_IDLE: Duration = Duration::from_secs(1);

pub(super) struct IdleConnections {
    /// Idle connections queue for a permit in the order of their arrival, and the one that gets it closes.
    evictions: Semaphore,
    count: AtomicU64,
    /// The same for the connections that are evicted early.
    early_evictions: Semaphore,
    early_count: AtomicU64,
}

impl IdleConnections {
    pub(super) fn new() -> Self {
        Self {
            evictions: Semaphore::new(0),
            count: AtomicU64::new(0),
            early_evictions: Semaphore::new(0),
            early_count: AtomicU64::new(0),
        }
    }

    /// Waits until the client sends again or closes. False if the server has to close the connection instead. `head_since`
    /// says when an unfinished head has begun.
    pub(super) async fn await_bytes(
        &self,
        stream: &TcpStream,
        head_since: Option<Instant>,
        cancel: &CancellationToken,
    ) -> bool {
        let mut first_byte = [0];
        let eviction = async {
            match head_since {
                Some(since) => self.await_early_turn(since).await,
                None => self.await_turn().await,
            }
        };
        tokio::select! {
            biased;
            _ = stream.peek(&mut first_byte) => true,
            () = cancel.cancelled() => false,
            Some(permit) = eviction => {
                // After the process has had to wait for a processor, tokio may know of its timers before its sockets.
                let has_bytes = ioctl_fionread(stream).is_ok_and(|bytes| bytes > 0);
                if !has_bytes {
                    permit.forget();
                }
                has_bytes
            }
        }
    }

    /// Waits until a connection is evicted early. It has been stuck in its head, or had its last answer, `since` this time.
    pub(super) async fn await_early_eviction(&self, since: Instant) {
        if let Some(permit) = self.await_early_turn(since).await {
            permit.forget();
        }
    }

    /// Waits for a permit. If that is dropped, it goes to the next connection.
    async fn await_early_turn(&self, since: Instant) -> Option<SemaphorePermit<'_>> {
        sleep_until(since + MIN_IDLE).await;
        let _counted = Counted(&self.early_count);
        self.early_count.fetch_add(1, Ordering::Relaxed);
        self.early_evictions.acquire().await.ok()
    }

    /// Closes one of the connections that are evicted early, if there is one.
    pub(super) fn evict_early(&self) {
        drop(Eviction::offer(&self.early_evictions));
    }

    async fn await_turn(&self) -> Option<SemaphorePermit<'_>> {
        sleep(MIN_IDLE).await;
        let _counted = Counted(&self.count);
        // The process needs descriptors for its own connections and files too, and can't make room for those.
        let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        if self.count.fetch_add(1, Ordering::Relaxed) >= descriptors / 2 {
            drop(Eviction::offer(&self.evictions));
        }
        self.evictions.acquire().await.ok()
    }

    /// Waits until one of the `connections` has ended. Meanwhile, one without a request is closed.
    pub(super) async fn make_room(&self, connections: &mut JoinSet<()>) {
        let has_early = self.early_count.load(Ordering::Relaxed) > 0;
        let _eviction = Eviction::offer(if has_early { &self.early_evictions } else { &self.evictions });
        connections.join_next().await;
    }
}

/// A permit for the longest idle connection. When dropped, it is taken back unless a connection has got it.
struct Eviction<'a>(&'a Semaphore);

impl<'a> Eviction<'a> {
    fn offer(evictions: &'a Semaphore) -> Self {
        evictions.add_permits(1);
        Self(evictions)
    }
}

impl Drop for Eviction<'_> {
    fn drop(&mut self) {
        self.0.forget_permits(1);
    }
}

/// Ends a connection's part in a count.
struct Counted<'a>(&'a AtomicU64);

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use rustix::event::{PollFd, PollFlags, poll};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_connection_whose_request_has_arrived_unnoticed_is_not_evicted() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        let idle = IdleConnections::new();
        let cancel = CancellationToken::new();
        let mut waiting = pin!(idle.await_bytes(&stream, None, &cancel));
        let mut cx = Context::from_waker(Waker::noop());
        assert!(waiting.as_mut().poll(&mut cx).is_pending());
        sleep(2 * MIN_IDLE).await;

        // The runtime gets no turn from here on.
        client.write_all(b"GET").unwrap();
        poll(&mut [PollFd::new(&stream, PollFlags::IN)], None).unwrap();
        let _eviction = Eviction::offer(&idle.evictions);
        assert_eq!(waiting.poll(&mut cx), Poll::Ready(true));
        assert_eq!(idle.evictions.available_permits(), 1, "another connection must make way");
    }
}
