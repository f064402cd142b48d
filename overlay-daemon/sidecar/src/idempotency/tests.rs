use axum::response::IntoResponse;
use overlay_client::{Client, FixedToken, OutgoingMessage, Token};
use tokio::time::{sleep, timeout};

use super::*;

fn request(key: usize, payload: &str) -> KeyedRequest {
    KeyedRequest::new(&key.to_string(), &"news".parse().unwrap(), &HeaderMap::new(), payload.as_bytes())
}

/// Remembers the keys from 0 to `count` as accepted at `now`.
fn accepted(count: usize, max_keys: usize, now: Instant) -> Idempotency {
    let idempotency = Idempotency::new(NonZeroUsize::new(max_keys), &ByteCounter::default());
    for KeyedRequest { key, fingerprint, .. } in (0..count).map(|key| request(key, "a")) {
        idempotency.keys.lock().unwrap().ended.put(key, Ended { fingerprint, is_accepted: true, used_at: now });
    }
    idempotency
}

#[tokio::test(start_paused = true)]
async fn a_key_belongs_to_its_message_unless_that_has_failed() {
    let client = Client::local("/nonexistent").with_token(Token::Fixed(FixedToken::parse(b"a.b.c").unwrap()));
    let send = || client.send(OutgoingMessage::new("news".parse().unwrap(), "hello"));
    let idempotency = Idempotency::new(None, &ByteCounter::default());
    let attempt = |payload| idempotency.attempt(request(1, payload), Instant::now());
    let first = attempt("a").unwrap();
    assert!(timeout(Duration::from_secs(1), first.answer(send())).await.is_err());
    assert!(Arc::ptr_eq(&attempt("a").unwrap(), &first) && attempt("b").is_err());
    // No request waits for it, and still it comes to an end.
    sleep(Duration::from_secs(10)).await;
    assert!(attempt("b").is_ok());
    assert!(attempt("c").is_ok(), "nobody has sent it");
}

#[test]
fn keys_are_kept_for_their_time_and_the_newest_for_longer() {
    let now = Instant::now();
    let idempotency = accepted(10_000, 1_000_000, now);
    let is_known = |key, age| idempotency.attempt(request(key, "b"), now + age).is_err();
    assert!(is_known(1, RETENTION - Duration::from_secs(1)));
    assert!(!is_known(10_000, RETENTION), "a new key makes it forget old ones");
    assert!(!is_known(3, RETENTION) && is_known(1, RETENTION), "each use renews a key");
    assert!(is_known(9_000, 100 * RETENTION));
}

#[test]
fn without_room_a_new_key_is_refused_and_none_is_forgotten() {
    let now = Instant::now();
    let idempotency = accepted(3, 3, now);
    let later = now + Duration::from_secs(100);
    let refusal = idempotency.attempt(request(3, "a"), later).unwrap_err().into_response();
    assert!(refusal.status() == 429 && refusal.headers()["retry-after"] == "200", "{refusal:?}");
    assert!(idempotency.attempt(request(0, "a"), later).unwrap().receipt.is_none());
    assert!(idempotency.attempt(request(3, "a"), now + RETENTION).is_ok());
}

#[test]
fn requests_that_published_nothing_take_no_room() {
    let idempotency = Idempotency::new(None, &ByteCounter::default());
    (0..10_000).for_each(|key| drop(idempotency.attempt(request(key, "a"), Instant::now()).unwrap()));
    assert!(idempotency.keys.lock().unwrap().len() <= MAX_ATTEMPTS);
}

#[test]
fn keys_take_a_quarter_of_the_memory_limit() {
    let idempotency = Idempotency::new(None, &ByteCounter::default());
    for (limit, max_keys) in
        [(Some(0), 4_096), (Some(128 << 20), 262_144), (Some(u64::MAX), 10_000_000), (None, 10_000_000)]
    {
        idempotency.handle_memory_limit(limit);
        assert_eq!(idempotency.max_keys(), max_keys);
    }
}

#[test]
fn a_lack_of_memory_frees_only_keys_whose_time_is_over() {
    let now = Instant::now();
    let counter = ByteCounter::default();
    let idempotency = accepted(10_000, 1_000_000, now);
    idempotency.keys.lock().unwrap().memory = counter.count(0);
    idempotency.forget_expired(now + RETENTION - Duration::from_secs(1));
    assert_eq!(counter.total(), 10_000 * KEY_BYTES as u64);
    idempotency.forget_expired(now + RETENTION);
    assert_eq!(counter.total(), (MIN_KEYS * KEY_BYTES) as u64);
}

#[test]
fn the_budget_refuses_neither_the_first_keys_nor_those_that_get_429() {
    let needs_admission = [10, 4_999, 5_000].map(|count| accepted(count, 5_000, Instant::now()).needs_admission());
    assert_eq!(needs_admission, [false, true, false]);
}
