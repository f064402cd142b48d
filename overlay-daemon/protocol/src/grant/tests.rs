use super::*;

const NODE: &str = "spiffe://example.org/ns/a/overlaynode/mesh";

fn signed_by() -> SignedBy {
    SignedBy { key: TokenKey([1; 32]), generation: 0 }
}

fn claims() -> Claims {
    Claims {
        aud: NODE.parse().unwrap(),
        sub: LOCAL_SUBJECT.into(),
        tenants: vec![TenantId(0)],
        publish: ["news", "log.*"].map(|topics| topics.parse().unwrap()).to_vec(),
        subscribe: vec!["alarm".parse().unwrap()],
        objects: crate::grant::ObjectRights::default(),
        values: crate::grant::ValueRights::default(),
        admin: false,
        nbf: 100,
        exp: 200,
    }
}

/// K1: `nbf` and `exp` apply to the millisecond. Only `nbf` has a tolerance: no token outlives its `exp`, even
/// if the daemon's clock is five minutes off.
#[test]
fn k1_validity_is_exact_to_the_millisecond() {
    const MINUTES_5: i64 = 300_000;
    let nbf = 100_000_i64;
    let exp = 200_000_i64;
    let skew = i64::try_from(CLOCK_SKEW_MS).unwrap();
    let grant = Grant::new(claims(), signed_by(), &NODE.parse().unwrap(), &Principal::Local, 150_000).unwrap();
    for (at, good) in [
        (nbf - skew - 1_000, false),
        (nbf - skew - 1, false),
        (nbf - skew, true),
        (nbf - 1_000, true),
        (nbf, true),
        (nbf + 1_000, true),
        (exp - 1_000, true),
        (exp - 1, true),
        (exp, false),
        (exp + 1, false),
        (exp + 1_000, false),
        (exp + skew, false),
        // The clock is five minutes behind, or ahead.
        (nbf - MINUTES_5.min(nbf), false),
        (exp + MINUTES_5, false),
        (i64::MAX, false),
    ] {
        let at = u64::try_from(at).unwrap();
        assert_eq!(grant.validity().check(at).is_ok(), good, "{at}");
        let made = Grant::new(claims(), signed_by(), &NODE.parse().unwrap(), &Principal::Local, at);
        assert_eq!(made.is_ok(), good, "{at}");
    }
    let forever = Claims { nbf: 0, exp: u64::MAX, ..claims() };
    let grant = Grant::new(forever, signed_by(), &NODE.parse().unwrap(), &Principal::Local, 0).unwrap();
    assert_eq!(grant.expiry().unix_ms, u64::MAX, "nothing overflows");
    let never = Claims { nbf: u64::MAX, exp: u64::MAX, ..claims() };
    assert!(Grant::new(never, signed_by(), &NODE.parse().unwrap(), &Principal::Local, u64::MAX - 5_001).is_err());
}

/// The action on a topic.
type AskFor = fn(&TopicFilter) -> Action<'_>;

/// P-4, K2, K5: one wrong claim is enough to reject a request.
#[test]
fn k2_k5_one_wrong_claim_rejects() {
    let pod = Principal::Certificate(format!("{NODE}/pod/mesh-0").parse().unwrap());
    let node: SpiffeId = NODE.parse().unwrap();
    let other: SpiffeId = "spiffe://example.org/ns/a/overlaynode/other".parse().unwrap();
    let ask = |claims: Claims,
               audience: &SpiffeId,
               principal: &Principal,
               at: u64,
               tenant: u128,
               topic: &str,
               action: AskFor| {
        let topic = topic.parse().unwrap();
        Grant::new(claims, signed_by(), audience, principal, at)
            .and_then(|g| g.permit(action(&topic), TenantId(tenant)))
            .map_err(|r| r.status.code())
    };
    let remote = |sub: &str| Claims { sub: sub.into(), ..claims() };
    let local = &Principal::Local;
    let p: AskFor = |topics| Action::Publish(topics);
    let s: AskFor = |topics| Action::Subscribe(topics);
    let admin: AskFor = |_| Action::Admin;
    let silent = Claims { publish: vec![], ..claims() };
    let table = [
        ("as granted", ask(claims(), &node, local, 150_000, 0, "news", p), Ok(())),
        ("prefix", ask(claims(), &node, local, 150_000, 0, "log.a", p), Ok(())),
        ("prefix is not exact", ask(claims(), &node, local, 150_000, 0, "newsflash", p), Err(403)),
        ("topic", ask(claims(), &node, local, 150_000, 0, "log", p), Err(403)),
        ("a topic of another action", ask(claims(), &node, local, 150_000, 0, "news", s), Err(403)),
        ("the topic of this action", ask(claims(), &node, local, 150_000, 0, "alarm", s), Ok(())),
        ("a prefix that is wider than the token's", ask(claims(), &node, local, 150_000, 0, "lo*", p), Err(403)),
        ("an action without topics", ask(silent, &node, local, 150_000, 0, "news", p), Err(403)),
        ("admin", ask(claims(), &node, local, 150_000, 0, "news", admin), Err(403)),
        ("tenant", ask(claims(), &node, local, 150_000, 1, "news", p), Err(403)),
        ("audience", ask(claims(), &other, local, 150_000, 0, "news", p), Err(401)),
        ("local over TLS", ask(claims(), &node, &pod, 150_000, 0, "news", p), Err(401)),
        ("another identity over TLS", ask(remote(other.as_str()), &node, &pod, 150_000, 0, "news", p), Err(401)),
        ("an identity on the socket", ask(remote(NODE), &node, local, 150_000, 0, "news", p), Err(401)),
        ("issued to the node, presented by its pod", ask(remote(NODE), &node, &pod, 150_000, 0, "news", p), Ok(())),
        ("early, within skew", ask(claims(), &node, local, 95_000, 0, "news", p), Ok(())),
        ("early", ask(claims(), &node, local, 94_999, 0, "news", p), Err(401)),
        ("last moment", ask(claims(), &node, local, 199_999, 0, "news", p), Ok(())),
        ("expired", ask(claims(), &node, local, 200_000, 0, "news", p), Err(401)),
    ];
    for (case, got, want) in table {
        assert_eq!(got, want, "{case}");
    }
}

/// Tokens of version 1 allow what they did.
#[test]
fn both_versions_of_tokens_are_read() {
    let common = format!(r#""aud":"{NODE}","sub":"local","tenants":["0"],"nbf":100,"exp":200"#);
    let read = |more: &str| serde_json::from_str::<VersionedClaims>(&format!("{{{common}{more}}}"));
    let version1 = |topics: &str, actions: &str| read(&format!(r#","topics":{topics},"actions":{actions}"#)).unwrap();
    let filters = |topics: &[&str]| topics.iter().map(|topics| topics.parse().unwrap()).collect::<Vec<TopicFilter>>();

    let old = version1(r#"["news","log.*","orders.>","a*b",""]"#, r#"["publish","get"]"#);
    assert_eq!((old.version, old.claims.publish), (1, filters(&["news", "log.*", "orders.>"])));
    assert!(old.claims.subscribe.is_empty() && !old.claims.admin);
    let all = version1(r#"["*"]"#, r#"["publish","subscribe","admin"]"#).claims;
    assert!(all.publish == filters(&["*"]) && all.subscribe == filters(&["*"]) && all.admin);

    let new = read(r#","publish":["news"],"later":{"may":["allow more"]}"#).unwrap();
    assert_eq!((new.version, new.claims.publish), (TOKEN_VERSION, filters(&["news"])));
    assert!(read(r#","topics":["news"],"actions":["fly"]"#).is_err());
}

/// A peer's token of version 1 needs no topics.
#[test]
fn gossip_needs_leave_to_publish() {
    let grant = |publish: &[&str], version| {
        let publish = publish.iter().map(|topics| topics.parse().unwrap()).collect();
        let claims = Claims { publish, ..claims() };
        let grant = Grant::new(claims, signed_by(), &NODE.parse().unwrap(), &Principal::Local, 150_000).unwrap();
        grant.with_version(version).permit(Action::Gossip, TenantId(0)).is_ok()
    };
    assert_eq!([grant(&["*"], 2), grant(&["news"], 2), grant(&[], 2)], [true, false, false]);
    assert_eq!([grant(&["*"], 1), grant(&["news"], 1), grant(&[], 1)], [true, true, false]);
}

#[test]
fn the_right_to_report_allows_only_single_keys_under_its_prefix() {
    let keys = |text: &str| text.parse::<TopicFilter>().unwrap();
    let allowed = |write: &str| {
        let values = ValueRights { read: Vec::new(), write: vec![keys(write)] };
        let claims = Claims { values, ..claims() };
        let grant = Grant::new(claims, signed_by(), &NODE.parse().unwrap(), &Principal::Local, 150_000).unwrap();
        let actions = [
            Action::Write(&keys(".overlay/reports/edge/pod")),
            Action::Write(&keys(".overlay/reports/shop/pod")),
            Action::Write(&keys(".overlay/reports/edge/*")),
            Action::WriteLarge,
        ];
        actions.map(|action| grant.permit(action, TenantId(0)).is_ok())
    };
    assert_eq!(allowed(".overlay/reports/edge/*"), [true, false, false, false]);
    assert_eq!(allowed("*"), [true; 4]);
}

#[test]
fn targets_need_a_grant_that_names_them_or_the_local_administrator() {
    for (write, admin, expected) in [
        ("*", false, false),
        (".overlay/*", false, false),
        (".overlay/targets*", false, false),
        (".overlay/targets/cd*", false, false),
        (".overlay/targets/ab*", false, true),
        (".overlay/targets/*", false, true),
        ("*", true, true),
        ("flags/*", true, false),
    ] {
        let values = ValueRights { read: Vec::new(), write: vec![write.parse().unwrap()] };
        let claims = Claims { values, admin, ..claims() };
        let grant = Grant::new(claims, signed_by(), &NODE.parse().unwrap(), &Principal::Local, 150_000).unwrap();
        for keys in [".overlay/targets/ab", ".overlay/targets/ab/candidate", ".overlay/targets/ab*"] {
            let permission = grant.permit(Action::Write(&keys.parse().unwrap()), TenantId(0));
            assert_eq!(permission.is_ok(), expected, "{write} for {keys}");
        }
    }
}

#[test]
fn a_refusal_names_the_field_that_would_allow_it() {
    let topic = "other".parse().unwrap();
    for claims in [claims(), Claims { publish: Vec::new(), subscribe: Vec::new(), ..claims() }] {
        let grant = Grant::new(claims, signed_by(), &NODE.parse().unwrap(), &Principal::Local, 150_000).unwrap();
        for (action, advice) in [
            (Action::Publish(&topic), "to publish of"),
            (Action::Subscribe(&topic), "to subscribe of"),
            (Action::Get, "get to objects of"),
            (Action::Put, "put to objects of"),
        ] {
            let message = grant.permit(action, TenantId(0)).unwrap_err().message;
            assert!(message.contains(advice), "{message}");
        }
    }
}
