//! The names, labels and number of series.

use overlay_core::daemon::GossipFrames;
use overlay_core::gossip::GossipStats;

use super::*;
use overlay_transport::credentials::KeyExchangeGroup;

/// C-5, I-8, G-8: all series of the golden set exist at startup and have the label `amnesia`.
#[test]
fn the_golden_set() {
    let metrics = Metrics::new(true, "0123456789abcdef").unwrap();
    metrics.inflight(Some("mesh-1")).set(3);
    metrics.inflight(Some("mesh-2")).set(0);
    metrics.inflight(Some("mesh-3")).inc();
    metrics.remove_peer("mesh-3");
    metrics.inflight(None).set(2);
    metrics.rejected(Reason::Quota).inc();
    metrics.rejected(Reason::Stale).inc_by(2);
    metrics.gossip.update(GossipFrames { sent: 0, received: 5 }, GossipStats::default());
    metrics.admin_latency(AdminRoute::Version).observe(0.001);
    metrics.sessions.count_handshake(KeyExchangeGroup::Hybrid);
    let active = metrics.sessions.activate(Some(KeyExchangeGroup::Hybrid));
    drop(metrics.sessions.activate(None));
    let text = String::from_utf8(metrics.render().unwrap()).unwrap();
    for line in [
        "overlay_inflight{peer=\"mesh-1\",amnesia=\"on\"} 3",
        "overlay_inflight{peer=\"mesh-2\",amnesia=\"on\"} 0",
        "overlay_inflight{peer=\"other\",amnesia=\"on\"} 2",
        "overlay_rejected_total{reason=\"quota\",amnesia=\"on\"} 1",
        "overlay_rejected_total{reason=\"timeout\",amnesia=\"on\"} 0",
        "overlay_rejected_total{reason=\"overflow\",amnesia=\"on\"} 0",
        "overlay_rejected_total{reason=\"degraded\",amnesia=\"on\"} 0",
        "overlay_rejected_total{reason=\"stale\",amnesia=\"on\"} 2",
        "overlay_gossip_frames_total{dir=\"rx\",amnesia=\"on\"} 5",
        "overlay_gossip_frames_total{dir=\"tx\",amnesia=\"on\"} 0",
        "request_latency_seconds_bucket{route=\"admin_version\",amnesia=\"on\",le=\"0.001024\"} 1",
        "request_latency_seconds_bucket{route=\"hello\",amnesia=\"on\",le=\"16.777216\"} 0",
        "session_open_total{amnesia=\"on\"} 2",
        "session_close_total{amnesia=\"on\"} 1",
        "overlay_key_exchange_total{group=\"hybrid\",amnesia=\"on\"} 1",
        "overlay_sessions_active{group=\"hybrid\",amnesia=\"on\"} 1",
        "overlay_sessions_active{group=\"none\",amnesia=\"on\"} 0",
        "overlay_config_info{hash=\"0123456789abcdef\",amnesia=\"on\"} 1",
        "overlay_ready{amnesia=\"on\"} 0",
    ] {
        assert!(text.lines().any(|found| found == line), "{line}\n{text}");
    }
    assert!(!text.contains("mesh-3"));
    let series: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
    assert!(series.iter().all(|line| line.contains("amnesia=\"on\"")), "{text}");
    drop(active);
}

/// A3, C-5: the number of series does not depend on what clients do.
#[test]
fn a3_series_do_not_grow() {
    let metrics = Metrics::new(true, "0123456789abcdef").unwrap();
    let series = || {
        let text = String::from_utf8(metrics.render().unwrap()).unwrap();
        text.lines().filter(|line| !line.starts_with('#')).count()
    };
    metrics.inflight(Some("mesh-1")).set(0);
    metrics.inflight(None).set(0);
    let at_start = series();
    for n in 0..100_000_usize {
        metrics.inflight(None).inc();
        metrics.rejected(Reason::ALL[n % Reason::ALL.len()]).inc();
        metrics.latency(Route::ALL[n % Route::ALL.len()]).observe(n as f64);
        drop(metrics.sessions.activate(Some(KeyExchangeGroup::ALL[n % KeyExchangeGroup::ALL.len()])));
        metrics.reloads.set_config(&format!("{n:016x}"), &format!("{:016x}", n + 1));
    }
    metrics.reloads.set_config(&format!("{:016x}", 100_000), "0123456789abcdef");
    assert_eq!(series(), at_start);
}

/// C-5: every route has the same buckets, from 64 µs doubling to 16.8 s.
#[test]
fn latencies_have_fixed_buckets() {
    let text = String::from_utf8(Metrics::new(true, "").unwrap().render().unwrap()).unwrap();
    for route in Route::ALL.map(Route::label).into_iter().chain(AdminRoute::ALL.map(AdminRoute::label)) {
        let of_route = format!("request_latency_seconds_bucket{{route=\"{route}\",");
        let bounds: Vec<&str> = text
            .lines()
            .filter(|line| line.starts_with(&of_route))
            .filter_map(|line| line.split("le=\"").nth(1)?.split('"').next())
            .collect();
        let (last, finite) = bounds.split_last().unwrap();
        let finite: Vec<f64> = finite.iter().map(|bound| bound.parse().unwrap()).collect();
        assert_eq!((*last, finite.len(), finite[0]), ("+Inf", 19, 64e-6));
        assert!(finite.windows(2).all(|pair| pair[1] == 2.0 * pair[0]) && finite[18] > 16.7, "{finite:?}");
    }
}

/// Arrays of metrics are indexed by these enums.
#[test]
fn enums_are_in_the_order_of_declaration() {
    assert!(Reason::ALL.iter().enumerate().all(|(i, reason)| *reason as usize == i));
    assert!(Route::ALL.iter().enumerate().all(|(i, route)| *route as usize == i));
    assert!(AdminRoute::ALL.iter().enumerate().all(|(i, route)| *route as usize == i));
    assert!(KeyExchangeGroup::ALL.iter().enumerate().all(|(i, group)| *group as usize == i));
}
