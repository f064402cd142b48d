//! Candidates against a slow API server, in virtual time.

use std::sync::Mutex;

use hyper::{Method, Request, Response};
use kube::client::Body;
use prometheus::IntCounter;
use serde_json::json;
use tower::BoxError;

use super::*;

/// Nearly the whole time limit of a request.
const SLOWEST: Duration = LEASE_REQUEST_TIMEOUT.saturating_sub(Duration::from_millis(10));

/// Stores one Lease, and refuses a write that is based on an older version.
#[derive(Clone, Default)]
struct Server(Arc<Mutex<Stored>>);

#[derive(Default)]
struct Stored {
    lease: Option<Lease>,
    fails_next_write: bool,
    /// The holder and the time of each write.
    writes: Vec<(String, Instant)>,
}

impl Server {
    /// Each request of this candidate reaches the server after the next of the `delays`, and is answered at once.
    fn candidate(&self, name: &str, mut delays: impl Iterator<Item = Duration> + Send + 'static) -> Candidate {
        let server = self.clone();
        let service = tower::service_fn(move |request: Request<Body>| {
            let server = server.clone();
            let delay = delays.next().unwrap_or_default();
            async move {
                sleep(delay).await;
                let is_read = request.method() == Method::GET;
                let body = request.into_body().collect_bytes().await?;
                let (code, answer) = if is_read { server.read() } else { server.write(serde_json::from_slice(&body)?) };
                Ok::<_, BoxError>(Response::builder().status(code).body(Body::from(answer.into_bytes()))?)
            }
        });
        let fence = Arc::new(WriteFence::new(Instant::now(), IntCounter::new("refused", "refused").unwrap()));
        Candidate::new(Client::new(service, "system"), "system", "lease".to_owned(), name, fence)
    }

    fn read(&self) -> (u16, String) {
        match &self.0.lock().unwrap().lease {
            Some(lease) => (200, json!(lease).to_string()),
            None => (404, json!({ "code": 404, "reason": "NotFound" }).to_string()),
        }
    }

    fn write(&self, mut lease: Lease) -> (u16, String) {
        let mut stored = self.0.lock().unwrap();
        if std::mem::take(&mut stored.fails_next_write) {
            return (500, json!({ "code": 500, "reason": "InternalError" }).to_string());
        }
        let version = stored.lease.as_ref().and_then(|lease| lease.metadata.resource_version.clone());
        if lease.metadata.resource_version != version {
            return (409, json!({ "code": 409, "reason": "Conflict" }).to_string());
        }
        let holder = lease.spec.as_ref().and_then(|spec| spec.holder_identity.clone());
        stored.writes.push((holder.unwrap_or_default(), Instant::now()));
        lease.metadata.resource_version = Some(stored.writes.len().to_string());
        (200, json!(stored.lease.insert(lease)).to_string())
    }

    fn last_write_of(&self, candidate: &Candidate) -> Instant {
        let stored = self.0.lock().unwrap();
        stored.writes.iter().rfind(|(holder, _)| holder == candidate.identity()).unwrap().1
    }
}

async fn acquire(candidate: &mut Candidate) {
    let health = Health::new(Instant::now());
    timeout(Duration::from_secs(60), candidate.acquire(&health)).await.expect("it becomes the leader");
}

async fn lead_for(candidate: &mut Candidate, time: Duration) {
    timeout(time, candidate.renew_until_lost()).await.expect_err("it stays the leader");
}

#[tokio::test(start_paused = true)]
async fn a_candidate_leads_although_each_request_is_slow() {
    for delay in [Duration::from_millis(1_600), Duration::from_secs(3), SLOWEST] {
        let mut candidate = Server::default().candidate("one", std::iter::repeat(delay));
        acquire(&mut candidate).await;
        lead_for(&mut candidate, Duration::from_secs(300)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_outlasts_a_renewal_without_a_response() {
    let delays = [0, 0, 0, 3_600].map(Duration::from_secs);
    let mut candidate = Server::default().candidate("one", delays.into_iter());
    acquire(&mut candidate).await;
    lead_for(&mut candidate, Duration::from_secs(60)).await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_outlasts_a_failed_renewal_at_three_seconds_a_request() {
    let server = Server::default();
    let mut candidate = server.candidate("one", std::iter::repeat(Duration::from_secs(3)));
    acquire(&mut candidate).await;
    server.0.lock().unwrap().fails_next_write = true;
    lead_for(&mut candidate, Duration::from_secs(60)).await;
}

/// The read shows a renewal that was made while it was under way, and the leader is cut off after that renewal.
#[tokio::test(start_paused = true)]
async fn a_read_that_takes_its_whole_limit_does_not_shorten_the_lease() {
    let server = Server::default();
    let mut leader = server.candidate("one", std::iter::empty());
    let mut standby = server.candidate("two", [SLOWEST].into_iter());
    acquire(&mut leader).await;
    let read_began = Instant::now();
    tokio::join!(lead_for(&mut leader, SLOWEST), acquire(&mut standby));

    let last_renewal = server.last_write_of(&leader);
    assert!(last_renewal >= read_began + 2 * RENEW_INTERVAL);
    assert!(server.last_write_of(&standby) >= last_renewal + election::DURATION);
}
