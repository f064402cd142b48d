use std::cell::Cell;
use std::future::pending;

use overlay_shared_state::CountedBytes;
use tokio::task::{JoinHandle, LocalSet, spawn_local};

use super::*;
use crate::budget::{Allocator, Priority, Reclaimable};

const MIB: u64 = 1 << 20;
/// Its budget has 24.8 MiB.
const LIMIT: u64 = 32 * MIB;

thread_local!(static ALLOCATED: Cell<u64> = const { Cell::new(0) });

/// Memory that only the allocator knows of.
struct Uncounted(u64);

fn allocate(mib: u64) -> Uncounted {
    ALLOCATED.set(ALLOCATED.get() + mib * MIB);
    Uncounted(mib * MIB)
}

impl Drop for Uncounted {
    fn drop(&mut self) {
        ALLOCATED.set(ALLOCATED.get() - self.0);
    }
}

#[derive(Clone, Default)]
struct Cache(Arc<Mutex<Option<(CountedBytes, Uncounted)>>>);

impl Reclaimable for Cache {
    fn evictable_bytes(&self, _wanted: u64) -> u64 {
        0
    }

    fn evict(&self, _bytes: u64) {
        self.0.lock().unwrap().take();
    }
}

async fn with_budget(test: impl AsyncFnOnce(&Arc<Budget>, &Cache)) {
    let allocator = Allocator::Returning { start: || true, allocated: || Some(ALLOCATED.get()) };
    let cache = Cache::default();
    let budget = Arc::new(Budget::of_process(ByteCounter::default(), Some(LIMIT), allocator, cache.clone()));
    let local = LocalSet::new();
    tokio::select! {
        () = local.run_until(test(&budget, &cache)) => {}
        never = budget.run() => match never {},
    }
}

/// Starts work that declares `counted_kib`, and holds `held_mib` until it is ended.
async fn hold(budget: &Arc<Budget>, counted_kib: usize, held_mib: u64) -> JoinHandle<Result<(), Shed>> {
    let budget = Arc::clone(budget);
    let task = spawn_local(async move {
        let own = budget.counter().child();
        let _memory = (own.count(counted_kib << 10), allocate(held_mib));
        budget.run_sheddable(&own, Box::pin(pending())).await
    });
    sleep(CLOSE_TIME).await;
    task
}

/// Returns the allocated MiB at the moment at which a step may run.
async fn step(budget: &Budget) -> u64 {
    // The next reading is due after this time.
    sleep(Duration::from_secs(1)).await;
    budget.run_shared(Box::pin(async { ALLOCATED.get() / MIB })).await
}

#[tokio::test(start_paused = true)]
async fn caches_go_first_then_the_largest_then_the_newest_and_no_more_than_needed() {
    with_budget(async |budget, cache| {
        *cache.0.lock().unwrap() = Some((budget.count(1), allocate(4)));
        let mut work = Vec::new();
        for counted_kib in [3, 100, 1, 2] {
            work.push(hold(budget, counted_kib, 4).await);
        }
        let mut growth = vec![allocate(2)];
        for expected in [[false; 4], [false, true, false, false], [false, true, false, true]] {
            growth.push(allocate(4));
            assert_eq!(step(budget).await, 22);
            assert!(work.iter().map(JoinHandle::is_finished).eq(expected), "{expected:?}");
        }
        assert_eq!(budget.disconnects(), 2);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn ending_stops_at_the_budget_and_admission_well_below_it() {
    with_budget(async |budget, _| {
        let work = hold(budget, 1, 2).await;
        let _growth = allocate(25);
        assert_eq!(step(budget).await, 25);
        assert_eq!(work.await.unwrap(), Err(Shed));
        assert!(budget.held() > Priority::Lasting.threshold(budget.limit().unwrap()));
        assert!(!budget.fits(Priority::Lasting, 1));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn steps_go_on_if_nothing_is_left_to_end() {
    with_budget(async |budget, _| {
        let _growth = allocate(30);
        assert_eq!([step(budget).await, step(budget).await], [30, 30]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn sockets_count_as_full_and_a_buffer_as_far_as_it_is_filled() {
    with_budget(async |budget, _| {
        let work = hold(budget, 1, 20).await;
        let unfilled = (allocate(16), budget.mark_untouched(16 << 20));
        step(budget).await;
        assert!(!work.is_finished());
        drop(unfilled);
        let _sockets = budget.mark_socket_buffers(6 << 20);
        assert_eq!(step(budget).await, 0);
    })
    .await;
}
