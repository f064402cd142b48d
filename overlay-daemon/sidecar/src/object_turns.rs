//! Bounds the requests for objects, each of which has a session with a daemon. A response that its application does not
//! read gives its turn to a request that waits, and gets another one when it is read again.

use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use axum::BoxError;
use bytes::Bytes;
use futures::{Stream, stream};
use overlay_client::{ObjectError, ObjectReader};
use overlay_process::budget::{Budget, Priority};
use overlay_protocol::object::{PIECE_BYTES, WINDOW_PIECES};
use overlay_shared_state::{ByteCounter, CountedBytes};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout};

use super::memory::{self, SESSION_BYTES};
use super::problem::Problem;
use super::unwritten::UnwrittenBytes;

/// How many requests have their turn at the same time.
pub(super) const MAX_TURNS: usize = 16;
/// A further turn, only for responses that go on. Uploads that are fed from them may hold all other turns, or all memory.
const RESERVED_TURNS: usize = 1;
/// A response that has not been read for so long may lose its turn.
const UNREAD: Duration = Duration::from_secs(1);

/// A request's turn, and the memory of its session.
#[derive(Debug)]
pub(super) struct Turn {
    _permit: OwnedSemaphorePermit,
    /// Counts all that the request shares with no other.
    pub(super) own_memory: ByteCounter,
    memory: CountedBytes,
}

/// What is under way of an object with this size, in the sidecar or in the kernel.
fn window_bytes(size: Option<u64>) -> usize {
    let bytes = size.unwrap_or(u64::MAX).min(PIECE_BYTES * u64::from(WINDOW_PIECES));
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// What the transfer of an object with this size takes, with its session.
pub(super) fn transfer_bytes(size: Option<u64>) -> usize {
    SESSION_BYTES + window_bytes(size)
}

/// A response between two reads.
#[derive(Debug)]
struct Download {
    reader: ObjectReader,
    turn: Option<Turn>,
    read_at: Instant,
}

/// It is empty while the response waits for its next bytes.
type Slot = Mutex<Option<Download>>;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Debug)]
pub(super) struct Turns {
    free: Arc<Semaphore>,
    reserved: Arc<Semaphore>,
    budget: Arc<Budget>,
    /// One for each open response, so the limit on connections bounds them.
    downloads: Mutex<Vec<Weak<Slot>>>,
}

impl Turns {
    pub(super) fn new(budget: Arc<Budget>) -> Arc<Self> {
        let [free, reserved] = [MAX_TURNS, RESERVED_TURNS].map(|turns| Arc::new(Semaphore::new(turns)));
        Arc::new(Self { free, reserved, budget, downloads: Mutex::default() })
    }

    /// Waits for a turn, in the order of arrival.
    pub(super) async fn take(&self) -> Option<OwnedSemaphorePermit> {
        let mut turn = pin!(Arc::clone(&self.free).acquire_owned());
        loop {
            if let Ok(turn) = timeout(UNREAD / 4, &mut turn).await {
                return turn.ok();
            }
            self.pause_unread();
        }
    }

    /// Takes the turn from one response that its application does not read.
    fn pause_unread(&self) {
        for slot in lock(&self.downloads).iter().filter_map(Weak::upgrade) {
            let mut slot = lock(&slot);
            if let Some(download) = slot.as_mut().filter(|it| it.turn.is_some() && it.read_at.elapsed() >= UNREAD) {
                download.reader.pause();
                download.turn = None;
                break;
            }
        }
    }

    /// Gives a request the turn that it has waited for, if its session fits into the budget.
    pub(super) fn admit(&self, permit: OwnedSemaphorePermit) -> Result<Turn, Problem> {
        memory::check(&self.budget, Priority::Brief, SESSION_BYTES)?;
        let own_memory = self.budget.counter().child();
        Ok(Turn { _permit: permit, memory: own_memory.count(SESSION_BYTES), own_memory })
    }

    /// Lets a request transfer an object of `size` bytes, if that fits into the budget.
    pub(super) fn admit_transfer(&self, turn: &mut Turn, size: Option<u64>) -> Result<(), Problem> {
        memory::check(&self.budget, Priority::Brief, window_bytes(size))?;
        turn.memory.set(transfer_bytes(size));
        Ok(())
    }

    /// Waits for another turn for a response that has lost its own. Only the reserved one may exceed the budget.
    async fn resume(&self, size: u64, own_memory: &ByteCounter) -> Option<Turn> {
        let bytes = transfer_bytes(Some(size));
        let within_budget = async {
            loop {
                let permit = self.take().await;
                if self.budget.fits(Priority::Brief, bytes) {
                    return permit;
                }
                drop(permit);
                self.pause_unread();
                sleep(UNREAD / 4).await;
            }
        };
        let permit = tokio::select! {
            biased;
            permit = within_budget => permit,
            permit = Arc::clone(&self.reserved).acquire_owned() => permit.ok(),
        };
        Some(Turn { _permit: permit?, memory: own_memory.count(bytes), own_memory: own_memory.clone() })
    }

    /// The body of a response.
    pub(super) fn body(
        self: &Arc<Self>,
        reader: ObjectReader,
        turn: Turn,
    ) -> impl Stream<Item = Result<Bytes, BoxError>> + use<> {
        let own_memory = turn.own_memory.clone();
        let download = Download { reader, turn: Some(turn), read_at: Instant::now() };
        let slot = Arc::new(Mutex::new(Some(download)));
        let mut downloads = lock(&self.downloads);
        downloads.retain(|slot| slot.strong_count() > 0);
        downloads.push(Arc::downgrade(&slot));
        let state = (Arc::clone(self), slot, UnwrittenBytes::new(&self.budget, &own_memory));
        let parts =
            stream::try_unfold(state, async |(turns, slot, unwritten): (Arc<Self>, Arc<Slot>, UnwrittenBytes)| {
                unwritten.ready().await;
                let Some(mut download) = lock(&slot).take() else { return Ok(None) };
                if download.turn.is_none() {
                    download.turn = turns.resume(download.reader.info().size, unwritten.own_memory()).await;
                }
                let bytes = download.reader.next_bytes().await?;
                *lock(&slot) = Some(Download { read_at: Instant::now(), ..download });
                let Some(bytes) = bytes else { return Ok(None) };
                let length = bytes.len();
                Ok::<_, ObjectError>(Some((unwritten.hold(bytes, length), (turns, slot, unwritten))))
            });
        self.budget.sheddable_body(&own_memory, parts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_download_resumes_in_a_full_budget_and_the_others_when_there_is_room() {
        let turns = Turns::new(Arc::new(Budget::fixed(ByteCounter::default(), 8 << 20, ())));
        let others = turns.budget.count(8 << 20);
        let _first = turns.resume(u64::MAX, turns.budget.counter()).await.unwrap();
        let mut second = pin!(turns.resume(u64::MAX, turns.budget.counter()));
        assert!(timeout(Duration::from_secs(60), &mut second).await.is_err());
        drop(others);
        assert!(second.await.is_some());
    }
}
