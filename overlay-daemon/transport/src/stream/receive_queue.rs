//! What the kernel has received from a client, and the daemon has not read yet.
//!
//! The kernel lets that queue grow to megabytes for each socket, and a container's limit counts them. A fixed size would
//! throttle long links. So the daemon counts the queues, and ends sessions if they take too much together.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tokio::net::TcpStream;

/// The kernel is asked only after this many bytes, because that takes a system call.
const MAX_UNCHECKED_BYTES: usize = 4 * 1024;
/// The receive buffer of a session that ends for lack of memory. Hundreds may end at once, and the kernel doubles it.
const ENDING_BUFFER_BYTES: usize = 16 * 1024;

/// The receive queue of one socket, for the task that reads it.
#[derive(Debug, Default)]
pub struct ReceiveQueue {
    bytes: AtomicUsize,
    must_stop_growing: AtomicBool,
}

impl ReceiveQueue {
    /// The bytes that were left after the last read.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Makes the queue small from the next read on. That can't be undone, so it is for a session that ends.
    pub fn stop_growing(&self) {
        self.must_stop_growing.store(true, Ordering::Relaxed);
    }
}

/// The socket's side of a [`ReceiveQueue`].
#[derive(Debug, Default)]
pub(super) struct ReceiveQueueMeter {
    queue: Arc<ReceiveQueue>,
    unchecked_bytes: usize,
}

impl ReceiveQueueMeter {
    pub(super) fn queue(&self) -> Arc<ReceiveQueue> {
        Arc::clone(&self.queue)
    }

    /// Updates the queue after a read of `bytes`. The session works without either call, so errors are ignored.
    pub(super) fn handle_read(&mut self, socket: &TcpStream, bytes: usize) {
        self.unchecked_bytes += bytes;
        if self.unchecked_bytes < MAX_UNCHECKED_BYTES && self.queue.bytes() == 0 {
            return;
        }
        self.unchecked_bytes = 0;
        let waiting = rustix::io::ioctl_fionread(socket).unwrap_or(0);
        self.queue.bytes.store(usize::try_from(waiting).unwrap_or(usize::MAX), Ordering::Relaxed);
        if self.queue.must_stop_growing.swap(false, Ordering::Relaxed) {
            let _unsupported = socket2::SockRef::from(socket).set_recv_buffer_size(ENDING_BUFFER_BYTES);
        }
    }
}
