use std::sync::Mutex;
use std::task::Waker;

use super::*;

const MIB: usize = 1 << 20;

fn budget() -> Budget {
    Budget::fixed(ByteCounter::default(), 32 << 20, ())
}

/// Entries of 1 MiB.
struct Cache(Mutex<Vec<CountedBytes>>);

impl Reclaimable for Cache {
    fn evictable_bytes(&self, _wanted: u64) -> u64 {
        (self.0.lock().unwrap().len() * MIB) as u64
    }

    fn evict(&self, bytes: u64) {
        let mut entries = self.0.lock().unwrap();
        let kept = entries.len().saturating_sub(usize::try_from(bytes).unwrap().div_ceil(MIB));
        entries.truncate(kept);
    }
}

#[test]
fn lasting_work_is_refused_first_and_brief_work_last() {
    for (used, expected) in [(28, [true, true]), (29, [false, true]), (30, [false, false])] {
        let budget = budget();
        let _used = budget.count(used * MIB);
        let priorities = [Priority::Lasting, Priority::Brief];
        assert_eq!(priorities.map(|priority| budget.evict_and_admit(priority, MIB / 4).is_some()), expected);
        assert_eq!(budget.refusals(), expected.iter().map(|is_admitted| u64::from(!is_admitted)).sum::<u64>());
    }
}

#[test]
fn admission_leaves_room_for_the_spares_and_most_of_a_tiny_budget() {
    let headroom_kib = |mib: u64| ((mib << 20) - Priority::Brief.threshold(mib << 20)) >> 10;
    assert_eq!([4, 18, 24, 128].map(headroom_kib), [512, 2_304, 2_304, 4_096]);
}

#[test]
fn caches_are_evicted_only_as_far_as_that_makes_work_fit() {
    let counter = ByteCounter::default();
    let cache = Cache(Mutex::new((0..10).map(|_| counter.count(MIB)).collect()));
    let budget = Budget::fixed(counter.clone(), 32 << 20, cache);
    assert!(budget.could_fit(Priority::Brief, 25 * MIB));
    assert_eq!(counter.total(), 10 << 20);
    let _work = budget.evict_and_admit(Priority::Brief, 25 * MIB).unwrap();
    assert_eq!(counter.total(), 29 << 20);
    assert!(budget.evict_and_admit(Priority::Brief, 5 * MIB).is_none());
    assert_eq!(counter.total(), 29 << 20);
}

#[test]
fn without_a_limit_nothing_is_refused_or_slowed() {
    let budget = Budget::default();
    let _used = budget.count(4_000 * MIB);
    let _stalls: Vec<_> = (0..100).map(|_| budget.begin_stall()).collect();
    budget.evict_excess();
    assert!(budget.evict_to_fit(Priority::Lasting, MIB) && !budget.is_congested() && budget.disconnects() == 0);
}

#[test]
fn congestion_needs_both_many_stalls_and_little_memory() {
    for (stalls, used, expected) in [(16, 24, true), (15, 31, false), (100, 23, false)] {
        let budget = budget();
        let _used = budget.count(used * MIB);
        let _stalls: Vec<_> = (0..stalls).map(|_| budget.begin_stall()).collect();
        assert_eq!(budget.is_congested(), expected);
    }
}

#[test]
fn only_an_excess_closes_connections_and_the_longest_stalled_go_first() {
    let budget = budget();
    let stalls = [(); 4].map(|()| budget.begin_stall());
    let evicted = || {
        budget.evict_excess();
        stalls.each_ref().map(|stall| stall.is_evicted(Waker::noop()))
    };
    let mut used = budget.count(32 * MIB);
    assert_eq!(evicted(), [false; 4]);
    used.set(32 * MIB + 100_000);
    assert_eq!(evicted(), [true, true, false, false]);
    assert_eq!(evicted(), [true, true, false, false], "those two have yet to free their memory");
    assert_eq!(budget.disconnects(), 2);
}

#[test]
fn what_only_the_kernel_charges_keeps_new_work_out_and_closes_nothing() {
    let budget = budget();
    let _stall = budget.begin_stall();
    budget.uncounted.store(40 << 20, Ordering::Relaxed);
    budget.evict_excess();
    assert_eq!((budget.fits(Priority::Brief, 0), budget.disconnects()), (false, 0));
}

#[tokio::test(start_paused = true)]
async fn a_large_step_waits_for_the_allocator_but_only_once_in_vain() {
    let budget = budget();
    let set_freed = |bytes: usize| budget.uncounted.store(bytes as u64, Ordering::Relaxed);
    let wait = async || {
        let began = Instant::now();
        budget.await_allocator().await;
        began.elapsed()
    };
    set_freed(40 * MIB);
    assert_eq!([wait().await, wait().await], [RETURN_TIME, Duration::ZERO]);
    set_freed(0);
    assert_eq!(wait().await, Duration::ZERO);

    set_freed(40 * MIB);
    let returning = async {
        sleep(RETURN_TIME / 2).await;
        set_freed(0);
    };
    let (waited, ()) = tokio::join!(wait(), returning);
    assert!((RETURN_TIME / 2..RETURN_TIME).contains(&waited), "{waited:?}");
}
