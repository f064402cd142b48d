use std::time::Duration;

use clap::Parser;
use overlay_protocol::grant::{Action, Grant, Principal, SignedBy, TokenKey};
use overlay_protocol::identity::TenantId;

use super::*;

#[derive(Debug, Parser)]
struct Cli {
    #[command(flatten)]
    args: Args,
}

fn parse(line: &[&str]) -> Result<CreateArgs, String> {
    let parsed = Cli::try_parse_from(["token", "create"].iter().chain(line)).map_err(|error| error.to_string())?;
    let args::Command::Create(args) = parsed.args.command else { panic!("another command") };
    Ok(*args)
}

const ID: &str = "spiffe://example.org/ns/edge/overlaynode/mesh";

fn node() -> OverlayNode {
    serde_json::from_value(serde_json::json!({
        "apiVersion": "overlay.rustyonions.io/v1alpha1",
        "kind": "OverlayNode",
        "metadata": { "namespace": "edge", "name": "mesh" },
        "spec": { "replicas": 1, "auth": { "tenants": ["0", "00000000-0000-0000-0000-000000000005"],
            "clients": [{ "name": "collector", "publish": ["*"] }] } },
    }))
    .unwrap()
}

/// The claims of a token that was created with these arguments.
fn create(line: &[&str]) -> Result<Claims, String> {
    let args = parse(&[&["--file", "m.yaml", "--publish", "news"], line].concat())?;
    let token_root = TokenRoot::generate().unwrap();
    check_counts(&args).and_then(|()| check(&args, &node())).map_err(|error| error.to_string())?;
    let now = UNIX_EPOCH + Duration::from_secs(1_800_000_000);
    let token = sign(&args, &token_root, ID.parse().unwrap(), now).map_err(|error| error.to_string())?;
    assert!(!format!("{args:?}").contains(&*token));
    token_root.verify(&token).map_err(|error| error.to_string())
}

/// A daemon grants exactly what the arguments ask for.
#[test]
fn a_token_has_the_requested_claims() {
    let claims = create(&["--subscribe", "log.*,alarm", "--ttl", "90m"]).unwrap();
    assert_eq!(claims.publish, ["news"].map(|topics| topics.parse().unwrap()));
    assert_eq!(claims.subscribe, ["log.*", "alarm"].map(|topics| topics.parse().unwrap()));
    assert!(!claims.admin && create(&["--admin"]).unwrap().admin);
    assert_eq!((claims.nbf, claims.exp), (1_800_000_000, 1_800_005_400));
    assert_eq!((claims.sub.as_str(), claims.aud.as_str()), ("local", ID));
    let by = SignedBy { key: TokenKey([0; 32]), generation: 1 };
    let grant = Grant::new(claims.clone(), by, &claims.aud, &Principal::Local, 1_800_000_000_000).unwrap();
    let permits =
        |topic: &str, tenant| grant.permit(Action::Subscribe(&topic.parse().unwrap()), TenantId(tenant)).is_ok();
    assert_eq!(
        [permits("log.a", 0), permits("alarm", 0), permits("news", 0), permits("alarm", 5)],
        [true, true, false, false]
    );
    for (line, sub) in [
        (&["--client", "collector"][..], "spiffe://example.org/ns/edge/client/mesh.collector"),
        (&["--principal", ID], ID),
    ] {
        assert_eq!(create(line).unwrap().sub, sub);
    }
}

#[test]
fn errors_name_the_option_and_the_fix() {
    let many: Vec<String> = (0..64).map(|n| format!("{n:0>60}")).collect();
    let more: Vec<String> = (0..65).map(|n| n.to_string()).collect();
    let many = many.join(",");
    let more = more.join(",");
    let table: [(&[&str], &str); 10] = [
        (&["--publish", "a*b"], "must be a topic"),
        (&["--publish", ""], "must be a topic"),
        (&["--publish", &more], "--publish: has 66 entries, but a token holds at most 64"),
        (&["--publish", many.trim_start_matches("0,")], "--publish: has 65 entries"),
        (&["--tenant", "6"], "--tenant"),
        (
            &["--tenant", "00000000-0000-0000-0000-000000000006"],
            "is not in spec.auth.tenants of OverlayNode edge/mesh: 0, ",
        ),
        (&["--admin", "--client", "c"], "'--admin' cannot be used with '--client"),
        (&["--client", "other"], "--client: other is not in spec.auth.clients of OverlayNode edge/mesh: collector"),
        (&["--ttl", "0s"], "must be 1s to 8760h"),
        (&["--principal", "mesh"], "--principal"),
    ];
    for (line, part) in table {
        let error = create(line).unwrap_err();
        assert!(error.contains(part), "{line:?}: {error}");
    }
    let long: Vec<String> = (0..30).map(|n| format!("{n:0>60}")).collect();
    let error = create(&["--publish", &long.join(",")]).unwrap_err();
    assert!(error.contains("the token would have") && error.contains("at most 2048"), "{error}");
}

#[test]
fn a_token_allows_something() {
    let error = parse(&["--file", "m.yaml"]).unwrap_err();
    assert!(error.contains("--publish <TOPIC,…>|--subscribe <TOPIC,…>|--objects <ACTION,…>|--read"), "{error}");
}

#[test]
fn the_overlay_node_is_chosen_by_name() {
    let other = {
        let mut n = node();
        n.metadata.name = Some("other".into());
        n
    };
    let manifests = |nodes: &[OverlayNode]| -> Vec<Manifest> {
        nodes.iter().map(|node| Manifest { node: node.clone(), document: 1, line: 1 }).collect()
    };
    let both = [node(), other];
    assert_eq!(names::name(&choose(manifests(&both), Some("other")).unwrap()), "other");
    let error = |name| choose(manifests(&both), name).unwrap_err().to_string();
    assert_eq!(error(None), "--name: is required because the manifest has several OverlayNodes: mesh, other");
    assert_eq!(error(Some("third")), "--name: no OverlayNode third in the manifest, which has mesh, other");
}

/// For daemons that no operator runs. A token is for all pods of an OverlayNode, so the audience has none.
#[tokio::test]
async fn a_token_can_be_signed_with_a_key_of_ones_own() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("token.key").display().to_string();
    let root = TokenRoot::generate().unwrap();
    std::fs::write(&path, &*root.to_pem()).unwrap();
    let pod = format!("{ID}/pod/a");
    let args = parse(&["--key", &path, "--audience", &pod, "--principal", ID, "--publish", "*"]).unwrap();
    let claims = root.verify(&super::create(&args).await.unwrap()).unwrap();
    assert_eq!((claims.aud.as_str(), claims.sub.as_str()), (ID, ID));

    let client = "spiffe://example.org/ns/edge/client/a";
    let args = parse(&["--key", &path, "--audience", client, "--publish", "*"]).unwrap();
    let error = super::create(&args).await.err().unwrap().to_string();
    assert!(error.starts_with("--audience: ") && error.contains("is a client"), "{error}");
    for (line, part) in [
        (&["--publish", "*"][..], "<--file <FILE>|--key <FILE>>"),
        (&["--publish", "*", "--key", "k"], "--audience <SPIFFE-ID>"),
        (&["--publish", "*", "--key", "k", "--audience", ID, "--file", "f"], "cannot be used with"),
        (&["--publish", "*", "--key", "k", "--audience", ID, "--client", "c"], "cannot be used with"),
        (&["--publish", "*", "--file", "f", "--audience", ID], "cannot be used with"),
    ] {
        let error = parse(line).unwrap_err();
        assert!(error.contains(part), "{line:?}: {error}");
    }
}

#[test]
fn topics_and_actions_are_refused_with_their_replacement() {
    for line in [["--topics", "news", "--actions", "publish"], ["--actions", "publish", "--publish", "news"]] {
        let error = parse(&[&["--file", "m.yaml"], &line[..]].concat()).unwrap_err();
        assert!(error.contains("pass the topics to --publish and --subscribe"), "{line:?}: {error}");
    }
}

#[test]
fn a_mesh_without_clients_or_sidecars_says_what_to_add() {
    let mut node = node();
    node.spec.auth.clients.clear();
    for (option, end) in [
        ("--client=a", "add this one there"),
        ("--client=sidecar", "--sidecar instead"),
        ("--sidecar", "add spec.sidecar"),
    ] {
        let args = parse(&["--file", "m.yaml", "--publish", "news", option]).unwrap();
        let error = check(&args, &node).unwrap_err().to_string();
        assert!(error.ends_with(end), "{error}");
    }
}
