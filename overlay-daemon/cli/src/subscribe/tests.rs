//! What `sub` prints.

use bytes::Bytes;
use overlay_client::testing::{ORIGIN, envelope};
use overlay_client::{ReceivedMessage, Rejection, SessionError};

use super::*;

fn message(number: u64, payload: &'static [u8]) -> Result<Event, SubscribeError> {
    let envelope = envelope(number, payload.len(), blake3::hash(payload).into());
    Ok(Event::Message(ReceivedMessage { origin: ORIGIN, envelope, payload: Bytes::from_static(payload) }))
}

fn expired() -> Result<Event, SubscribeError> {
    let rejection = Rejection { code: 401, name: "unauthorized".into(), message: "expired".into(), retry_after: None };
    Err(SessionError::Rejected(rejection).into())
}

fn printer(output: &mut Vec<u8>, format: Format, count: Option<u64>, state: bool) -> Printer<&mut Vec<u8>> {
    let state = StateReport::new(state);
    Printer { output, format, tenant: TenantId(0), origin: None, count, received: 0, state }
}

/// Returns what was written to standard output, and the result.
async fn print(
    count: Option<u64>,
    format: Format,
    events: Vec<Result<Event, SubscribeError>>,
) -> (String, Result<(), String>) {
    let mut output = Vec::new();
    let steps = events.into_iter().map(|event| event.map(|event| (Some(event), None)));
    let result = printer(&mut output, format, count, false).print(&mut stream::iter(steps)).await;
    (String::from_utf8(output).unwrap(), result.map_err(|error| error.to_string()))
}

#[tokio::test]
async fn count_limits_the_messages() {
    let events = (1..=3).map(|number| message(number, b"hello")).collect();
    assert_eq!(print(Some(2), Format::Lines, events).await, ("hello\nhello\n".to_owned(), Ok(())));
}

#[tokio::test]
async fn json_output_contains_gaps() {
    let events = vec![Ok(Event::Gap { missed: 12, topic: "news".parse().ok() }), message(13, b"hello")];
    let (output, result) = print(Some(1), Format::Json, events).await;
    assert!(output.starts_with("{\"gap\":12,\"topic\":\"news\",\"format\":1}\n{\"topic\":\"news\",") && result.is_ok());
}

#[tokio::test]
async fn json_output_has_the_state_only_on_request() {
    let doubt = Some(Doubt { cause: Cause::Disconnected, since_unix_ms: 0 });
    let current = "{\"current\":true,\"format\":1}\n";
    let away = r#"{"current":false,"reason":"disconnected","since":"1970-01-01T00:00:00Z","detail":"no daemon answers","format":1}"#;
    for (state, want) in [(false, String::new()), (true, format!("{current}{away}\n{current}"))] {
        let mut output = Vec::new();
        let steps = [None, None, doubt, doubt, None].map(|doubt| Ok((None, doubt)));
        printer(&mut output, Format::Json, None, state).print(&mut stream::iter(steps)).await.unwrap();
        assert_eq!(String::from_utf8(output).unwrap(), want);
    }
}

/// A reconnect is no output.
#[tokio::test]
async fn an_end_for_good_is_an_error() {
    let events = vec![Ok(Event::Disconnected("closed".to_owned())), Ok(Event::Resumed), message(1, b"a"), expired()];
    let (output, result) = print(Some(3), Format::Lines, events).await;
    assert_eq!(output, "a\n");
    let want = "the subscription ended: rejected by the daemon: 401 unauthorized: expired (1 of 3 messages received)";
    assert_eq!(result.unwrap_err(), want);
}
