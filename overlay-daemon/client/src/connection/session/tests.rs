//! Sessions with a scripted daemon.

use overlay_protocol::frame::CHUNK_BYTES;
use overlay_protocol::rejection;
use overlay_protocol::status::Status;
use tokio::time::advance;

use super::*;
use crate::testing::{connected, connection};

fn publish() -> Operation {
    Operation::publish("news".parse().unwrap())
}

static TOKEN: Bytes = Bytes::from_static(b"a.b.c");

#[tokio::test]
async fn a_failed_hello_is_an_error() {
    let busy = rejection::Rejection::retry_after(Status::Unavailable, "too many sessions", 250);
    let (client, mut daemon) = connection(4096);
    let (established, ()) = tokio::join!(Session::establish(client), async {
        let hello = daemon.receive().await.unwrap();
        daemon.reject(&hello, &busy, true).await;
    });
    let Err(SessionError::Rejected(rejection)) = established else { panic!("established") };
    assert_eq!((rejection.code, rejection.retry_after), (503, Some(Duration::from_millis(250))));
    assert_eq!(rejection.to_string(), "rejected by the daemon: 503 unavailable: too many sessions");

    for (case, bytes, want) in [
        ("not OAP/1", &b"HTTP/1.1 400 Bad Request\r\n\r\n"[..], "does not speak OAP/1"),
        ("closed at once", b"", "closed the connection"),
    ] {
        let (client, mut daemon) = connection(4096);
        let (established, ()) = tokio::join!(Session::establish(client), async {
            daemon.receive().await.unwrap();
            daemon.send_bytes(bytes).await;
            drop(daemon);
        });
        assert!(established.unwrap_err().to_string().contains(want), "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_daemon_times_out() {
    let (client, _daemon) = connection(4096);
    let established = Session::establish(client).await;
    assert!(matches!(established, Err(SessionError::Timeout("HELLO", _))));

    let (mut session, _daemon) = connected(1).await;
    let opened = session.open(AppProto::PUBSUB, TenantId(0), &TOKEN, &publish()).await;
    assert!(matches!(opened, Err(SessionError::Timeout("START", _))));
}

/// Each stream has the next odd `corr_id`.
#[tokio::test]
async fn a_rejected_stream_is_an_error() {
    let (mut session, mut daemon) = connected(1).await;
    for (n, status) in [(3, Status::Unauthorized), (5, Status::Forbidden), (7, Status::QuotaExhausted)] {
        let open = publish();
        let (opened, ()) = tokio::join!(session.open(AppProto::PUBSUB, TenantId(9), &TOKEN, &open), async {
            let (start, _) = daemon.start().await;
            assert_eq!((start.corr_id, start.tenant, &start.cap), (n, TenantId(9), &TOKEN));
            daemon.reject(&start, &rejection::Rejection::retry_after(status, "no", 7), true).await;
        });
        let Err(SessionError::Rejected(rejection)) = opened else { panic!("opened") };
        assert_eq!(rejection.code, status.code());
        assert_eq!(rejection.retry_after.is_some(), status.retryable());
    }
    let open = publish();
    let (opened, ()) = tokio::join!(session.open(AppProto::PUBSUB, TenantId(9), &TOKEN, &open), async {
        let (start, _) = daemon.start().await;
        daemon.send(&Frame::response(&Frame { corr_id: 4, ..start }, 200, false, Bytes::new())).await;
    });
    assert!(matches!(opened, Err(SessionError::Protocol(_))), "an answer on another stream");
}

/// The client pings after a third of the idle timeout, and answers pings.
#[tokio::test(start_paused = true)]
async fn pings_go_both_ways() {
    let (mut session, mut daemon) = connected(1).await;
    let start = Instant::now();
    let (ended, ()) = tokio::join!(session.next(), async {
        let ping = daemon.receive().await.unwrap();
        assert_eq!((start.elapsed(), ping.flags, ping.app), (timeouts::PING_AFTER, Flags::REQ, AppProto::CONTROL));
        daemon.end(&ping).await;
        daemon.send(&Frame::new(Flags::REQ, AppProto::CONTROL, TenantId(0), 2, Bytes::from_static(b"x"))).await;
        let pong = daemon.receive().await.unwrap();
        assert_eq!(
            (pong.flags, pong.code, pong.corr_id, &pong.payload[..]),
            (Flags::RESP | Flags::END, 200, 2, &b"x"[..])
        );
        daemon.receive().await.unwrap();
        assert_eq!(start.elapsed(), timeouts::PING_AFTER * 2);
    });
    assert!(matches!(ended, Err(SessionError::Timeout("a ping", _))));
    assert_eq!(start.elapsed(), timeouts::PING_AFTER + timeouts::IDLE);
}

#[tokio::test(start_paused = true)]
async fn a_session_that_is_kept_fresh_pings_although_frames_arrive() {
    let (mut session, mut daemon) = connected(1).await;
    session.keep_fresh();
    let start = Instant::now();
    let (_ended, ()) = tokio::join!(session.next(), async {
        tokio::time::sleep(Duration::from_secs(3)).await;
        daemon.send(&Frame::new(Flags::REQ, AppProto::CONTROL, TenantId(0), 2, Bytes::new())).await;
        assert!(daemon.receive().await.unwrap().flags.has(Flags::RESP));
        let prompted = daemon.receive().await.unwrap();
        assert_eq!((start.elapsed().as_secs(), prompted.flags), (3, Flags::REQ));
        tokio::time::sleep(Duration::from_secs(2)).await;
        daemon.end(&prompted).await;
        daemon.receive().await.unwrap();
        assert_eq!(start.elapsed().as_secs(), 8, "the interval counts from the ping, not from its answer");
    });
}

#[tokio::test(start_paused = true)]
async fn a_frame_that_arrived_while_the_caller_was_busy_counts() {
    let (mut session, mut daemon) = connected(1).await;
    let (opened, start) = {
        let open = publish();
        tokio::join!(session.open(AppProto::PUBSUB, TenantId(0), &TOKEN, &open), async {
            let (start, _) = daemon.start().await;
            daemon.ok(&start, Bytes::new()).await;
            start
        })
    };
    let (stream, _) = opened.unwrap();
    advance(timeouts::IDLE * 3).await;
    daemon.ok(&start, Bytes::new()).await;
    let frame = session.next().await.unwrap();
    assert!(stream.check(&frame).is_ok());
}

#[tokio::test]
async fn illegal_frames_end_the_session() {
    for (case, flags, app) in [
        ("REQ and RESP at once", Flags::REQ | Flags::RESP, AppProto::PUBSUB),
        ("neither", Flags::END, AppProto::PUBSUB),
        ("compressed", Flags::RESP | Flags::COMP, AppProto::PUBSUB),
        ("a stream of the daemon's", Flags::REQ | Flags::START, AppProto::GOSSIP),
    ] {
        let (mut session, mut daemon) = connected(1).await;
        daemon.send(&Frame::new(flags, app, TenantId(0), 2, Bytes::new())).await;
        assert!(matches!(session.next().await, Err(SessionError::Protocol(_))), "{case}");
    }
}

/// The daemon's reason for closing is read although writing has failed already.
#[tokio::test]
async fn a_rejection_before_the_close_is_received() {
    let (mut session, mut daemon) = connected(1).await;
    let open = publish();
    let (opened, start) = tokio::join!(session.open(AppProto::PUBSUB, TenantId(0), &TOKEN, &open), async {
        let (start, _) = daemon.start().await;
        daemon.ok(&start, Bytes::new()).await;
        start
    });
    let (stream, _) = opened.unwrap();
    daemon.reject(&start, &rejection::Rejection::new(Status::Unauthorized, "the token has expired"), true).await;
    drop(daemon);
    session.send(stream, Flags::REQ, Bytes::from_static(b"\0late")).unwrap();
    let frame = session.next().await.unwrap();
    assert_eq!(Rejection::from_frame(&frame).message, "the token has expired");
    assert!(matches!(session.next().await, Err(SessionError::Closed)));
}

/// I-5: if the daemon does not read, the queue fills up, and sending fails.
#[tokio::test]
async fn the_send_queue_is_bounded() {
    let (mut session, _daemon) = connected(1).await;
    let stream = session.allocate_stream(AppProto::PUBSUB, TenantId(0));
    let chunk = Bytes::from(vec![0; CHUNK_BYTES]);
    let queued = (0..1_000).take_while(|_| session.send(stream, Flags::REQ, chunk.clone()).is_ok()).count();
    assert!(!session.has_room() && queued < 40, "{queued}");
}
