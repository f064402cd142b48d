//! Bounds the requests for objects, each of which has a session with a daemon. A response that its application does not
//! read gives its turn to a request that waits, and gets another one when it is read again.

use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, stream};
use overlay_client::{ObjectError, ObjectReader};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

/// How many requests have their turn at the same time.
pub(super) const MAX_TURNS: usize = 16;
/// Further turns, only for responses that go on. Uploads that are fed from them may hold all the others.
const RESERVED_TURNS: usize = 2;
/// A response that has not been read for so long may lose its turn.
const UNREAD: Duration = Duration::from_secs(1);

pub(super) type Turn = OwnedSemaphorePermit;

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
    /// One for each open response, so the limit on connections bounds them.
    downloads: Mutex<Vec<Weak<Slot>>>,
}

impl Turns {
    pub(super) fn new() -> Arc<Self> {
        let [free, reserved] = [MAX_TURNS, RESERVED_TURNS].map(|turns| Arc::new(Semaphore::new(turns)));
        Arc::new(Self { free, reserved, downloads: Mutex::default() })
    }

    /// Waits for a turn, in the order of arrival.
    pub(super) async fn take(&self) -> Option<Turn> {
        let mut turn = pin!(Arc::clone(&self.free).acquire_owned());
        loop {
            if let Ok(turn) = timeout(UNREAD / 4, &mut turn).await {
                return turn.ok();
            }
            for slot in lock(&self.downloads).iter().filter_map(Weak::upgrade) {
                let mut slot = lock(&slot);
                if let Some(download) = slot.as_mut().filter(|it| it.turn.is_some() && it.read_at.elapsed() >= UNREAD) {
                    download.reader.pause();
                    download.turn = None;
                    break;
                }
            }
        }
    }

    /// The body of a response.
    pub(super) fn body(
        self: &Arc<Self>,
        reader: ObjectReader,
        turn: Turn,
    ) -> impl Stream<Item = Result<Bytes, ObjectError>> + use<> {
        let slot = Arc::new(Mutex::new(Some(Download { reader, turn: Some(turn), read_at: Instant::now() })));
        let mut downloads = lock(&self.downloads);
        downloads.retain(|slot| slot.strong_count() > 0);
        downloads.push(Arc::downgrade(&slot));
        stream::try_unfold((Arc::clone(self), slot), async |(turns, slot): (Arc<Self>, Arc<Slot>)| {
            let Some(mut download) = lock(&slot).take() else { return Ok(None) };
            if download.turn.is_none() {
                download.turn = tokio::select! {
                    biased;
                    turn = turns.take() => turn,
                    turn = Arc::clone(&turns.reserved).acquire_owned() => turn.ok(),
                };
            }
            let bytes = download.reader.next_bytes().await?;
            *lock(&slot) = Some(Download { read_at: Instant::now(), ..download });
            Ok(bytes.map(|bytes| (bytes, (turns, slot))))
        })
    }
}
