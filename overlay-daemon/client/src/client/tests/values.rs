//! Requests for values that fail.

use overlay_protocol::values::records::write_record::{Commit, Intent, Offer};

use super::*;
use crate::values::{SetOptions, ValueError};

/// Receives a write, and ends its session. Returns its request.
async fn interrupt(test: &Test) -> bytes::Bytes {
    let (_, start) = receive_write(test).await;
    start.payload
}

/// Accepts a session, and receives a write up to the commit that stores it. Also returns its START.
pub(super) async fn receive_write(test: &Test) -> (ScriptedDaemon, Frame) {
    let mut daemon = ScriptedDaemon::new(test.listener.accept().await.unwrap().0);
    daemon.answer_hello(4).await;
    let start = daemon.receive().await.unwrap();
    let mut commit = None;
    // A first commit may only ask for a clock, and then has no effect.
    while commit.is_none_or(|commit: Commit| commit.intent == Intent::Ask) {
        if commit.is_some() {
            daemon.send(&Frame::response(&start, 206, false, Offer { clock: 1 << 16, now_ms: 1 }.encode())).await;
        }
        commit = Commit::decode(&daemon.receive().await.unwrap().payload);
    }
    (daemon, start)
}

#[tokio::test(start_paused = true)]
async fn a_fill_is_repeated_unless_it_says_that_its_list_is_complete() {
    for (complete, is_repeated) in [(None, true), ("revoked/*".parse().ok(), false)] {
        let test = Test::new();
        let values = test.client.values();
        let fill = values.fill([("revoked/a".parse().unwrap(), "1")], complete, SetOptions::default());
        tokio::select! {
            (first, second) = async { (interrupt(&test).await, interrupt(&test).await) } => {
                assert!(is_repeated && first == second);
            }
            result = fill => assert!(!is_repeated && matches!(result, Err(ValueError::Unconfirmed(_))), "{result:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_session_that_has_refused_a_token_is_not_kept() {
    for status in [Status::Unauthorized, Status::Forbidden] {
        let test = Test::new();
        let script = async {
            let mut daemon = test.accept().await;
            let start = daemon.receive().await.unwrap();
            daemon.reject(&start, &rejection::Rejection::new(status, "not with this token"), true).await;
            daemon
        };
        let values = test.client.values();
        let key = "key".parse().unwrap();
        let (result, _daemon) = tokio::join!(values.get(&key), script);
        assert!(matches!(result, Err(ValueError::Rejected(_))), "{result:?}");
        assert!(test.client.shared.connector.pool.take().is_none(), "{status:?}");
    }
}
