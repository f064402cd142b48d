//! Gives a QUIC connection the windows that [`overlay_protocol::quic_window`] chooses.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use overlay_protocol::quic_window::{Borrower, ReceiveWindow, SendWindow, WindowPool, WindowPools};
use overlay_protocol::time::Millis;
use quinn::VarInt;
use tokio::time::Instant;

/// The memory from which the windows of several QUIC connections grow. It is empty at first.
#[derive(Clone, Debug, Default)]
pub struct WindowMemory(Arc<Mutex<WindowPools>>);

impl WindowMemory {
    /// Sets how many bytes all windows may borrow.
    pub fn resize(&self, limit: u64) {
        self.lock().resize(limit);
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, WindowPools> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Both windows of a connection. Dropping them returns what they have borrowed.
pub(super) struct Windows {
    connection: quinn::Connection,
    memory: WindowMemory,
    borrower: Borrower,
    send: SendWindow,
    receive: ReceiveWindow,
    opened_at: Instant,
}

impl Windows {
    /// Windows that share their memory with no other connection.
    pub(super) fn new(connection: quinn::Connection) -> Self {
        Self {
            connection,
            memory: WindowMemory(Arc::new(Mutex::new(WindowPools::UNLIMITED))),
            borrower: Borrower::Peer,
            send: SendWindow::default(),
            receive: ReceiveWindow::default(),
            opened_at: Instant::now(),
        }
    }

    pub(super) fn borrow_from(&mut self, memory: &WindowMemory, borrower: Borrower) {
        self.return_loans();
        self.memory = memory.clone();
        self.borrower = borrower;
    }

    pub(super) fn handle_read(&mut self, bytes: usize) {
        let size_before = self.receive.size();
        let rtt_ms = whole_ms(self.connection.rtt());
        let now = self.now();
        self.receive.handle_read(bytes as u64, rtt_ms, self.memory.lock().of(self.borrower), now);
        if self.receive.size() != size_before {
            self.connection.set_receive_window(VarInt::from_u64(self.receive.size()).unwrap_or(VarInt::MAX));
        }
    }

    /// If the window grows, quinn wakes the writer.
    pub(super) fn handle_blocked(&mut self) {
        let path = self.connection.stats().path;
        self.update_send(|window, pool, now| window.handle_blocked(path.cwnd, whole_ms(path.rtt), pool, now));
    }

    pub(super) fn handle_written(&mut self) {
        self.update_send(SendWindow::handle_written);
    }

    fn update_send(&mut self, update: impl FnOnce(&mut SendWindow, &mut WindowPool, Millis)) {
        let size_before = self.send.size();
        let now = self.now();
        update(&mut self.send, self.memory.lock().of(self.borrower), now);
        if self.send.size() != size_before {
            self.connection.set_send_window(self.send.size());
        }
    }

    fn return_loans(&mut self) {
        let mut pools = self.memory.lock();
        let pool = pools.of(self.borrower);
        self.send.close(pool);
        self.receive.close(pool);
    }

    fn now(&self) -> Millis {
        Millis(whole_ms(self.opened_at.elapsed()))
    }
}

impl Drop for Windows {
    fn drop(&mut self) {
        self.return_loans();
    }
}

fn whole_ms(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
