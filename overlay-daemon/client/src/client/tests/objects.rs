//! Which session a request for an object uses.

use overlay_protocol::object::ObjectName;

use super::*;
use crate::{ObjectError, PutOptions};

const NOT_FOUND: rejection::Rejection = rejection::Rejection::new(Status::NotFound, "no daemon has it");

async fn answer_not_found(daemon: &mut ScriptedDaemon) {
    let start = daemon.receive().await.unwrap();
    daemon.ok(&start, Vec::new()).await;
    daemon.reject(&start, &NOT_FOUND, true).await;
}

#[derive(Clone, Copy, Debug)]
enum Fate {
    Closes,
    Drains,
    FallsSilent,
}

#[tokio::test(start_paused = true)]
async fn a_kept_session_that_fails_does_not_count_as_an_attempt() {
    for fate in [Fate::Closes, Fate::Drains, Fate::FallsSilent] {
        let test = Test::new();
        // Without any time for repeating, the first failed attempt would be an error.
        let objects = test.client.objects().with_timeout(Duration::ZERO);
        let script = async {
            let mut first = test.accept().await;
            answer_not_found(&mut first).await;
            let (start, _) = first.start().await;
            match fate {
                Fate::Closes => drop(first),
                Fate::Drains => {
                    let stopping = rejection::Rejection::retry_after(Status::Unavailable, "it is stopping", 100);
                    first.reject(&start, &stopping, true).await;
                }
                Fate::FallsSilent => assert!(first.receive().await.is_none(), "it has waited until a ping was due"),
            }
            answer_not_found(&mut test.accept().await).await;
        };
        let requests = async {
            for _ in 0..2 {
                let found = objects.has(ObjectName::of(b"")).await;
                assert!(matches!(found, Ok(None)), "{fate:?}: {found:?}");
            }
        };
        tokio::join!(script, requests);
    }
}

/// In a kept session, it would be sent again if the daemon were slow, and so could change a later upload.
#[tokio::test(start_paused = true)]
async fn neither_a_remove_nor_an_extension_takes_a_kept_session() {
    for ttl in [None, Some(Duration::from_secs(3_600))] {
        let test = Test::new();
        let objects = test.client.objects();
        let name = ObjectName::of(b"");
        let script = async {
            let mut kept = test.accept().await;
            answer_not_found(&mut kept).await;
            tokio::select! {
                frame = kept.receive() => panic!("the kept session has got {frame:?}"),
                mut new = test.accept() => answer_not_found(&mut new).await,
            }
        };
        let requests = async {
            objects.has(name).await.unwrap();
            match ttl {
                Some(ttl) => assert!(objects.extend(name, ttl).await.unwrap().is_none()),
                None => assert!(!objects.remove(name).await.unwrap()),
            }
        };
        tokio::join!(script, requests);
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_above_the_rate_is_repeated_in_its_session() {
    let test = Test::new();
    let objects = test.client.objects();
    let script = async {
        let too_fast = rejection::Rejection::retry_after(Status::QuotaExhausted, "too many requests a second", 5);
        let mut daemon = test.accept().await;
        for _ in ["has", "put"] {
            for _ in 0..4 {
                let (start, _) = daemon.start().await;
                daemon.reject(&start, &too_fast, true).await;
            }
            answer_not_found(&mut daemon).await;
        }
    };
    let requests = async {
        assert!(objects.has(ObjectName::of(b"")).await.unwrap().is_none());
        let put = objects.put(&b"content"[..], PutOptions::default()).await;
        assert!(matches!(put, Err(ObjectError::NotFound)), "{put:?}");
    };
    tokio::join!(script, requests);
}
