use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use k8s_openapi::ByteString;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use overlay_api::build::MeshClient;
use overlay_api::key_secrets::{KeyKind, TrustState};
use overlay_api::resource::Permissions;
use overlay_api::trust::{CA_LIFETIME, Client, LEAF_LIFETIME, LeafInfo, TOKEN_LIFETIME};
use overlay_protocol::identity::{SpiffeId, TenantId, TopicFilter};

use super::*;

const TENANTS: &[TenantId] = &[TenantId(0), TenantId(7)];

struct Fixture {
    keys: InstallationKeys,
    id: SpiffeId,
    now: SystemTime,
}

impl Fixture {
    fn new() -> Self {
        let now = UNIX_EPOCH + Duration::from_secs(1_800_000_000);
        let [ca, root] = KeyKind::ALL.map(|kind| kind.parse(&kind.generate(now).unwrap(), now).unwrap());
        Self {
            keys: TrustState::new(&ca, &root).keys().unwrap(),
            id: "spiffe://example.org/ns/a/overlaynode/mesh".parse().unwrap(),
            now,
        }
    }

    fn profile(&self) -> MeshProfile<'_> {
        MeshProfile { uid: "uid", id: &self.id, tenants: TENANTS, mode: CertificateMode::Shared, clients: &[] }
    }

    /// Secrets with credentials issued at `now`.
    fn secrets(&self) -> ExistingSecrets {
        let c = reuse_or_issue(&ExistingSecrets::default(), &self.keys, self.profile(), self.now).unwrap().credentials;
        let TlsSecret::Present { certificate, key } = c.tls_secret else { panic!("the pods share a certificate") };
        let secret = |data: Vec<(&str, Vec<u8>)>| Secret {
            data: Some(data.into_iter().map(|(k, b)| (k.to_owned(), ByteString(b))).collect::<BTreeMap<_, _>>()),
            ..Default::default()
        };
        let tokens = vec![("token-keys.json", c.token_keys), ("peer", c.peer_token), ("local", c.local_token)];
        ExistingSecrets {
            tls: Some(secret(vec![("tls.crt", certificate), ("tls.key", key), ("ca.crt", c.ca)])),
            token: Some(secret(tokens)),
            clients: BTreeMap::new(),
        }
    }

    /// Whether the certificate and the tokens are reused.
    fn reused(&self, secrets: &ExistingSecrets, profile: MeshProfile<'_>, now: SystemTime) -> (bool, bool) {
        let valid = reuse_or_issue(secrets, &self.keys, profile, now).unwrap();
        (valid.issued_certificates == 0, valid.issued_tokens == 0)
    }
}

fn data(secret: &Option<Secret>, key: &str) -> Vec<u8> {
    secret.as_ref().unwrap().data.as_ref().unwrap()[key].0.clone()
}

fn overwrite(secret: &mut Option<Secret>, key: &str, bytes: Option<Vec<u8>>) {
    let data = secret.as_mut().unwrap().data.as_mut().unwrap();
    match bytes {
        Some(bytes) => data.insert(key.to_owned(), ByteString(bytes)),
        None => data.remove(key),
    };
}

#[test]
fn valid_credentials_are_reused_byte_for_byte() {
    let fixture = Fixture::new();
    let secrets = fixture.secrets();
    let later = fixture.now + Duration::from_secs(60);
    let valid = reuse_or_issue(&secrets, &fixture.keys, fixture.profile(), later).unwrap();
    let reused = valid.credentials;
    let TlsSecret::Present { certificate, key } = reused.tls_secret else { panic!("the pods share a certificate") };
    assert!(certificate == data(&secrets.tls, "tls.crt") && key == data(&secrets.tls, "tls.key"));
    assert!(reused.ca == data(&secrets.tls, "ca.crt"));
    assert!(reused.peer_token == data(&secrets.token, "peer") && reused.local_token == data(&secrets.token, "local"));
    assert!(reused.token_keys == data(&secrets.token, "token-keys.json"));
}

#[test]
fn renewal_is_due_after_a_third_of_the_lifetime() {
    let fixture = Fixture::new();
    let secrets = fixture.secrets();
    for (lifetime, is_certificate) in [(LEAF_LIFETIME, true), (TOKEN_LIFETIME, false)] {
        let reused_at = |now| {
            let (certificate, tokens) = fixture.reused(&secrets, fixture.profile(), now);
            if is_certificate { certificate } else { tokens }
        };
        let third = lifetime / 3;
        let minute = Duration::from_secs(60);
        assert!(reused_at(fixture.now + third - minute));
        assert!(!reused_at(fixture.now + third));
    }
}

/// In a mesh that began on version 0.1, operators up to 0.11 have kept the tokens in version 1.
#[test]
fn tokens_of_version_1_are_replaced_at_once() {
    let fixture = Fixture::new();
    let root = &fixture.keys.tokens;
    let read = |token: &[u8]| root.verify_version(str::from_utf8(token).unwrap()).unwrap();
    for (key, actions) in [("peer", &["publish"][..]), ("local", &["publish", "subscribe", "get", "put", "admin"])] {
        let mut secrets = fixture.secrets();
        let current = read(&data(&secrets.token, key)).claims;
        let mut claims = serde_json::to_value(&current).unwrap();
        let members = claims.as_object_mut().unwrap();
        members.retain(|name, _| !["publish", "subscribe", "objects", "admin"].contains(&name.as_str()));
        members.extend([("topics".to_owned(), ["*"].into()), ("actions".to_owned(), actions.into())]);
        let stored = root.mint(&claims).unwrap().as_bytes().to_vec();
        assert_eq!((read(&stored).version, read(&stored).claims), (1, current), "only the version differs");
        overwrite(&mut secrets.token, key, Some(stored));

        let issued = reuse_or_issue(&secrets, &fixture.keys, fixture.profile(), fixture.now).unwrap().credentials;
        assert_eq!([read(&issued.peer_token).version, read(&issued.local_token).version], [2, 2], "{key}");
    }
}

/// Changes one thing at a time.
#[test]
fn invalid_credentials_are_issued_again() {
    let fixture = Fixture::new();
    let other = Fixture::new();
    let foreign = other.secrets();
    type Change<'a> = Box<dyn Fn(&mut ExistingSecrets) + 'a>;
    let foreign_data = |key: &'static str| -> Change<'_> {
        let bytes = data(&foreign.tls, key);
        Box::new(move |s| overwrite(&mut s.tls, key, Some(bytes.clone())))
    };
    let peer_as_local = |s: &mut ExistingSecrets| {
        let peer = data(&s.token, "peer");
        overwrite(&mut s.token, "local", Some(peer));
    };
    let table: Vec<(&str, Change<'_>, (bool, bool))> = vec![
        ("unchanged", Box::new(|_| ()), (true, true)),
        ("no certificate", Box::new(|s| s.tls = None), (false, true)),
        ("no tokens", Box::new(|s| s.token = None), (true, false)),
        ("the key of another certificate", foreign_data("tls.key"), (false, true)),
        ("another certificate", foreign_data("tls.crt"), (false, true)),
        ("another CA", foreign_data("ca.crt"), (false, true)),
        ("everything from another CA", Box::new(|s| s.tls = foreign.tls.clone()), (false, true)),
        ("not a certificate", Box::new(|s| overwrite(&mut s.tls, "tls.crt", Some(b"junk".to_vec()))), (false, true)),
        ("not UTF-8", Box::new(|s| overwrite(&mut s.tls, "tls.key", Some(vec![0xff]))), (false, true)),
        ("no key set", Box::new(|s| overwrite(&mut s.token, "token-keys.json", None)), (true, false)),
        ("tokens of another root", Box::new(|s| s.token = foreign.token.clone()), (true, false)),
        ("the peer token as local token", Box::new(peer_as_local), (true, false)),
    ];
    for (case, change, want) in table {
        let mut secrets = fixture.secrets();
        change(&mut secrets);
        assert_eq!(fixture.reused(&secrets, fixture.profile(), fixture.now), want, "{case}");
    }
    let secrets = fixture.secrets();
    let elsewhere: SpiffeId = "spiffe://example.org/ns/a/overlaynode/other".parse().unwrap();
    let renamed = MeshProfile { id: &elsewhere, ..fixture.profile() };
    assert_eq!(fixture.reused(&secrets, renamed, fixture.now), (false, false), "another identity");
    let narrowed = MeshProfile { tenants: &TENANTS[..1], ..fixture.profile() };
    assert_eq!(fixture.reused(&secrets, narrowed, fixture.now), (true, false), "other tenants");
}

/// Once each pod has its own key, the shared one is removed from the OverlayNode's own Secret.
#[test]
fn an_unused_shared_key_is_removed() {
    let fixture = Fixture::new();
    let mut secrets = fixture.secrets();
    let leaf = |secrets: &ExistingSecrets, uid, complete| {
        let profile = MeshProfile { uid, mode: CertificateMode::PerPod { complete }, ..fixture.profile() };
        let credentials = reuse_or_issue(secrets, &fixture.keys, profile, fixture.now).unwrap().credentials;
        assert!(credentials.ca == fixture.keys.ca.cert_pem().as_bytes());
        credentials.tls_secret
    };
    assert!(leaf(&secrets, "uid", true) == TlsSecret::Absent, "the Secret has no owner");
    let owner = OwnerReference { uid: "uid".into(), controller: Some(true), ..Default::default() };
    secrets.tls.as_mut().unwrap().metadata.owner_references = Some(vec![owner]);
    assert!(leaf(&secrets, "uid", true) == TlsSecret::Cleared);
    assert!(leaf(&secrets, "uid", false) == TlsSecret::Absent, "some pods still use it");
    assert!(leaf(&secrets, "another", true) == TlsSecret::Absent, "the Secret belongs to another OverlayNode");
    overwrite(&mut secrets.tls, "tls.key", Some(Vec::new()));
    assert!(leaf(&secrets, "uid", true) == TlsSecret::Absent, "it is removed already");
    assert!(leaf(&ExistingSecrets::default(), "uid", true) == TlsSecret::Absent);
}

/// A client's certificate and token are renewed after a third of their lifetime, and the token when its topics change.
#[test]
fn credentials_of_clients_are_renewed_in_time() {
    let fixture = Fixture::new();
    let topics = |topic: &str| vec![topic.parse().unwrap()];
    let news = topics("news");
    let log = topics("log.*");
    let issue = |existing: &ExistingSecrets, publish: &[TopicFilter], now: SystemTime| {
        let id = "spiffe://example.org/ns/a/client/mesh.sidecar".parse().unwrap();
        let permissions = &Permissions { publish: publish.to_vec(), ..Permissions::default() };
        let clients = [MeshClient {
            secret: "mesh-sidecar".into(),
            client: Client { id, permissions: Cow::Borrowed(permissions) },
            lifetime: None,
        }];
        let profile = MeshProfile { clients: &clients, ..fixture.profile() };
        let valid = reuse_or_issue(existing, &fixture.keys, profile, now).unwrap();
        let client = valid.credentials.clients[0].clone();
        (valid.renew_at, client)
    };
    let mut secrets = fixture.secrets();
    let (_, first) = issue(&secrets, &news, fixture.now);
    let claims = fixture.keys.tokens.verify(std::str::from_utf8(&first.token).unwrap()).unwrap();
    assert_eq!((claims.aud.as_str(), claims.publish), (fixture.id.as_str(), news.clone()));
    assert!(claims.subscribe.is_empty() && !claims.admin);

    let data = [("tls.crt", &first.certificate), ("tls.key", &first.key), ("token", &first.token)];
    let ca = fixture.keys.ca.cert_pem().as_bytes().to_vec();
    let data =
        data.into_iter().chain([("ca.crt", &ca)]).map(|(key, bytes)| (key.to_owned(), ByteString(bytes.clone())));
    let secret = Secret { data: Some(data.collect()), ..Default::default() };
    secrets.clients.insert("mesh-sidecar".to_owned(), secret);
    let (due, again) = issue(&secrets, &news, fixture.now + Duration::from_secs(60));
    assert!(again == first && due <= fixture.now + LEAF_LIFETIME / 3);
    let (_, changed) = issue(&secrets, &log, fixture.now + Duration::from_secs(60));
    assert!(changed.certificate == first.certificate && changed.token != first.token);
    let (_, renewed) = issue(&secrets, &news, due);
    assert!(renewed.certificate != first.certificate);
}

#[test]
fn a_chosen_lifetime_is_renewed_after_a_third_and_ends_with_the_ca() {
    const DAY: u64 = 86_400;
    let fixture = Fixture::new();
    let node = overlay_api::resource::OverlayNode::new("mesh", Default::default());
    let at = |day: u64| fixture.now + Duration::from_secs(day * DAY);
    let ca_end = CA_LIFETIME.as_secs() / DAY;
    let mut secret = None;
    // The day, the lifetime in days, whether credentials are issued, and the day on which they expire.
    for (day, lifetime, is_issued, expiry) in [
        (0, None, true, 1),
        (0, Some(90), true, 90),
        (29, Some(90), false, 90),
        (30, Some(90), true, 120),
        (31, Some(365), true, 396),
        // The entry was removed and added again while the operator was down.
        (32, None, true, 33),
        (ca_end - 10, Some(90), true, ca_end),
        (ca_end - 1, Some(90), false, ca_end),
        (ca_end + 20, Some(90), true, ca_end + 20),
        (ca_end + 21, Some(90), false, ca_end + 20),
    ] {
        // Certificates and tokens have no fractions of a second.
        let fraction = Duration::from_millis(700);
        let client = MeshClient {
            secret: "mesh-client-vm".into(),
            client: Client { id: fixture.id.clone(), permissions: Cow::Owned(Permissions::default()) },
            lifetime: lifetime.map(|days| Duration::from_secs(days * DAY) + fraction),
        };
        let now = at(day) + fraction;
        let valid = clients::reuse_or_issue(secret.as_ref(), &fixture.keys, fixture.profile(), &client, now).unwrap();
        assert_eq!([valid.issued_certificate, valid.issued_token], [is_issued; 2], "day {day}");
        assert!(valid.renew_at > now, "day {day}");
        let certificate = LeafInfo::parse(str::from_utf8(&valid.credentials.certificate).unwrap()).unwrap();
        let claims = fixture.keys.tokens.verify(str::from_utf8(&valid.credentials.token).unwrap()).unwrap();
        assert_eq!([certificate.not_after, UNIX_EPOCH + Duration::from_secs(claims.exp)], [at(expiry); 2], "day {day}");
        secret = Some(build::client_secret(&node, &valid.credentials, fixture.keys.ca_bundle.as_bytes()));
    }
}

#[test]
fn a_client_with_too_many_topics_is_named() {
    let fixture = Fixture::new();
    let topics: Vec<TopicFilter> = (0..60).map(|n| format!("{n:0>60}").parse().unwrap()).collect();
    let id = "spiffe://example.org/ns/a/client/mesh.sidecar".parse().unwrap();
    let client = Client { id, permissions: Cow::Owned(Permissions { publish: topics, ..Permissions::default() }) };
    let clients = [MeshClient { secret: "mesh-sidecar".into(), client, lifetime: None }];
    let profile = MeshProfile { clients: &clients, ..fixture.profile() };
    let error = reuse_or_issue(&ExistingSecrets::default(), &fixture.keys, profile, fixture.now).err().unwrap();
    assert!(error.to_string().contains("client/mesh.sidecar would have"), "{error}");
}
