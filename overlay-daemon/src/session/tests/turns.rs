//! When the hub runs, and what notices if it doesn't.

use overlay_protocol::config::Readiness;
use overlay_transport::DescriptorLimit;
use tokio::time::advance;

use super::*;
use crate::readiness::{ReadinessMonitor, Sources};

#[tokio::test(start_paused = true)]
async fn an_idle_hub_beats_once_a_second_and_sooner_with_news() {
    let mut daemon = TestDaemon::new();
    let mut heartbeat = daemon.heartbeat.clone();
    let began = daemon.context.clock.now();
    let mut next = async || {
        heartbeat.changed().await.unwrap();
        heartbeat.borrow().at.since(began)
    };
    assert_eq!([next().await, next().await, next().await], [0, 1_000, 2_000]);
    let mut client = daemon.connect();
    assert_eq!(client.request(&hello()).await, 200);
    assert_eq!(next().await, 2_200);
    assert_eq!(client.request(&frame(Flags::default(), AppProto::CONTROL, 3, Bytes::new())).await, 200);
    assert_eq!(next().await, 3_000, "a ping is no news");
    daemon.readiness.send_replace(ReadinessState { shedding: Shedding::ForLoad, ..ReadinessState::default() });
    assert_eq!([next().await, next().await], [4_000, 4_200], "pressure may end at any time");
}

/// The long queue stands for readers on other threads, which refill it during each turn.
#[tokio::test(start_paused = true)]
async fn a_busy_hub_lets_other_tasks_of_its_thread_run() {
    let daemon = TestDaemon::with_capacity(20 * QUEUE_CAPACITY, |_| {});
    let hub = &daemon.context.hub;
    while hub.try_send(Input::Disconnected(SessionId(u64::MAX), "".into())).is_ok() {}
    drop(hub.reserve().await);
    assert!(hub.capacity() <= 2 * QUEUE_CAPACITY, "{} inputs in a row", hub.capacity());
}

/// I-6
#[tokio::test(start_paused = true)]
async fn a_daemon_whose_hub_is_silent_is_not_ready() {
    let mut daemon = TestDaemon::new();
    let sources = Sources {
        config: watch::channel(Readiness::default()).1,
        heartbeat: daemon.heartbeat.clone(),
        draining: watch::channel(false).1,
        accept_health: Default::default(),
        descriptors: DescriptorLimit::new(1_024),
        config_applied: watch::channel(true).1,
        proxy_health: Default::default(),
        keys: Arc::clone(&daemon.keys),
        clock: daemon.context.clock,
    };
    let monitor = ReadinessMonitor::new(sources, daemon.readiness.clone(), Arc::clone(&daemon.context.metrics));
    let failed =
        || monitor.check().conditions.into_iter().find(|condition| !condition.ok).map(|condition| condition.name);
    daemon.heartbeat.changed().await.unwrap();
    daemon.tasks.shutdown().await;
    advance(Duration::from_millis(1_999)).await;
    assert_eq!(failed(), None);
    advance(Duration::from_millis(1)).await;
    assert_eq!(failed().as_deref(), Some("bus"));
}
