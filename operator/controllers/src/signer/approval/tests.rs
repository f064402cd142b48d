use k8s_openapi::ByteString;
use overlay_api::build::{Layout, daemon_config, pod_template};
use rcgen::{CertificateParams, DistinguishedName, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ED25519};
use serde_json::{Value, json};

use super::*;

fn csr(key: &KeyPair) -> Vec<u8> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.serialize_request(key).unwrap().der().to_vec()
}

fn request() -> PodCertificateRequest {
    let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
    serde_json::from_value(json!({
        "metadata": { "namespace": "a", "name": "req" },
        "spec": {
            "signerName": "overlay.rustyonions.io/mesh", "podName": "mesh-1", "podUID": "pod-uid",
            "serviceAccountName": "mesh", "serviceAccountUID": "sa-uid", "nodeName": "n1", "nodeUID": "n1-uid",
            "maxExpirationSeconds": 86_400, "stubPKCS10Request": ByteString(csr(&key)),
        },
    }))
    .unwrap()
}

fn owner(api_version: &str, kind: &str, name: &str, uid: &str) -> Value {
    json!([{ "apiVersion": api_version, "kind": kind, "name": name, "uid": uid, "controller": true }])
}

fn pod_json() -> Value {
    json!({
        "metadata": {
            "name": "mesh-1", "uid": "pod-uid", "ownerReferences": owner("apps/v1", "StatefulSet", "mesh", "set-uid"),
            "labels": { "overlay.rustyonions.io/name": "mesh" },
        },
        "spec": { "nodeName": "n1", "serviceAccountName": "mesh", "containers": [] },
    })
}

fn node_json() -> Value {
    json!({
        "apiVersion": "overlay.rustyonions.io/v1alpha1", "kind": "OverlayNode",
        "metadata": { "namespace": "a", "name": "mesh", "uid": "node-uid" }, "spec": {},
    })
}

fn set_json() -> Value {
    let node: OverlayNode = serde_json::from_value(node_json()).unwrap();
    let source = TlsSource::PodCertificate;
    let template =
        pod_template(&node, &daemon_config(&node, &Layout::pod(&node, source)), "x", None, source, false).unwrap();
    json!({
        "metadata": {
            "name": "mesh", "uid": "set-uid",
            "ownerReferences": owner("overlay.rustyonions.io/v1alpha1", "OverlayNode", "mesh", "node-uid"),
        },
        "spec": { "selector": {}, "serviceName": "mesh-peers", "template": template },
    })
}

/// The identity that is approved if the API server has this pod, StatefulSet and OverlayNode.
fn approve(request: &PodCertificateRequest, existing: [Option<Value>; 3]) -> Result<String, Rejection> {
    fn read<T: serde::de::DeserializeOwned>(value: Option<Value>) -> Option<T> {
        value.map(|value| serde_json::from_value(value).unwrap())
    }
    let [the_pod, the_set, the_node] = existing;
    requested_key(request)?;
    let owner = verify_pod(request, read(the_pod).as_ref())?;
    let owner = verify_stateful_set(&owner, read(the_set).as_ref())?;
    verify_overlay_node(request, &owner, read(the_node).as_ref(), "example.org").map(|id| id.to_string())
}

fn with(mut object: Value, pointer: &str, value: Value) -> Option<Value> {
    *object.pointer_mut(pointer).unwrap() = value;
    Some(object)
}

/// A request is denied only if it is proven wrong, and pending if it may still become correct.
#[test]
fn only_pods_of_overlay_nodes_get_certificates() {
    use DenialReason::{NotAnOverlayNodesPod, PodMismatch};
    let pod = Some(pod_json());
    let set = Some(set_json());
    let node = Some(node_json());
    let pod_with = |pointer, value| with(pod_json(), pointer, value);
    let set_with = |pointer, value| with(set_json(), pointer, value);
    let owners = "/metadata/ownerReferences";
    let deny = |reason, part| Err((Some(reason), part));
    let wait = |part| Err((None, part));
    let shared = with(set_json(), "/spec/template/spec/volumes", json!([]));
    let self_managed = with(node_json(), "/spec", json!({ "tls": { "source": "SelfManaged" } }));
    let gone = with(node_json(), "/metadata/uid", json!("later"));
    let table = [
        ("valid", pod.clone(), set.clone(), node.clone(), Ok(())),
        ("no pod", None, set.clone(), node.clone(), wait("Pod mesh-1 does not exist")),
        (
            "a later pod with the same name",
            pod_with("/metadata/uid", json!("x")),
            set.clone(),
            node.clone(),
            deny(PodMismatch, "Pod mesh-1 was replaced"),
        ),
        (
            "not scheduled yet",
            pod_with("/spec/nodeName", json!(null)),
            set.clone(),
            node.clone(),
            wait("is not scheduled yet"),
        ),
        (
            "another node",
            pod_with("/spec/nodeName", json!("n2")),
            set.clone(),
            node.clone(),
            deny(PodMismatch, "runs on node n2, not on n1"),
        ),
        (
            "another service account",
            pod_with("/spec/serviceAccountName", json!("x")),
            set.clone(),
            node.clone(),
            deny(PodMismatch, "service account x"),
        ),
        ("only labels", pod_with(owners, json!([])), set.clone(), node.clone(), wait("no StatefulSet controls mesh-1")),
        (
            "an owner that is not the controller",
            pod_with("/metadata/ownerReferences/0/controller", json!(false)),
            set.clone(),
            node.clone(),
            wait("no StatefulSet controls mesh-1"),
        ),
        (
            "a pod of a Deployment",
            pod_with(owners, owner("apps/v1", "ReplicaSet", "mesh", "set-uid")),
            set.clone(),
            node.clone(),
            deny(NotAnOverlayNodesPod, "controlled by ReplicaSet mesh"),
        ),
        (
            "a StatefulSet of another group",
            pod_with(owners, owner("example.org/v1", "StatefulSet", "mesh", "set-uid")),
            set.clone(),
            node.clone(),
            deny(NotAnOverlayNodesPod, "controlled by"),
        ),
        (
            "not the name of a replica",
            pod_with(owners, owner("apps/v1", "StatefulSet", "mes", "set-uid")),
            set.clone(),
            node.clone(),
            deny(NotAnOverlayNodesPod, "does not have the name of a replica"),
        ),
        ("no StatefulSet", pod.clone(), None, node.clone(), wait("StatefulSet mesh does not exist")),
        (
            "a later StatefulSet with the same name",
            pod.clone(),
            set_with("/metadata/uid", json!("x")),
            node.clone(),
            deny(NotAnOverlayNodesPod, "StatefulSet mesh was replaced"),
        ),
        (
            "a StatefulSet without an OverlayNode",
            pod.clone(),
            set_with(owners, json!([])),
            node.clone(),
            wait("no OverlayNode controls mesh"),
        ),
        (
            "an OverlayNode of another group",
            pod.clone(),
            set_with(owners, owner("example.org/v1", "OverlayNode", "mesh", "node-uid")),
            node.clone(),
            deny(NotAnOverlayNodesPod, "controlled by"),
        ),
        ("pods that share a certificate", pod.clone(), shared, node.clone(), wait("share a certificate")),
        ("no OverlayNode", pod.clone(), set.clone(), None, wait("OverlayNode mesh does not exist")),
        (
            "a later OverlayNode with the same name",
            pod.clone(),
            set.clone(),
            gone,
            deny(NotAnOverlayNodesPod, "OverlayNode mesh was replaced"),
        ),
        ("an OverlayNode with a shared certificate", pod, set, self_managed, wait("has spec.tls.source SelfManaged")),
    ];
    for (case, pod, set, node, want) in table {
        let got = approve(&request(), [pod, set, node]);
        match (got, want) {
            (Ok(id), Ok(())) => assert_eq!(id, "spiffe://example.org/ns/a/overlaynode/mesh/pod/mesh-1", "{case}"),
            (Err(Rejection::Denied { reason, message }), Err((Some(expected), part))) => {
                assert_eq!(reason, expected, "{case}");
                assert!(message.contains(part), "{case}: {message}");
            }
            (Err(Rejection::Pending(message)), Err((None, part))) => {
                assert!(message.contains(part), "{case}: {message}")
            }
            (got, want) => panic!("{case}: {got:?}, not {want:?}"),
        }
    }
}

#[test]
fn only_proven_ed25519_keys_are_certified() {
    let all = || [Some(pod_json()), Some(set_json()), Some(node_json())];
    let denial = |change: &dyn Fn(&mut PodCertificateRequest)| {
        let mut request = request();
        change(&mut request);
        match approve(&request, all()) {
            Err(Rejection::Denied { reason, .. }) => Some(reason),
            other => {
                assert!(other.is_ok(), "{other:?}");
                None
            }
        }
    };
    let mine = KeyPair::generate_for(&PKCS_ED25519).unwrap();
    let other = KeyPair::generate_for(&PKCS_ED25519).unwrap();
    let p256 = csr(&KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap());
    // The request contains the public key of another pair than the one that signed it.
    let mut stolen = csr(&mine);
    let at = stolen.windows(32).position(|w| w == mine.public_key_raw()).unwrap();
    stolen[at..at + 32].copy_from_slice(other.public_key_raw());
    let mut trailing = csr(&mine);
    trailing.push(0);
    let put = |der: Vec<u8>| move |r: &mut PodCertificateRequest| r.spec.stub_pkcs10_request = ByteString(der.clone());
    assert_eq!(denial(&put(csr(&mine))), None);
    assert_eq!(denial(&put(p256)), Some(DenialReason::UnsupportedKeyType));
    assert_eq!(denial(&put(stolen)), Some(DenialReason::InvalidRequest));
    assert_eq!(denial(&put(trailing)), Some(DenialReason::InvalidRequest));
    assert_eq!(denial(&put(Vec::new())), Some(DenialReason::InvalidRequest));
    assert_eq!(
        denial(&|r| drop(r.spec.unverified_user_annotations.insert("example.org/x".into(), "y".into()))),
        Some(DenialReason::InvalidUnverifiedUserAnnotations)
    );
}

#[test]
fn the_lifetime_is_at_most_the_requested_and_at_most_a_day() {
    for (requested, want) in [(None, 86_400), (Some(3_600), 3_600), (Some(86_400), 86_400), (Some(7_862_400), 86_400)] {
        let mut request = request();
        request.spec.max_expiration_seconds = requested;
        assert_eq!(lifetime(&request).as_secs(), want, "{requested:?}");
    }
}
