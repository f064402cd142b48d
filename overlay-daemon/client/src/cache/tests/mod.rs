//! The rules that need exact times. `tests/libraries` judges the cache with a real mesh.

mod seeded;

use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use overlay_protocol::time::Millis;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::flights::Step;
use super::outage::{News, OutageLog};
use super::store::{Caller, Config, Lookup, NO_RELAY, Store};
use crate::client::Client;
use crate::currency::Currency;

/// A store that requires a relay, and whose subscription is current for a minute.
fn store() -> Store<u64> {
    let mut store = Store::new(Config { max_entries: 10, ttl_ms: u64::MAX, requires_relay: true });
    store.set_currency(Currency::Until(Millis(60_000)));
    store
}

fn at(store: &mut Store<u64>, ms: u64) -> &mut Store<u64> {
    store.handle_time(Millis(ms));
    store
}

/// Reads a key whose value is the time of its load. `meanwhile` runs during a load.
fn read_with(store: &mut Store<u64>, key: &str, ms: u64, meanwhile: impl FnOnce(&mut Store<u64>)) -> u64 {
    let now = Millis(ms);
    let turn = match at(store, ms).lookup(key, Caller::Application, now) {
        Lookup::Hit(value) => return value,
        Lookup::Miss(turn) => turn,
    };
    let Step::Load(start) = store.poll(turn, Waker::noop(), now) else { panic!("the only caller does not load") };
    meanwhile(store);
    let value = store.handle_success(key, turn, start, ms, now);
    store.leave(turn, now);
    value
}

fn read(store: &mut Store<u64>, key: &str, ms: u64) -> u64 {
    read_with(store, key, ms, |_| {})
}

#[test]
fn a_heartbeat_counts_for_5_seconds() {
    let mut store = store();
    assert_eq!(store.reason(Millis(0)), Some(NO_RELAY));
    store.handle_heartbeat(Millis(0));
    assert_eq!(read(&mut store, "a", 1), 1);
    at(&mut store, 4_999).handle_heartbeat(Millis(4_999));
    assert_eq!(read(&mut store, "a", 9_998), 1);
    assert_eq!(read(&mut store, "a", 9_999), 9_999);
    assert_eq!(store.reason(Millis(9_999)), Some(NO_RELAY));
}

#[test]
fn a_late_heartbeat_revives_no_entry_and_no_load() {
    let mut store = store();
    store.handle_heartbeat(Millis(0));
    read(&mut store, "a", 1);
    read_with(&mut store, "b", 2, |store| at(store, 5_000).handle_heartbeat(Millis(5_000)));
    assert_eq!(store.reason(Millis(5_001)), None);
    assert_eq!([read(&mut store, "a", 5_001), read(&mut store, "b", 5_001)], [5_001; 2]);
    assert_eq!(store.stats().flushes, 1);
}

#[test]
fn a_heartbeat_counts_only_if_the_subscription_is_current() {
    let mut store = store();
    assert_eq!(store.reason(Millis(60_000)), Some("behind"));
    store.handle_heartbeat(Millis(60_000));
    store.set_currency(Currency::Until(Millis(70_000)));
    assert_eq!(store.reason(Millis(60_001)), Some(NO_RELAY));
}

#[test]
fn a_caller_does_not_wait_for_a_load_that_has_just_failed() {
    let now = Millis(0);
    let mut store = store();
    store.handle_heartbeat(now);
    let Lookup::Miss(failed) = store.lookup("a", Caller::Application, now) else { panic!("an empty store has a hit") };
    let Step::Load(start) = store.poll(failed, Waker::noop(), now) else { panic!("the only caller does not load") };
    store.handle_failure(failed, start, now);
    let Lookup::Miss(next) = store.lookup("a", Caller::Application, now) else { panic!("an error is kept") };
    store.leave(failed, now);
    assert!(matches!(store.poll(next, Waker::noop(), now), Step::Load(_)));
}

#[tokio::test(start_paused = true)]
async fn by_default_an_entry_lasts_for_an_hour() {
    let client = Client::in_memory();
    let cache = || client.cache("rows".parse().unwrap(), async |_| Ok::<_, ()>(0));
    let caches = [cache().build(), cache().without_ttl().build()];
    for (seconds, want) in [(0, [1, 1]), (3_599, [1, 1]), (1, [2, 1])] {
        tokio::time::advance(Duration::from_secs(seconds)).await;
        for cache in &caches {
            cache.get("a").await.unwrap();
        }
        assert_eq!(caches.each_ref().map(|cache| cache.stats().loads), want);
    }
}

#[tokio::test(start_paused = true)]
async fn a_query_of_8_seconds_runs_as_often_in_an_outage_as_without_one() {
    for is_current in [true, false] {
        let client = Client::in_memory();
        client.set_current(is_current).unwrap();
        let running = Arc::new(());
        let counter = Arc::downgrade(&running);
        let load = move |_| {
            let running = counter.upgrade();
            async move {
                sleep(Duration::from_millis(7_990)).await;
                drop(running);
                Ok::<_, ()>(())
            }
        };
        let cache = client.cache("rows".parse().unwrap(), load).build();
        let mut reads = JoinSet::new();
        let mut most = 0;
        for _ in 0..1_000 {
            let cache = cache.clone();
            reads.spawn(async move { cache.get("a").await });
            sleep(Duration::from_millis(30)).await;
            most = most.max(Arc::strong_count(&running) - 1);
        }
        assert_eq!(reads.join_all().await, [Ok(()); 1_000]);
        assert_eq!(most, 8, "current: {is_current}");
    }
}

#[test]
fn only_an_outage_of_10_seconds_is_news_and_so_is_its_end() {
    let mut log = OutageLog::default();
    let lasts = || Some(News::Lasts { reason: NO_RELAY });
    for (ms, reason, want) in [
        (0, Some("disconnected"), None),
        (9_999, Some("disconnected"), None),
        (10_000, None, None),
        (11_000, Some("behind"), None),
        (21_000, Some(NO_RELAY), lasts()),
        (90_000, Some("partition"), None),
        (91_000, None, Some(News::Ended { after_ms: 80_000 })),
        (92_000, None, None),
        (93_000, Some(NO_RELAY), None),
        (103_000, Some(NO_RELAY), lasts()),
    ] {
        assert_eq!(log.check(reason, Millis(ms)), want, "at {ms}");
    }
}
