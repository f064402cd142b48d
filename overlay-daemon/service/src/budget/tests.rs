use std::sync::Mutex;
use std::task::Waker;

use super::*;

const MIB: usize = 1 << 20;

fn budget() -> Budget {
    Budget::new(ByteCounter::default(), Some(32 << 20), |_| {})
}

#[test]
fn lasting_work_is_refused_first_and_brief_work_last() {
    for (used, expected) in [(29, [true; 3]), (30, [false, true, true]), (31, [false, false, true]), (32, [false; 3])] {
        let budget = budget();
        let _used = budget.count(used * MIB);
        let priorities = [Priority::Lasting, Priority::Upload, Priority::Brief];
        assert_eq!(priorities.map(|priority| budget.admit(priority, MIB).is_some()), expected);
        assert_eq!(budget.refusals(), expected.iter().map(|is_admitted| u64::from(!is_admitted)).sum::<u64>());
    }
}

#[test]
fn caches_are_evicted_before_work_is_refused_and_no_further() {
    let counter = ByteCounter::default();
    let cache = Mutex::new((0..10).map(|_| counter.count(MIB)).collect::<Vec<_>>());
    let budget = Budget::new(counter.clone(), Some(32 << 20), move |bytes| {
        let mut cache = cache.lock().unwrap();
        let kept = cache.len().saturating_sub(usize::try_from(bytes).unwrap().div_ceil(MIB));
        cache.truncate(kept);
    });
    let _work = budget.admit(Priority::Brief, 25 * MIB).unwrap();
    assert_eq!(counter.total(), 32 << 20);
    assert!(budget.admit(Priority::Brief, 8 * MIB).is_none());
    assert_eq!(counter.total(), 25 << 20);
}

#[test]
fn without_a_limit_nothing_is_refused_or_slowed() {
    let budget = Budget::default();
    let _used = budget.count(4_000 * MIB);
    let _stalls: Vec<_> = (0..100).map(|_| budget.begin_stall()).collect();
    budget.disconnect_stalled();
    assert!(budget.has_room(Priority::Lasting, MIB) && !budget.is_congested() && budget.disconnects() == 0);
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
fn only_an_overdraft_closes_connections_and_the_longest_stalled_go_first() {
    let budget = budget();
    let stalls = [(); 4].map(|()| budget.begin_stall());
    let evicted = || {
        budget.disconnect_stalled();
        stalls.each_ref().map(|stall| stall.is_evicted(Waker::noop()))
    };
    let mut used = budget.count(32 * MIB);
    assert_eq!(evicted(), [false; 4]);
    used.set(32 * MIB + 100_000);
    assert_eq!(evicted(), [true, true, false, false]);
    assert_eq!(evicted(), [true, true, false, false], "those two have yet to free their memory");
    assert_eq!(budget.disconnects(), 2);
}
