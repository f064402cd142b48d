//! The client decides by the reason of a rejection, whatever its message says. Only for a daemon of 0.12, which sends no
//! reason, does the message count.

use bytes::Bytes;
use overlay_protocol::frame::AppProto;
use overlay_protocol::grant::OTHER_SUBJECT;
use overlay_protocol::rejection::Rejection;
use overlay_protocol::status::{Rejection as OldRejection, Setting};
use overlay_protocol::values::UNCONFIRMED;

use super::values::receive_write;
use super::*;
use crate::values::{SetOptions, ValueError};

const SHEDDING: Rejection =
    Rejection::unavailable("the daemon sheds writes: its queues are full").capped_by(Setting::ShedAtPercent);

/// The payloads that mean the same as `rejection`: with its own message, with that of each other rejection, with new
/// words, and as a daemon of 0.12 sends it.
fn wordings(rejection: &Rejection) -> Vec<Bytes> {
    let mut payloads = vec![OldRejection::retry_after(rejection.status, rejection.message, 500).body(3)];
    for message in [rejection.message, UNCONFIRMED.message, OTHER_SUBJECT.message, SHEDDING.message, "no: raise it"] {
        payloads.push(Rejection { message, ..rejection.clone() }.body(3));
    }
    payloads
}

#[tokio::test(start_paused = true)]
async fn whether_a_write_may_have_taken_effect_does_not_depend_on_the_wording() {
    for (rejection, may_have_effect) in [(UNCONFIRMED, true), (Rejection::unavailable("no peer"), false)] {
        for payload in wordings(&rejection) {
            let test = Test::new();
            let values = test.client.values();
            // Such a fill is repeated only if the first attempt has had no effect.
            let complete = "revoked/*".parse().ok();
            let fill = values.fill([("revoked/a".parse().unwrap(), "1")], complete, SetOptions::default());
            let script = async {
                let (mut daemon, start) = receive_write(&test).await;
                daemon.send(&Frame::response(&start, 503, true, payload.clone())).await;
                receive_write(&test).await
            };
            tokio::select! {
                _ = script => assert!(!may_have_effect, "{payload:?}"),
                result = fill => {
                    assert!(may_have_effect, "{payload:?}: {result:?}");
                    assert!(matches!(result, Err(ValueError::Unconfirmed(_))), "{payload:?}: {result:?}");
                }
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn whether_a_cap_is_reported_does_not_depend_on_the_wording() {
    let full = Rejection::unavailable("no room: raise values.memory").no_room_in(Setting::ValueBytes);
    for (rejection, setting) in [(SHEDDING, Some("readiness.shed_at_percent")), (full, None), (UNCONFIRMED, None)] {
        for payload in wordings(&rejection) {
            let test = Test::new();
            let caps = test.client.reached_caps();
            let script = async {
                let mut daemon = ScriptedDaemon::new(test.listener.accept().await.unwrap().0);
                let hello = daemon.receive().await.unwrap();
                daemon.send(&Frame::response(&hello, 503, true, payload.clone())).await;
            };
            let (session, ()) = tokio::join!(test.client.open_session(), script);
            assert!(session.is_err());
            let reported = caps.borrow().clone().map(|cap| cap.setting);
            assert_eq!(reported.as_deref(), setting, "{payload:?}");
        }
    }
}

#[test]
fn advice_about_subjects_does_not_depend_on_the_wording() {
    let start = Frame::new(Flags::REQ, AppProto::VALUES, TenantId(0), 3, Bytes::new());
    for (rejection, has_advice) in [(OTHER_SUBJECT, true), (Rejection::new(Status::Unauthorized, "expired"), false)] {
        for payload in wordings(&rejection) {
            let read = crate::Rejection::from_frame(&Frame::response(&start, 401, true, payload));
            assert_eq!(read.message.contains("--sidecar"), has_advice, "{read}");
        }
    }
}
