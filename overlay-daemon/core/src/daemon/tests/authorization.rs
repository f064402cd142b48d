//! K2 and F10: what a token allows, compared with an oracle that shares no code with `grant`.

use overlay_protocol::grant::Claims;
use overlay_protocol::identity::{Topic, TopicFilter};
use proptest::prelude::*;
use proptest::sample::{select, subsequence};

use super::sim::{SIGNED_BY, Sim, UNIX_MS};
use super::*;

const MESH: &str = "spiffe://example.org/ns/a/overlaynode/mesh";
const PEER: &str = "spiffe://example.org/ns/a/overlaynode/mesh/pod/mesh-1";
const TENANTS: [u128; 3] = [0, 5, 6];
/// The tenants that the daemon carries.
const CARRIED: [u128; 2] = [0, 5];
const TOPICS: [&str; 5] = ["news", "newsflash", "log", "log.a", "log.a.b"];

/// An operation that needs a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Request {
    Publish,
    Subscribe,
    Gossip,
    Sessions,
    RenewPublish,
    RenewSubscribe,
}

#[derive(Clone, Debug)]
struct Case {
    request: Request,
    /// Whether the request comes over the Unix socket, or from a peer.
    local: bool,
    audience: &'static str,
    subject: &'static str,
    tenants: Vec<u128>,
    publish: Vec<&'static str>,
    subscribe: Vec<&'static str>,
    admin: bool,
    nbf: i64,
    exp: i64,
    tenant: u128,
    topics: Vec<&'static str>,
}

fn cases() -> impl Strategy<Value = Case> {
    use Request::{Gossip, RenewPublish, RenewSubscribe, Sessions};
    let request = select(vec![Request::Publish, Request::Subscribe, Gossip, Sessions, RenewPublish, RenewSubscribe]);
    // Valid values are likely, so that most cases have one or two wrong ones.
    let audience = prop_oneof![6 => Just(MESH), 1 => select(vec![PEER, "spiffe://example.org/ns/a/overlaynode/other"])];
    let subject = select(vec!["local", "local", "local", MESH, MESH, PEER, "spiffe://example.org/ns/a/overlaynode/me"]);
    let times = (prop_oneof![6 => Just(-60), 1 => -7..7_i64], prop_oneof![6 => Just(60), 1 => -7..7_i64]);
    let patterns = || prop_oneof![2 => Just(vec!["*"]), 3 => subsequence(vec!["news", "news*", "log.*", "log"], 0..=3)];
    let allowed = (patterns(), patterns(), prop::bool::weighted(0.7));
    let tenants = prop_oneof![3 => Just(TENANTS.to_vec()), 1 => subsequence(TENANTS.to_vec(), 0..=2)];
    let asked = (prop_oneof![6 => select(CARRIED.to_vec()), 1 => Just(6)], subsequence(TOPICS.to_vec(), 1..=2));
    ((request, any::<bool>()), audience, subject, (tenants, allowed), times, asked).prop_map(
        |(
            (request, local),
            audience,
            subject,
            (tenants, (publish, subscribe, admin)),
            (nbf, exp),
            (tenant, topics),
        )| Case {
            request,
            local,
            audience,
            subject,
            tenants,
            publish,
            subscribe,
            admin,
            nbf,
            exp,
            tenant,
            topics,
        },
    )
}

/// The expected status, written from the tables in docs/client-protocol.md alone.
fn oracle(case: &Case) -> u16 {
    let is_subject = if case.local { case.subject == "local" } else { case.subject == MESH || case.subject == PEER };
    if case.audience != MESH || !is_subject || case.nbf > 5 || case.exp <= 0 {
        return 401;
    }
    let covers = |patterns: &[&str], topic: &str| {
        patterns.iter().any(|pattern| {
            let open = pattern.ends_with('*');
            let stem = pattern.trim_end_matches('*');
            topic.len() >= stem.len()
                && topic.as_bytes()[..stem.len()] == *stem.as_bytes()
                && (open || topic.len() == stem.len())
        })
    };
    let is_allowed_here = match case.request {
        Request::Gossip => !case.local,
        Request::Sessions => case.local,
        _ => true,
    };
    let is_allowed = match case.request {
        // A publisher has one topic.
        Request::Publish | Request::RenewPublish => covers(&case.publish, case.topics[0]),
        Request::Subscribe | Request::RenewSubscribe => case.topics.iter().all(|topic| covers(&case.subscribe, topic)),
        Request::Gossip => case.publish.contains(&"*"),
        Request::Sessions => case.admin,
    };
    let allowed =
        CARRIED.contains(&case.tenant) && case.tenants.contains(&case.tenant) && is_allowed_here && is_allowed;
    if allowed { 200 } else { 403 }
}

/// The status of the response to the START on `corr_id`.
fn code(sim: &mut Sim, id: SessionId, corr_id: u64) -> u16 {
    let now = sim.clock().now;
    sim.daemons[0].handle_sent(id, now);
    let mut answer = None;
    while let Some((to, frames)) = sim.daemons[0].poll_transmit(now) {
        answer = answer
            .or(frames.iter().find(|f| to == id && f.corr_id == corr_id && f.flags.has(Flags::RESP)).map(|f| f.code));
        sim.daemons[0].handle_sent(to, now);
    }
    answer.unwrap()
}

fn verify(case: &Case, sim: &Sim) -> Result<Grant, Rejection> {
    let now = UNIX_MS / 1_000;
    let claims = Claims {
        aud: case.audience.parse().unwrap(),
        sub: case.subject.into(),
        tenants: case.tenants.iter().map(|tenant| TenantId(*tenant)).collect(),
        publish: case.publish.iter().map(|pattern| pattern.parse().unwrap()).collect(),
        subscribe: case.subscribe.iter().map(|pattern| pattern.parse().unwrap()).collect(),
        objects: overlay_protocol::grant::ObjectRights::default(),
        values: overlay_protocol::grant::ValueRights::default(),
        admin: case.admin,
        nbf: now.checked_add_signed(case.nbf).unwrap(),
        exp: now.checked_add_signed(case.exp).unwrap(),
    };
    let principal = if case.local { Principal::Local } else { Principal::Certificate(PEER.parse().unwrap()) };
    Grant::new(claims, SIGNED_BY, &sim.daemons[0].cx.identity.without_pod(), &principal, UNIX_MS)
}

fn unrestricted_grant(sim: &Sim, local: bool) -> Grant {
    let case = Case {
        request: Request::Publish,
        local,
        audience: MESH,
        subject: if local { "local" } else { MESH },
        tenants: TENANTS.to_vec(),
        publish: vec!["*"],
        subscribe: vec!["*"],
        admin: true,
        nbf: -60,
        exp: 60,
        tenant: 0,
        topics: vec!["news"],
    };
    verify(&case, sim).unwrap()
}

fn check(case: &Case) {
    let mut sim = Sim::with(2, |config| config.overlay.tenants = CARRIED.map(TenantId).to_vec());
    sim.peer_tenants = CARRIED.map(TenantId).to_vec();
    sim.dial(1, 0);
    sim.run(50);
    let readers: Vec<(u128, SessionId)> = CARRIED.map(|tenant| (tenant, reader(&mut sim, tenant))).to_vec();
    let by_peer = sim.daemons[0].cx.sessions.iter().find(|(_, state)| state.peer().is_some()).map(|(id, _)| id);
    let id = if case.local { sim.client(0) } else { by_peer.unwrap() };
    let app = match case.request {
        Request::Gossip => AppProto::GOSSIP,
        Request::Sessions => AppProto::ADMIN,
        _ => AppProto::PUBSUB,
    };
    let names: Vec<Topic> = case.topics.iter().map(|topic| topic.parse().unwrap()).collect();
    let publish = Operation::publish(names[0].clone());
    let subscribe = Operation::subscribe(names.iter().map(TopicFilter::from).collect());
    let tenant = TenantId(case.tenant);
    let start = |corr_id, open: &Operation| Frame::new(Flags::REQ | Flags::START, app, tenant, corr_id, json(open));
    let clock = Time { now: sim.clock().now, unix_ms: UNIX_MS };
    let mut corr_id = 1_001;
    let open = match case.request {
        Request::Publish => publish,
        Request::Subscribe => subscribe,
        Request::Gossip => Operation::Gossip {},
        Request::Sessions => Operation::Sessions {},
        renewal => {
            let old = if renewal == Request::RenewPublish { publish } else { subscribe };
            let grant = unrestricted_grant(&sim, case.local);
            sim.daemons[0].handle_frame(id, start(corr_id, &old), Some(Ok(grant)), clock);
            assert_eq!(code(&mut sim, id, corr_id), if CARRIED.contains(&case.tenant) { 200 } else { 403 });
            corr_id += 2;
            Operation::Renew { stream: corr_id - 2 }
        }
    };
    let grant = verify(case, &sim);
    sim.daemons[0].handle_frame(id, start(corr_id, &open), Some(grant), clock);
    let got = code(&mut sim, id, corr_id);
    let want = oracle(case);
    assert_eq!(got, want);
    // A published message reaches the subscribers of its tenant if it was allowed, and nobody else.
    if matches!(case.request, Request::Publish | Request::RenewPublish) {
        for (to, frame_tenant) in [(corr_id, case.tenant), (corr_id, 5 - case.tenant.min(5))] {
            let record = message("x").encode();
            let frame = Frame::new(Flags::REQ, AppProto::PUBSUB, TenantId(frame_tenant), to, record);
            sim.daemons[0].handle_frame(id, frame, None, clock);
        }
        for (tenant, reader) in readers {
            let events = |frames: &[Frame]| frames.iter().filter(|frame| frame.flags.has(Flags::EVENT)).count();
            let queued = events(&queued_frames(&mut sim, reader));
            assert_eq!(queued, usize::from(want == 200 && tenant == case.tenant), "tenant {tenant}");
        }
    }
}

/// A subscriber to every topic of a tenant.
fn reader(sim: &mut Sim, tenant: u128) -> SessionId {
    let id = sim.client(0);
    let open = Operation::subscribe(TOPICS.map(|topic| topic.parse().unwrap()).to_vec());
    let start = Frame::new(Flags::REQ | Flags::START, AppProto::PUBSUB, TenantId(tenant), 3, json(&open));
    let grant = unrestricted_grant(sim, true);
    sim.client_starts(0, id, start, Some(grant));
    sim.run(1);
    id
}

/// The frames queued for a session.
fn queued_frames(sim: &mut Sim, id: SessionId) -> Vec<Frame> {
    let now = sim.clock().now;
    sim.daemons[0].cx.sessions.take_queued(id, now)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    /// K2: every operation that emits anything checks audience, subject, tenant, action, topic and
    /// time. F10: a frame that names another tenant within a stream delivers nothing.
    #[test]
    fn k2_f10_every_operation_checks_the_token(case in cases()) {
        check(&case);
    }
}
