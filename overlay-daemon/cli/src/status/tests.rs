use overlay_client::testing::connected;
use overlay_protocol::rejection;
use overlay_protocol::report::{PeerCount, Volume};
use overlay_protocol::status::Status;

use super::*;

const REPORT: &str = r#"{"format":1,"memory":{"used":1,"limit":2},"daemon":{"name":"mesh-0","identity":"spiffe://overlay.local/ns/default/overlaynode/mesh",
    "incarnation":"0000000000000007","version":"0.11.0","later":1,"certificate_expires_ms":1700007200000,"token_expires_ms":1699999940000},"ready":false,
    "current":true,"doubt":null,"peers":[{"name":"mesh-1","address":"a:1","identity":"","ready":true,"problem":null},{"name":"mesh-2","address":"b:1","identity":"","ready":false,
    "problem":"cannot connect to b:1"},{"name":"mesh-3","address":"c:1","identity":"","ready":false,"problem":null}],
    "conditions":[{"name":"listeners","ok":true,"reason":""},{"name":"peers","ok":false,"reason":"1 of 2"}],
    "sessions":[{"id":4,"kind":"peer","peer":"mesh-1","identity":"spiffe://overlay.local/ns/default/overlaynode/mesh",
    "published":{"messages":0,"bytes":0},"recently_published":{"messages":0,"bytes":0},
    "state":"active","direction":"out","transport":"tcp+tls","group":"hybrid","age_ms":61000,"idle_ms":900,"queued_bytes":0,"queued_frames":0,"streams":2,"lag_ms":0},
    {"id":5,"kind":"client","peer":null,"daemon":"far","identity":"spiffe://overlay.local/ns/default/overlaynode/mesh",
    "published":{"messages":0,"bytes":0},"recently_published":{"messages":0,"bytes":0},
    "state":"active","direction":"in","transport":"quic","group":"hybrid","age_ms":61000,"idle_ms":900,"queued_bytes":0,"queued_frames":0,"streams":0,"lag_ms":0},
    {"id":9,"kind":"local","peer":null,"identity":"local","state":"active","direction":"in","transport":"unix","group":"none",
    "published":{"messages":0,"bytes":0},"recently_published":{"messages":0,"bytes":0},
    "age_ms":7,"idle_ms":0,"queued_bytes":0,"queued_frames":1,"streams":1,"lag_ms":3000}],"messages":{"held":3,"bytes":1536,"history_ms":192000}}"#;

#[test]
fn a_report_becomes_a_table() {
    let report: Report = serde_json::from_str(REPORT).unwrap();
    let expected = "\
mesh-0: not ready
  identity     spiffe://overlay.local/ns/default/overlaynode/mesh
  incarnation  0000000000000007
  version      0.11.0
  certificate  expires 2023-11-15T00:13:20Z, 2h0m left
  token        EXPIRED 2023-11-14T22:12:20Z, 1m0s ago
  current      yes
  messages     3 kept, 1.50 KiB
  history      3m12s, for subscribers that begin earlier or resume

CONDITION  OK   REASON
listeners  yes
peers      no   1 of 2

PEER    READY  ADDRESS  PROBLEM
mesh-2  no     b:1      cannot connect to b:1
mesh-3  no     c:1      not connected yet

CLIENT  APPLICATION  RECENT BYTES  RECENT MESSAGES  TOTAL BYTES  SESSION
client  -            0 B           0                0 B          5

SESSION  KIND    PEER                         STATE   DIR  TRANSPORT  GROUP   AGE   IDLE   QUEUED  STREAMS  LAG  IDENTITY
4        peer    mesh-1                       active  out  tcp+tls    hybrid  1m1s  900ms  0       2        -    spiffe://overlay.local/ns/default/overlaynode/mesh
5        client  far (not in the peers file)  active  in   quic       hybrid  1m1s  900ms  0       0        -    spiffe://overlay.local/ns/default/overlaynode/mesh
9        local   -                            active  in   unix       none    7ms   0ms    1       1        3s   local
";
    assert_eq!(table(&report, 1_700_000_000_000), expected);
}

#[test]
fn the_table_says_whether_the_daemon_is_current() {
    let doubt = r#""current":false,"doubt":{"reason":"isolated","detail":"no peer answers","for_ms":62000}"#;
    for (members, expected) in [
        (r#""current":true,"doubt":null"#, "yes"),
        (r#""current":false"#, "no"),
        (doubt, "no, for 1m2s (isolated): no peer answers"),
    ] {
        let json = REPORT.replace(r#""current":true,"doubt":null"#, members);
        let report: Report = serde_json::from_str(&json).unwrap();
        let text = table(&report, 1_700_000_000_000);
        assert!(text.contains(&format!("\n  current      {expected}\n  messages ")), "{text}");
    }
}

#[test]
fn the_table_says_why_publishers_are_throttled() {
    let json = REPORT.replacen('{', r#"{"throttling":{"reason":"links","detail":"they are full","for_ms":3000},"#, 1);
    let text = table(&serde_json::from_str(&json).unwrap(), 0);
    assert!(text.contains("\n  throttling   for 3s (links): they are full\n"), "{text}");
}

#[test]
fn a_healthy_daemon_reads_as_healthy() {
    let draining = Condition { name: "draining".into(), ok: true, ..Condition::default() };
    assert_eq!(condition_row(&draining), ["not-draining", "yes", ""]);
    let stats = overlay_protocol::values::ValueStats { values: 1, bytes: 1, ..Default::default() };
    assert!(values(stats, 0).unwrap().starts_with("1 key and "));
}

#[test]
fn the_row_of_the_peers_does_not_depend_on_the_wording() {
    for (connected, expected) in
        [(2, "2 connected, 1 needed"), (0, "0 connected, 1 needed. Nothing can be published until there is one")]
    {
        let peers = Some(PeerCount { connected, needed: 1, lacks_all: connected == 0 });
        for reason in ["reworded", "7 of at least 9 peers"] {
            let condition = Condition { name: "peers".into(), reason: reason.into(), peers, ..Condition::default() };
            assert_eq!(condition_row(&condition), ["peers", "no", expected]);
        }
    }
}

#[test]
fn the_report_of_the_last_release_is_read_and_written_without_a_change() {
    let recorded = include_str!("../../../../tests/fixtures/releases/0.12.0/status.json");
    let report: Report = serde_json::from_str(recorded).unwrap();
    assert!(table(&report, 0).contains("2 of at least 1 peers"));
    assert_eq!(serde_json::to_value(&report).unwrap(), serde_json::from_str::<serde_json::Value>(recorded).unwrap());
}

#[test]
fn values_that_end_by_default_are_named_a_week_before() {
    const DAY_MS: u64 = 86_400_000;
    let stats = overlay_protocol::values::ValueStats { bytes: 1, default_expiry_ms: 30 * DAY_MS, ..Default::default() };
    assert!(!values(stats, 23 * DAY_MS - 1).unwrap().contains("expire"));
    assert!(values(stats, 23 * DAY_MS).unwrap().contains("expire from 1970-01-31T00:00:00"));
}

#[test]
fn durations_are_short() {
    for (ms, expected) in
        [(999, "999ms"), (59_999, "59s"), (3_599_000, "59m59s"), (90_000_000, "1d1h"), (7_260_000, "2h1m")]
    {
        assert_eq!(age(ms), expected);
    }
}

#[tokio::test]
async fn a_report_may_arrive_in_several_frames() {
    for cut in [REPORT.len(), 1, 40] {
        let (mut session, mut daemon) = connected(4).await;
        let token = Bytes::from_static(b"a.b.c");
        let (result, ()) = tokio::join!(request_report(&mut session, &token), async {
            let (start, open) = daemon.start().await;
            assert_eq!((open, start.app), (Operation::Sessions {}, AppProto::ADMIN));
            let parts: Vec<_> = REPORT.as_bytes().chunks(cut).collect();
            for (n, part) in parts.iter().enumerate() {
                daemon.send(&Frame::response(&start, 200, n + 1 == parts.len(), Bytes::copy_from_slice(part))).await;
            }
        });
        let (json, report) = result.unwrap();
        assert_eq!((&json[..], report.sessions.len()), (REPORT.as_bytes(), 3));
    }
}

#[tokio::test]
async fn a_rejection_and_an_unreadable_report_are_errors() {
    let (mut session, mut daemon) = connected(4).await;
    let token = Bytes::from_static(b"a.b.c");
    let (result, ()) = tokio::join!(request_report(&mut session, &token), async {
        let (start, _) = daemon.start().await;
        daemon.reject(&start, &rejection::Rejection::new(Status::Forbidden, "only on the Unix socket"), true).await;
    });
    assert!(result.unwrap_err().to_string().contains("403 forbidden: only on the Unix socket"));
    let (result, ()) = tokio::join!(request_report(&mut session, &token), async {
        let (start, _) = daemon.start().await;
        daemon.send(&Frame::response(&start, 200, true, Bytes::from_static(b"[]"))).await;
    });
    assert!(result.unwrap_err().to_string().contains("cannot be read"));
}

#[test]
fn a_new_flood_comes_before_an_old_session_with_a_higher_total() {
    let mut report: Report = serde_json::from_str(REPORT).unwrap();
    report.sessions[1].address = Some("10.0.0.7:4100".into());
    report.sessions[1].application = Some("cart".into());
    for (index, recent, total) in [(1, 900, 1 << 30), (2, 1 << 20, 2 << 20)] {
        report.sessions[index].recently_published = Volume { bytes: recent, messages: 3 };
        report.sessions[index].published = Volume { bytes: total, messages: 9 };
    }
    let expected = "
CLIENT         APPLICATION  RECENT BYTES  RECENT MESSAGES  TOTAL BYTES  SESSION
local          -            1.00 MiB      3                2.00 MiB     9
10.0.0.7:4100  cart         900 B         3                1.00 GiB     5
";
    let text = table(&report, 0);
    assert!(text.contains(expected), "{text}");
}
