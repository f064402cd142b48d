//! What a connection takes from the budget. It costs little until it borrows more.
//!
//! | It borrows | When | If the budget or its share is used up |
//! | --- | --- | --- |
//! | its socket, with a small receive buffer | at the accept | It takes a spare one for one request, or waits. |
//! | hyper's buffers | from the first bytes of a request until the client pauses | It takes a spare set, or waits. |
//! | room for its head | if the head is long, or the client pauses within it | The request gets 503. |
//! | large buffers | while a large body is read | It goes on with the small ones, which is slower. |
//!
//! The spares need no admission. With them, probes and refusals are answered however full the budget is.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use overlay_shared_state::{ByteCounter, CountedBytes};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::budget::{Budget, Priority};

/// The receive buffer of a connection without large buffers. With less, Linux would not widen the window of one that gets
/// those.
pub(super) const SMALL_BUFFER_SIZE: usize = 10 << 10;
/// What the kernel charges for that buffer once it is full, which is whole pages.
pub const RECEIVE_BUFFER_BYTES: usize = SMALL_BUFFER_SIZE.next_multiple_of(4 << 10);
/// The send buffer, where `TCP_NOTSENT_LOWAT` doesn't keep it empty.
pub(super) const SEND_BUFFER_SIZE: usize = 16 << 10;
/// The size of a large buffer in the kernel. It is Linux's default for a new socket.
pub(super) const LARGE_BUFFER_SIZE: usize = 128 << 10;
/// The size with which hyper's buffers for reading and for writing begin.
pub const HYPER_BUFFER_BYTES: usize = 8 << 10;
/// What a socket takes in the kernel without its buffers, and the task of an idle connection in the process.
pub(super) const SOCKET_BYTES: usize = 6 << 10;
/// What a connection takes once it has a request. A request with a body counts the receive buffer itself.
pub const SERVED_BYTES: usize = SOCKET_BYTES + HYPER_BYTES;
/// So many spares exist of each kind. Routes may let only some of them wait.
pub const SPARES: usize = 40;

/// The two buffers of hyper.
const HYPER_BYTES: usize = 2 * HYPER_BUFFER_BYTES;
const IDLE_BYTES: usize = SOCKET_BYTES + RECEIVE_BUFFER_BYTES;
/// Twice hyper's read buffer at its largest: a part of it is still in the request's body.
const LARGE_HYPER_BYTES: usize = 128 << 10;
/// A connection keeps so much of an unfinished head without a loan.
const SHORT_HEAD_BYTES: usize = 1 << 10;
/// A head takes this multiple of its length: hyper's buffer doubles as it grows, and routes copy the URL.
const HEAD_FACTOR: usize = 3;
/// Unfinished heads may take this fraction of the budget, and so may large buffers.
const SHARE_DIVISOR: u64 = 8;

/// What the connections of a server borrow from.
#[derive(Debug)]
pub(super) struct Pool {
    pub(super) budget: Arc<Budget>,
    /// Whether the kernel ignores `TCP_NOTSENT_LOWAT`, as gVisor does. Only small send buffers bound its sockets then.
    pub(super) fills_send_buffers: bool,
    sockets: AtomicUsize,
    spare_sockets: Arc<Semaphore>,
    spare_buffers: Arc<Semaphore>,
    unfinished_heads: ByteCounter,
    large_buffers: ByteCounter,
}

impl Pool {
    pub(super) fn new(budget: Arc<Budget>, fills_send_buffers: bool) -> Arc<Self> {
        let [spare_sockets, spare_buffers] = [SPARES; 2].map(|spares| Arc::new(Semaphore::new(spares)));
        Arc::new(Self {
            budget,
            fills_send_buffers,
            sockets: AtomicUsize::new(0),
            spare_sockets,
            spare_buffers,
            unfinished_heads: ByteCounter::default(),
            large_buffers: ByteCounter::default(),
        })
    }

    pub(super) fn sockets(&self) -> usize {
        self.sockets.load(Ordering::Relaxed)
    }

    /// With so many connections, idle ones leave a fifth of the budget for work.
    pub(super) fn max_connections(&self) -> usize {
        let bytes = self.budget.limit().and_then(|limit| usize::try_from(limit / 5 * 4).ok()).unwrap_or(usize::MAX);
        bytes / (IDLE_BYTES + self.send_buffer_bytes(SEND_BUFFER_SIZE))
    }

    /// Opens the account of a new connection, unless that has to wait.
    pub(super) fn open_account(self: &Arc<Self>) -> Option<Account> {
        let fits = self.budget.fits(Priority::Brief, IDLE_BYTES + self.send_buffer_bytes(SEND_BUFFER_SIZE));
        let spare_socket = if fits { None } else { Some(Arc::clone(&self.spare_sockets).try_acquire_owned().ok()?) };
        self.sockets.fetch_add(1, Ordering::Relaxed);
        let mut account = Account {
            pool: Arc::clone(self),
            memory: self.budget.count(0),
            socket_buffers: self.budget.mark_socket_buffers(0),
            is_served: false,
            has_request: false,
            head_bytes: 0,
            unfinished_head: self.unfinished_heads.count(0),
            large_buffers: None,
            unsent: 0,
            spare_socket,
            spare_buffers: None,
        };
        account.count();
        Some(account)
    }

    fn send_buffer_bytes(&self, size: usize) -> usize {
        if self.fills_send_buffers { size } else { 0 }
    }

    fn large_bytes(&self) -> usize {
        LARGE_BUFFER_SIZE + LARGE_HYPER_BYTES + self.send_buffer_bytes(LARGE_BUFFER_SIZE)
    }

    fn share(&self) -> u64 {
        self.budget.limit().unwrap_or(u64::MAX) / SHARE_DIVISOR
    }

    fn can_lend(&self, lent: &ByteCounter, bytes: usize) -> bool {
        lent.total() + bytes as u64 <= self.share() && self.budget.fits(Priority::Brief, bytes)
    }
}

/// What one connection has borrowed.
#[derive(Debug)]
pub(super) struct Account {
    pub(super) pool: Arc<Pool>,
    memory: CountedBytes,
    /// The part of `memory` that is for the kernel's buffers.
    socket_buffers: CountedBytes,
    is_served: bool,
    /// Whether a head is complete, and no other has begun. The client then waits, or sends a body that its request counts.
    has_request: bool,
    /// What its longest head since the last pause takes.
    head_bytes: usize,
    unfinished_head: CountedBytes,
    large_buffers: Option<CountedBytes>,
    /// What the kernel may hold of its responses.
    unsent: usize,
    spare_socket: Option<OwnedSemaphorePermit>,
    spare_buffers: Option<OwnedSemaphorePermit>,
}

impl Account {
    /// Waits until the connection may be served.
    pub(super) async fn borrow_buffers(&mut self) {
        if !self.pool.budget.fits(Priority::Brief, HYPER_BYTES) {
            self.spare_buffers = Arc::clone(&self.pool.spare_buffers).acquire_owned().await.ok();
        }
        self.is_served = true;
        self.count();
    }

    /// Notes that hyper's buffers have been freed.
    pub(super) fn return_buffers(&mut self) {
        self.is_served = false;
        self.has_request = false;
        self.spare_buffers = None;
        self.head_bytes = 0;
        self.unfinished_head.set(0);
        self.count();
    }

    /// Whether it is served without admission, so that others may be waiting for it.
    pub(super) fn has_spare_buffers(&self) -> bool {
        self.spare_buffers.is_some()
    }

    /// Whether it was accepted without admission, so that others may be waiting for its end.
    pub(super) fn has_spare_socket(&self) -> bool {
        self.spare_socket.is_some()
    }

    /// Gives its spares back if the budget has room for the connection by now.
    pub(super) fn return_spares(&mut self) {
        let has_spares = self.spare_socket.is_some() || self.spare_buffers.is_some();
        if has_spares && self.pool.budget.fits(Priority::Brief, 0) {
            self.spare_socket = None;
            self.spare_buffers = None;
        }
    }

    /// Whether it may hold `length` bytes of an unfinished head. Otherwise that counts as a refusal.
    pub(super) fn borrow_head(&mut self, length: usize) -> bool {
        if self.has_request {
            self.has_request = false;
            self.count();
        }
        let free_bytes = match (self.is_served, self.has_large_buffers()) {
            (true, true) => LARGE_BUFFER_SIZE,
            (true, false) => HYPER_BUFFER_BYTES,
            (false, _) => SHORT_HEAD_BYTES,
        };
        let bytes = HEAD_FACTOR * length;
        if length <= free_bytes || bytes <= self.head_bytes {
            return true;
        }
        if !self.pool.can_lend(&self.pool.unfinished_heads, bytes - self.head_bytes) {
            self.pool.budget.count_refusal();
            return false;
        }
        self.head_bytes = bytes;
        self.unfinished_head.set(bytes);
        self.count();
        true
    }

    /// Notes that hyper reads again for the same head. It has doubled its buffer for that, however short the head is.
    pub(super) fn handle_partial_head(&mut self) {
        self.head_bytes = self.head_bytes.max(HYPER_BUFFER_BYTES);
        self.count();
    }

    /// Notes that a head is complete. hyper keeps its buffer.
    pub(super) fn handle_request(&mut self) {
        self.has_request = true;
        self.unfinished_head.set(0);
        self.count();
    }

    pub(super) fn has_large_buffers(&self) -> bool {
        self.large_buffers.is_some()
    }

    /// Returns whether it has got large buffers by this call.
    pub(super) fn borrow_large_buffers(&mut self) -> bool {
        let pool = &self.pool;
        if self.has_large_buffers() || !pool.can_lend(&pool.large_buffers, pool.large_bytes()) {
            return false;
        }
        self.large_buffers = Some(pool.large_buffers.count(pool.large_bytes()));
        self.count();
        true
    }

    /// Gives its large buffers back if others may need them, and returns whether it has. It rather keeps them: the kernel
    /// can't take a window back, and so drops some of the next body, which the client sends again only after a while.
    pub(super) fn return_large_buffers(&mut self) -> bool {
        let pool = &self.pool;
        let are_scarce = pool.large_buffers.total() > pool.share() / 2 || pool.budget.buffer_allowance() < 0;
        let is_returned = self.large_buffers.take_if(|_| are_scarce).is_some();
        self.count();
        is_returned
    }

    pub(super) fn set_unsent(&mut self, bytes: usize) {
        self.unsent = bytes;
        self.count();
    }

    fn count(&mut self) {
        let inbound = if self.has_request { 0 } else { RECEIVE_BUFFER_BYTES };
        let outbound = self.unsent.max(self.pool.send_buffer_bytes(SEND_BUFFER_SIZE));
        let own = if self.is_served { SERVED_BYTES } else { SOCKET_BYTES };
        let large = if self.has_large_buffers() { self.pool.large_bytes() } else { 0 };
        self.memory.set(own + inbound + outbound + self.head_bytes + large);
        let large_in_kernel = large.saturating_sub(LARGE_HYPER_BYTES);
        self.socket_buffers.set(inbound + outbound + large_in_kernel);
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.pool.sockets.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::iter;
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    const LIMIT: u64 = 8 << 20;

    fn pool() -> Arc<Pool> {
        Pool::new(Arc::new(Budget::fixed(ByteCounter::default(), LIMIT, ())), false)
    }

    fn is_served_at_once(account: &mut Account) -> bool {
        pin!(account.borrow_buffers()).poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    #[test]
    fn connections_that_borrow_all_they_can_pass_the_threshold_only_by_the_spares() {
        let pool = pool();
        let borrow_all = || {
            let mut account = pool.open_account()?;
            is_served_at_once(&mut account);
            account.borrow_head(60_000);
            account.borrow_large_buffers();
            Some(account)
        };
        let _accounts: Vec<_> = iter::from_fn(borrow_all).take(10_000).collect();
        let beyond = pool.budget.counter().total() - Priority::Brief.threshold(LIMIT);
        assert!(beyond <= (SPARES * (IDLE_BYTES + HYPER_BYTES)) as u64, "{beyond}");
        assert!([&pool.unfinished_heads, &pool.large_buffers].iter().all(|lent| lent.total() <= LIMIT / 8));
    }

    #[test]
    fn the_receive_buffer_counts_unless_the_client_waits_for_an_answer() {
        let pool = pool();
        let counted = || pool.budget.counter().total() as usize;
        let mut account = pool.open_account().unwrap();
        assert!(is_served_at_once(&mut account));
        for _ in 0..2 {
            assert!(account.borrow_head(100));
            assert_eq!(counted(), SERVED_BYTES + RECEIVE_BUFFER_BYTES);
            account.handle_request();
            assert_eq!(counted(), SERVED_BYTES);
        }
        account.return_buffers();
        assert_eq!(counted(), IDLE_BYTES);
    }

    #[test]
    fn a_full_budget_serves_connections_in_turn() {
        let pool = pool();
        let mut accounts: Vec<_> = iter::from_fn(|| pool.open_account()).take(100).collect();
        let others = pool.budget.count(2 * LIMIT as usize);
        let served = accounts.iter_mut().map(is_served_at_once).filter(|is_served| *is_served).count();
        assert_eq!(served, SPARES);
        accounts[0].return_buffers();
        assert!(is_served_at_once(&mut accounts[98]) && !is_served_at_once(&mut accounts[99]));

        drop(others);
        accounts[1].return_spares();
        assert_eq!(pool.spare_buffers.available_permits(), 1);
    }

    #[test]
    fn idle_connections_keep_at_most_half_of_the_large_buffers() {
        let pool = pool();
        let mut accounts: Vec<_> = iter::from_fn(|| pool.open_account()).take(5).collect();
        let borrowed: Vec<_> = accounts.iter_mut().map(Account::borrow_large_buffers).collect();
        assert_eq!(borrowed, [true, true, true, true, false]);
        let returned: Vec<_> = accounts.iter_mut().map(Account::return_large_buffers).collect();
        assert_eq!(returned, [true, true, false, false, false]);

        let _others = pool.budget.count(LIMIT as usize / 4 * 3);
        assert!(accounts[2].return_large_buffers(), "buffers must shrink now");
    }
}
