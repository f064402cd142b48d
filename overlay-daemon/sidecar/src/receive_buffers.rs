//! The receive buffers of sessions with daemons.
//!
//! A daemon sends as fast as a session takes, so a session counts its socket's whole buffer. A small buffer would throttle
//! a long link, so a few sessions of each kind get a large one.

use std::sync::Arc;

use overlay_process::budget::Budget;
use overlay_shared_state::CountedBytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The buffer of most sessions.
pub(crate) const SMALL_BYTES: usize = 512 << 10;
/// A large buffer has a fifteenth of the budget less 1 MiB, and at most this size.
pub(crate) const MAX_LARGE_BYTES: usize = 6 << 20;

/// Lends buffers to the sessions of one kind.
#[derive(Debug)]
pub(crate) struct ReceiveBuffers {
    budget: Arc<Budget>,
    large: Arc<Semaphore>,
    /// Up to which size the kernel lets a buffer grow by itself.
    max_tuned_bytes: Option<usize>,
}

/// The buffer of one session.
#[derive(Debug)]
pub(crate) struct ReceiveBuffer {
    /// The size to set. None leaves it to the kernel.
    pub(crate) size: Option<usize>,
    /// What the kernel may hold in it.
    pub(crate) bytes: usize,
    _large: Option<OwnedSemaphorePermit>,
    memory: CountedBytes,
    socket_buffers: CountedBytes,
}

impl ReceiveBuffer {
    /// Counts it from now on.
    pub(crate) fn count(&mut self) {
        self.memory.set(self.bytes);
        self.socket_buffers.set(self.bytes);
    }
}

impl ReceiveBuffers {
    /// At most `large_buffers` sessions get a large one.
    pub(crate) fn new(budget: Arc<Budget>, large_buffers: usize) -> Self {
        // Its last number is the maximum (tcp(7)).
        let sizes = std::fs::read_to_string("/proc/sys/net/ipv4/tcp_rmem").unwrap_or_default();
        let max_tuned_bytes = sizes.split_whitespace().last().and_then(|bytes| bytes.parse().ok());
        Self { budget, large: Arc::new(Semaphore::new(large_buffers)), max_tuned_bytes }
    }

    /// Counts the buffer of a session that was admitted with [`SMALL_BYTES`].
    pub(crate) fn lend(&self) -> ReceiveBuffer {
        let mut buffer = self.choose();
        buffer.count();
        buffer
    }

    /// A buffer that is not counted yet. It is larger than [`SMALL_BYTES`] only if memory is plentiful.
    pub(crate) fn choose(&self) -> ReceiveBuffer {
        let budget = &self.budget;
        let share = usize::try_from(budget.limit().unwrap_or(0) / 15).unwrap_or(usize::MAX);
        let large_bytes = share.saturating_sub(1 << 20).clamp(SMALL_BYTES, MAX_LARGE_BYTES);
        let may_grow = budget.buffer_allowance() >= large_bytes.cast_signed();
        let large = if may_grow { Arc::clone(&self.large).try_acquire_owned().ok() } else { None };
        let bytes = if large.is_some() { large_bytes } else { SMALL_BYTES };
        // A size that a program asks for is capped by net.core.rmem_max, which is often too low for a long link.
        let is_left_to_kernel = budget.limit().is_none() || self.max_tuned_bytes.is_some_and(|max| max <= bytes);
        ReceiveBuffer {
            size: (!is_left_to_kernel).then_some(bytes),
            bytes,
            _large: large,
            memory: budget.count(0),
            socket_buffers: budget.mark_socket_buffers(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use overlay_shared_state::ByteCounter;

    use super::*;

    fn buffers(max_tuned_bytes: usize) -> ReceiveBuffers {
        let budget = Arc::new(Budget::fixed(ByteCounter::default(), 111 << 20, ()));
        ReceiveBuffers { max_tuned_bytes: Some(max_tuned_bytes), ..ReceiveBuffers::new(budget, 2) }
    }

    #[test]
    fn the_kernel_chooses_a_size_only_within_what_is_counted() {
        assert_eq!(buffers(MAX_LARGE_BYTES).lend().size, None);
        assert_eq!(buffers(MAX_LARGE_BYTES + 1).lend().size, Some(MAX_LARGE_BYTES));
    }

    #[test]
    fn only_a_few_buffers_are_large_and_only_while_memory_is_plentiful() {
        let buffers = buffers(32 << 20);
        let lent = [(); 3].map(|()| buffers.lend());
        assert_eq!(lent.each_ref().map(|it| it.size), [MAX_LARGE_BYTES, MAX_LARGE_BYTES, SMALL_BYTES].map(Some));
        drop(lent);
        let _others = buffers.budget.count(78 << 20);
        assert_eq!(buffers.lend().size, Some(SMALL_BYTES));
    }
}
