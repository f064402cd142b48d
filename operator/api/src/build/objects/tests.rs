use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use overlay_protocol::config::{PeersConfig, parse_peers};
use overlay_protocol::identity::{SpiffeId, TenantId};
use serde_json::{Value, json};

use super::*;
use crate::build::{Layout, daemon_config, image, peers_configs, pull_policy, tls_source_of};
use crate::resource::{
    Duration, Image, KeyExchange, LogLevel, OverlayNodeSpec, PodMetadata, PullPolicy, Resources, SecretName,
};

const ID: &str = "spiffe://overlay.local/ns/a/overlaynode/mesh";

fn node(change: impl FnOnce(&mut OverlayNodeSpec)) -> OverlayNode {
    let mut spec = OverlayNodeSpec::default();
    change(&mut spec);
    let mut node = OverlayNode::new("mesh", spec);
    node.metadata.namespace = Some("a".into());
    node.metadata.uid = Some("11111111-2222-3333-4444-555555555555".into());
    node
}

fn build(node: &OverlayNode) -> Result<Objects, BuildError> {
    build_with(node, TlsSecret::Present { certificate: b"certificate".to_vec(), key: b"key".to_vec() })
}

fn build_with(node: &OverlayNode, leaf: TlsSecret) -> Result<Objects, BuildError> {
    let id: SpiffeId = ID.parse().unwrap();
    let source = match leaf {
        TlsSecret::Present { .. } => TlsSource::SelfManaged,
        TlsSecret::Absent | TlsSecret::Cleared => TlsSource::PodCertificate,
    };
    let config = daemon_config(node, &Layout::pod(node, source));
    let peers = peers_configs(node, None, &id, |_| id.clone(), |m| names::pod_address(node, m));
    let some = |text: &str| text.as_bytes().to_vec();
    let credentials = Credentials {
        tls_secret: leaf,
        ca: some("ca"),
        token_keys: some("{}"),
        peer_token: some("peer token"),
        local_token: some("local token"),
        clients: Vec::new(),
    };
    let image = image(node, "registry.example/overlay-daemon:1.0");
    objects(&Inputs {
        operator_namespace: "overlay-system",
        node,
        config: &config,
        peers: &peers,
        image: &image,
        pull_policy: pull_policy(node, None),
        source,
        cluster_assigns_user: false,
        credentials: &credentials,
    })
}

fn stateful_set(node: &OverlayNode) -> Value {
    serde_json::to_value(build(node).unwrap().stateful_set).unwrap()
}

#[test]
fn only_the_file_for_new_daemons_has_the_single_keys_of_config_maps() {
    let files = |config_maps: &str| {
        let values = serde_json::from_str(&format!(r#"{{"configMaps": [{config_maps}]}}"#)).unwrap();
        build(&node(|spec| spec.values = Some(values))).unwrap().config.data.unwrap()
    };
    let without = files(r#"{"name": "flags", "keys": "flags/*"}"#);
    let mut with = files(r#"{"name": "flags", "keys": "flags/*"}, {"name": "app", "key": "conf/app"}"#);
    let newest = with.remove("overlay.toml.since-0.13").unwrap();
    assert_eq!(with, without);

    let [newest, common] =
        [&newest, &with["overlay.toml"]].map(|text| overlay_protocol::config::parse_daemon(text).unwrap());
    assert_eq!(newest.values.sources, ["flags/*".parse().unwrap(), "conf/app".parse().unwrap()]);
    assert_eq!(newest.hash().unwrap(), common.hash().unwrap());
}

#[test]
fn every_object_is_named_labelled_and_owned() {
    let o = build(&node(|_| ())).unwrap();
    let metadata = [
        ("mesh", &o.service_account.metadata),
        ("mesh-tls", &o.tls.as_ref().unwrap().metadata),
        ("mesh-token", &o.token.metadata),
        ("mesh-config", &o.config.metadata),
        ("mesh-peers", &o.peers.metadata),
        ("mesh", &o.client.metadata),
        ("mesh", &o.disruption_budget.metadata),
        ("mesh", &o.stateful_set.metadata),
    ];
    for (name, metadata) in metadata {
        assert_eq!((metadata.name.as_deref(), metadata.namespace.as_deref()), (Some(name), Some("a")));
        let labels = metadata.labels.as_ref().unwrap();
        assert_eq!((labels[labels::NAME].as_str(), labels[labels::MANAGED_BY].as_str()), ("mesh", labels::OPERATOR));
        let owner = serde_json::to_value(&metadata.owner_references).unwrap();
        let want = json!([{
            "apiVersion": "overlay.rustyonions.io/v1alpha1", "kind": "OverlayNode", "name": "mesh",
            "uid": "11111111-2222-3333-4444-555555555555", "controller": true,
        }]);
        assert_eq!(owner, want);
    }
}

/// The pods meet the restricted Pod Security Standard, and mount only what they need.
#[test]
fn the_stateful_set_is_the_expected_one() {
    let mut got = stateful_set(&node(|_| ()));
    // The hash covers settings of overlay-protocol, which can change.
    got["spec"]["template"]["metadata"]["annotations"][labels::RESTART_HASH] = json!("HASH");
    let want: Value = serde_json::from_str(include_str!("stateful-set.json")).unwrap();
    assert_eq!(got, want, "got:\n{}", serde_json::to_string_pretty(&got).unwrap());
}

#[test]
fn services_have_the_session_port_and_select_the_pods() {
    let o = build(&node(|spec| spec.transports.tcp.port = 7000)).unwrap();
    let spec = |service: &Service| serde_json::to_value(&service.spec).unwrap();
    let selector = json!({ "app.kubernetes.io/name": "overlay-daemon", "overlay.rustyonions.io/name": "mesh" });
    let session =
        json!({ "name": "overlay", "port": 7000, "protocol": "TCP", "appProtocol": "tcp", "targetPort": "overlay" });
    let admin = json!({
        "name": "overlay-admin", "port": 9600, "protocol": "TCP", "appProtocol": "http", "targetPort": "overlay-admin",
    });
    let client = json!({
        "type": "ClusterIP", "ipFamilyPolicy": "PreferDualStack", "selector": selector, "ports": [session],
    });
    assert_eq!(spec(&o.client), client);
    let peers = json!({
        "type": "ClusterIP", "ipFamilyPolicy": "PreferDualStack", "clusterIP": "None", "publishNotReadyAddresses": true,
        "selector": selector, "ports": [session, admin],
    });
    assert_eq!(spec(&o.peers), peers);
}

/// QUIC uses UDP, so its port can have the same number as the TCP port. Tor has a TCP port of its own.
#[test]
fn quic_and_tor_have_their_own_ports() {
    let o = build(&node(|spec| {
        spec.transports.quic.enabled = true;
        spec.transports.tor.enabled = true;
        spec.transports.tor.port = Some(9501);
    }))
    .unwrap();
    let ports = |spec: Value| {
        let ports = spec.as_array().unwrap().clone();
        ports
            .iter()
            .map(|p| {
                format!(
                    "{} {} {}",
                    p["name"],
                    p["protocol"],
                    p["port"].as_i64().or(p["containerPort"].as_i64()).unwrap()
                )
            })
            .collect::<Vec<_>>()
    };
    let tcp = "\"overlay\" \"TCP\" 9500";
    let quic = "\"overlay-quic\" \"UDP\" 9500";
    let admin = "\"overlay-admin\" \"TCP\" 9600";
    let tor = "\"overlay-tor\" \"TCP\" 9501";
    let service = |service: &Service| ports(serde_json::to_value(&service.spec).unwrap()["ports"].clone());
    assert_eq!(service(&o.client), [tcp, quic, tor]);
    assert_eq!(service(&o.peers), [tcp, quic, tor, admin]);
    let set = serde_json::to_value(&o.stateful_set).unwrap();
    assert_eq!(ports(set["spec"]["template"]["spec"]["containers"][0]["ports"].clone()), [tcp, quic, tor, admin]);
}

#[test]
fn the_service_account_token_is_not_mounted() {
    let o = build(&node(|_| ())).unwrap();
    assert_eq!(o.service_account.automount_service_account_token, Some(false));
    assert_eq!(o.stateful_set.spec.unwrap().template.spec.unwrap().automount_service_account_token, Some(false));
}

#[test]
fn config_map_and_secrets_hold_the_daemons_files() {
    let o = build(&node(|spec| spec.replicas = 2)).unwrap();
    let files = o.config.data.unwrap();
    assert_eq!(files.keys().collect::<Vec<_>>(), ["overlay.toml", "peers-mesh-0.toml", "peers-mesh-1.toml"]);
    let peers = parse_peers(&files["peers-mesh-1.toml"]).unwrap();
    assert_eq!((peers.name.as_str(), peers.peers.len()), ("mesh-1", 1));
    assert_eq!(peers.peers[0].address, "mesh-0.mesh-peers.a.svc:9500");
    let config = overlay_protocol::config::parse_daemon(&files["overlay.toml"]).unwrap();
    let template = o.stateful_set.spec.unwrap().template.metadata.unwrap().annotations.unwrap();
    assert_eq!(template[labels::RESTART_HASH], config.restart_hash().unwrap());
    let keys = |secret: &Secret| secret.data.as_ref().unwrap().keys().cloned().collect::<Vec<_>>();
    let tls = o.tls.unwrap();
    assert_eq!(
        (keys(&tls), tls.type_.as_deref()),
        (vec!["ca.crt".into(), "tls.crt".into(), "tls.key".into()], Some("kubernetes.io/tls"))
    );
    assert_eq!(keys(&o.token), ["local", "peer", "token-keys.json"]);
}

/// Each pod has its own key. A Secret from a time when the pods shared one loses its key.
#[test]
fn with_pod_certificates_no_secret_holds_a_key() {
    let node = node(|_| ());
    let o = build_with(&node, TlsSecret::Absent).unwrap();
    assert!(o.tls.is_none());
    let template = &o.stateful_set.spec.as_ref().unwrap().template;
    assert_eq!(tls_source_of(template), TlsSource::PodCertificate);
    let template = serde_json::to_value(template).unwrap();
    let volumes = template["spec"]["volumes"].as_array().unwrap();
    assert_eq!(
        volumes.iter().find(|v| v["name"] == "tls").unwrap()["projected"],
        json!({
            "defaultMode": 0o440,
            "sources": [
                { "podCertificate": {
                    "signerName": "overlay.rustyonions.io/mesh", "keyType": "ED25519",
                    "credentialBundlePath": "bundle.pem", "maxExpirationSeconds": 86_400,
                } },
                { "configMap": { "name": "mesh-config", "items": [{ "key": "ca.crt", "path": "ca.crt" }] } },
            ],
        })
    );
    assert!(!template.to_string().contains("mesh-tls"));
    let mounts = template["spec"]["containers"][0]["volumeMounts"].as_array().unwrap();
    assert!(mounts.contains(&json!({ "name": "tls", "mountPath": "/etc/overlay/tls", "readOnly": true })));
    let files = o.config.data.unwrap();
    assert_eq!(files["ca.crt"], "ca");
    let tls = overlay_protocol::config::parse_daemon(&files["overlay.toml"]).unwrap().tls;
    assert_eq!((tls.certificate.to_str(), tls.key), (Some("/etc/overlay/tls/bundle.pem"), tls.certificate.clone()));

    let emptied = build_with(&node, TlsSecret::Cleared).unwrap().tls.unwrap();
    let data = emptied.data.unwrap();
    assert!(data["tls.key"].0.is_empty() && data["tls.crt"].0.is_empty() && data["ca.crt"].0 == b"ca");

    let shared = build(&node).unwrap().stateful_set.spec.unwrap().template;
    assert_eq!(tls_source_of(&shared), TlsSource::SelfManaged);
    let config = |source| daemon_config(&node, &Layout::pod(&node, source));
    let alike = |source| {
        pod_template(&node, &config(source), &image(&node, "registry.example/overlay-daemon:1.0"), None, source, false)
    };
    assert_eq!(alike(TlsSource::SelfManaged).unwrap(), shared, "the same template as in the StatefulSet");
}

/// Daemons reload peers, limits, gossip settings and the like while they run.
#[test]
fn only_settings_that_cannot_be_reloaded_restart_pods() {
    let template = |change: fn(&mut OverlayNodeSpec)| stateful_set(&node(change))["spec"]["template"].clone();
    let base = template(|_| ());
    assert_eq!(base, template(|s| s.replicas = 5));
    assert_eq!(base, template(|s| s.limits.inflight = 100));
    assert_eq!(base, template(|s| s.gossip.fanout = 2));
    assert_eq!(base, template(|s| s.readiness.min_peers = 1));
    assert_eq!(base, template(|s| s.tls.key_exchange = KeyExchange::PreferHybrid));
    assert_eq!(base, template(|s| s.logging.level = LogLevel::Debug));
    assert_ne!(base, template(|s| s.drain.delay = Duration::from_secs(9)));
    assert_ne!(base, template(|s| s.auth.tenants = vec![TenantId(7)]));
    assert_ne!(base, template(|s| s.transports.tcp.port = 7000));
}

#[test]
fn pod_settings_come_from_the_spec() {
    let set = stateful_set(&node(|spec| {
        spec.replicas = 0;
        spec.image = Some(Image { pull_policy: Some(PullPolicy::Never), ..Default::default() });
        spec.image_pull_secrets = vec![SecretName { name: "registry".into() }];
        spec.resources =
            Some(Resources { limits: [("memory".to_owned(), Quantity("64Mi".into()))].into(), ..Default::default() });
        spec.node_selector = [("disk".to_owned(), "fast".to_owned())].into();
        spec.drain.delay = Duration::from_millis(1_500);
        spec.drain.timeout = Duration::from_secs(60);
    }));
    assert_eq!(set["spec"]["replicas"], 0);
    let pod = &set["spec"]["template"]["spec"];
    assert_eq!(pod["terminationGracePeriodSeconds"], 67, "1.5 s delay and 60 s timeout, rounded up, and 5 s");
    assert_eq!(pod["imagePullSecrets"], json!([{ "name": "registry" }]));
    assert_eq!(pod["nodeSelector"], json!({ "disk": "fast" }));
    assert_eq!(pod["containers"][0]["resources"], json!({ "limits": { "memory": "64Mi" } }));
    assert_eq!(pod["containers"][0]["imagePullPolicy"], "Never");
}

#[test]
fn topology_spread_constraints_replace_the_default() {
    let constraints = |list: Option<Value>| {
        let set = stateful_set(&node(|spec| {
            spec.topology_spread_constraints = list.map(|list| serde_json::from_value(list).unwrap());
        }));
        set["spec"]["template"]["spec"]["topologySpreadConstraints"].clone()
    };
    let own = json!({ "matchLabels": labels::selector("mesh") });
    let zone = json!({ "maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule" });
    let mut selecting = zone.clone();
    selecting["labelSelector"] = json!({ "matchLabels": { "app": "web" } });
    let mut completed = zone.clone();
    completed["labelSelector"] = own.clone();
    assert_eq!(constraints(Some(json!([zone, selecting]))), json!([completed, selecting]));
    assert_eq!(constraints(Some(json!([]))), Value::Null);
    let default = constraints(None);
    assert_eq!((default.as_array().unwrap().len(), &default[0]["labelSelector"]), (1, &own));
}

#[test]
fn the_default_anti_affinity_joins_that_of_the_spec() {
    let term = json!({ "weight": 1, "podAffinityTerm": { "topologyKey": "rack" } });
    let preferred = "preferredDuringSchedulingIgnoredDuringExecution";
    let affinity = json!({ "podAntiAffinity": { preferred: [term] } });
    let all = ["rack", "kubernetes.io/hostname", "topology.kubernetes.io/zone"];
    for (spec, want) in [
        (json!({ "affinity": affinity }), &all[..]),
        (json!({ "podOverrides": { "spec": { "affinity": affinity } } }), &all),
        (json!({ "affinity": affinity, "topologySpreadConstraints": [] }), &["rack"]),
    ] {
        let set = stateful_set(&node(|own| *own = serde_json::from_value(spec).unwrap()));
        let terms = set["spec"]["template"]["spec"]["affinity"]["podAntiAffinity"][preferred].as_array().unwrap();
        assert_eq!(terms.iter().map(|term| term["podAffinityTerm"]["topologyKey"].clone()).collect::<Vec<_>>(), want);
    }
}

#[test]
fn an_empty_dir_is_requested_unless_the_spec_decides() {
    let disk = |list: &str, amount: &str| json!({ list: { "ephemeral-storage": amount } });
    let overrides =
        json!({ "spec": { "containers": [{ "name": "overlay-daemon", "resources": disk("requests", "0") }] } });
    for (mut spec, want) in [
        (json!({}), disk("requests", "1159Mi")),
        (json!({ "resources": disk("requests", "2Gi") }), disk("requests", "2Gi")),
        (json!({ "resources": disk("limits", "1Gi") }), disk("limits", "1Gi")),
        (json!({ "podOverrides": overrides }), disk("requests", "0")),
        (json!({ "storage": { "size": "1Gi", "storageClassName": "fast" } }), Value::Null),
    ] {
        spec.as_object_mut().unwrap().entry("storage").or_insert(json!({ "size": "1Gi" }));
        let set = stateful_set(&node(|own| *own = serde_json::from_value(spec).unwrap()));
        assert_eq!(set["spec"]["template"]["spec"]["containers"][0]["resources"], want);
    }
}

/// The CRD's rule on `spec.podMetadata` rejects the keys that the operator sets.
#[test]
fn pods_get_the_labels_and_annotations_of_the_spec() {
    let mine = |value: &str| [("team".to_owned(), value.to_owned())].into();
    let metadata = PodMetadata { labels: mine("a"), annotations: mine("b") };
    let set = stateful_set(&node(|spec| spec.pod_metadata = Some(metadata)));
    let metadata = &set["spec"]["template"]["metadata"];
    assert_eq!((&metadata["labels"]["team"], &metadata["annotations"]["team"]), (&json!("a"), &json!("b")));
    let crd = crate::resource::crd_json().unwrap().to_string();
    for (key, _) in ["labels", "annotations"].iter().flat_map(|part| metadata[part].as_object().unwrap()) {
        let is_reserved = key.starts_with("overlay.rustyonions.io/") || crd.contains(&format!("'{key}'"));
        assert_eq!(is_reserved, key != "team", "{key}");
    }
}

#[test]
fn the_spec_overrides_the_pull_policy() {
    use PullPolicy::{Always, Never};
    for (own, default, want) in [
        (None, None, None),
        (None, Some(Always), Some(Always)),
        (Some(Never), Some(Always), Some(Never)),
        (Some(Never), None, Some(Never)),
    ] {
        let node = node(|spec| spec.image = Some(Image { pull_policy: own, ..Default::default() }));
        assert_eq!(pull_policy(&node, default), want);
    }
}

#[test]
fn the_spec_completes_or_overrides_the_image() {
    let digest = format!("sha256:{}", "a".repeat(64));
    let some = |s: &str| Some(s.to_owned());
    let pinned = format!("r.example:5000/x:1@{digest}");
    let by_digest = format!("r.example:5000/x@{digest}"); // as the chart sets it
    for (default, repository, tag, with_digest, want) in [
        ("overlay-daemon:1", None, None, false, "overlay-daemon:1".to_owned()),
        ("r.example:5000/x", None, None, false, "r.example:5000/x".to_owned()),
        (&pinned, None, None, false, pinned.clone()),
        (&pinned, None, Some("2"), false, "r.example:5000/x:2".to_owned()),
        (&pinned, Some("mine/y"), None, false, "mine/y:1".to_owned()),
        (&by_digest, None, None, false, by_digest.clone()),
        (&by_digest, None, Some("2"), false, "r.example:5000/x:2".to_owned()),
        (&by_digest, Some("mine/y"), None, false, format!("mine/y:{}", env!("CARGO_PKG_VERSION"))),
        ("x:1", Some("mine/y"), Some("2"), false, "mine/y:2".to_owned()),
        ("x:1", None, None, true, format!("x@{digest}")),
        ("x:1", Some("mine/y"), Some("2"), true, format!("mine/y:2@{digest}")),
    ] {
        let node = node(|spec| {
            spec.image = Some(Image {
                repository: repository.and_then(some),
                tag: tag.and_then(some),
                digest: with_digest.then(|| digest.clone()),
                pull_policy: None,
            });
        });
        assert_eq!(image(&node, default), want);
    }
}

/// The files for `node`, whose pods have identities below `id`, and the peers that they should name.
fn files_of(node: &OverlayNode, id: &SpiffeId) -> Result<(BTreeMap<String, String>, Vec<PeersConfig>), BuildError> {
    let mut peers =
        peers_configs(node, None, id, |m| id.pod(&names::daemon(node, m)).unwrap(), |m| names::pod_address(node, m));
    for file in &mut peers {
        file.exclude_own_zone = true;
    }
    let source = TlsSource::PodCertificate;
    let config = daemon_config(node, &Layout::pod(node, source));
    let objects = objects(&Inputs {
        operator_namespace: "overlay-system",
        node,
        config: &config,
        peers: &peers,
        image: "x",
        pull_policy: None,
        source,
        cluster_assigns_user: false,
        credentials: &Credentials { ca: vec![b'c'; 8_192], ..Credentials::default() },
    })?;
    Ok((objects.config.data.unwrap(), peers))
}

#[test]
fn configuration_too_large_for_a_config_map_is_an_error() {
    let id: SpiffeId = format!("spiffe://overlay.local/ns/a/overlaynode/{}", "m".repeat(1_900)).parse().unwrap();
    match files_of(&node(|spec| spec.replicas = 100), &id) {
        Err(BuildError::ConfigTooLarge { replicas: 100, bytes }) => assert!(bytes > MAX_CONFIG),
        _ => panic!("it was built"),
    }
}

#[test]
fn the_largest_mesh_with_the_longest_names_fits() {
    let mut node = node(|spec| {
        spec.replicas = overlay_protocol::topology::MAX_MEMBERS.cast_signed();
        spec.gossip.fanout = 16;
        spec.peers.transport = crate::resource::PeerTransport::Quic;
        spec.transports.quic.port = u16::MAX;
    });
    node.metadata.name = Some("m".repeat(48));
    node.metadata.namespace = Some("n".repeat(63));
    let (files, peers) = files_of(&node, &names::identity(&node, &"t".repeat(255)).unwrap()).unwrap();
    for peers in peers {
        assert_eq!(parse_peers(&files[&names::peers_file(&peers.name)]), Ok(peers));
    }
}

#[test]
fn only_a_large_mesh_has_compact_peers_files() {
    for (replicas, start) in [(100, "format = 1\n"), (101, "format = 2\n")] {
        let (files, _) = files_of(&node(|spec| spec.replicas = replicas), &ID.parse().unwrap()).unwrap();
        assert!(files["peers-mesh-0.toml"].starts_with(start), "{replicas}");
    }
}
