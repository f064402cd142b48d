//! Writes of values whose session ends before their answer.

use super::*;
use crate::values::{SetOptions, ValueError};

/// Receives a write, and ends its session. Returns its request.
async fn interrupt(test: &Test) -> bytes::Bytes {
    let mut daemon = ScriptedDaemon::new(test.listener.accept().await.unwrap().0);
    daemon.answer_hello_with(4, 4).await;
    let start = daemon.receive().await.unwrap();
    while !daemon.receive().await.unwrap().payload.is_empty() {}
    start.payload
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
