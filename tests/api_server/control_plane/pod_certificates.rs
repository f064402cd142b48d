//! Certificates for single pods: when they are used, and who gets one. There is no kubelet, so the
//! cases create the requests themselves.

use std::fs;

use anyhow::{Context, Result, anyhow, ensure};
use k8s_openapi::ByteString;
use overlay_tests::operator::NAMESPACE as OPERATOR_NAMESPACE;
use overlay_tests::programs;
use overlay_tests::wait::{self, Poll};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ED25519};
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use serde_json::{Value, json};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use super::faults::backed_up_metadata;
use super::world::World;
use crate::certificate_request::{Request, SIGNER};

const NAMESPACE: &str = "pod-certificates";
const MESH: &str = "own";
const ONE_POD: &str = "{replicas: 1, tls: {source: PodCertificate}}";
const NODE: &str = "by-hand";

/// A Node, as a kubelet registers it. Deleted when dropped.
struct Kubelet<'a> {
    world: &'a World,
    name: &'static str,
}

impl<'a> Kubelet<'a> {
    fn register(world: &'a World, name: &'static str, version: &str) -> Result<Self> {
        let unknown = "none";
        let node = json!({
            "apiVersion": "v1", "kind": "Node", "metadata": { "name": name },
            "status": { "nodeInfo": {
                "kubeletVersion": version, "architecture": "amd64", "operatingSystem": "linux", "bootID": unknown,
                "containerRuntimeVersion": unknown, "kernelVersion": unknown, "kubeProxyVersion": "",
                "machineID": unknown, "osImage": unknown, "systemUUID": unknown,
            } },
        });
        world.admin().run_with(&["create", "-f", "-"], Some(&node.to_string()))?;
        let kubelet = Self { world, name };
        let stored = world.admin().must_get("default", "node", name)?;
        assert_eq!(stored["status"]["nodeInfo"]["kubeletVersion"], version);
        Ok(kubelet)
    }
}

impl Drop for Kubelet<'_> {
    fn drop(&mut self) {
        let _ = self.world.admin().try_run(&["delete", "node", self.name, "--wait=false"], None);
    }
}

/// An OverlayNode whose pods request their own certificates.
fn mesh(world: &World) -> Result<std::collections::BTreeMap<String, Value>> {
    world.apply_node(NAMESPACE, MESH, "{replicas: 2, tls: {source: PodCertificate}}")?;
    world.settled(NAMESPACE, MESH)
}

/// I-8: private keys of pods never leave them.
pub(crate) fn no_secret_contains_a_key(world: &World) -> Result<()> {
    let children = mesh(world)?;
    let node = world.condition(NAMESPACE, MESH, "TrustReady", ("True", "Issued"))?;
    assert_eq!(node["status"]["tls"], json!({ "source": "PodCertificate" }));
    ensure!(!children.contains_key(&format!("Secret/{MESH}-tls")), "{:?}", children.keys());
    let pod = &children[&format!("StatefulSet/{MESH}")]["spec"]["template"]["spec"];
    let volumes = pod["volumes"].as_array().context("no volumes")?;
    let tls = volumes.iter().find(|volume| volume["name"] == "tls").context("no volume tls")?;
    let certificate = &tls["projected"]["sources"][0]["podCertificate"];
    assert_eq!((&certificate["signerName"], &certificate["keyType"]), (&json!(SIGNER), &json!("ED25519")));
    let config = &children[&format!("ConfigMap/{MESH}-config")]["data"];
    let ca = world.admin().must_get(OPERATOR_NAMESPACE, "secret", "overlay-ca")?;
    assert_eq!(json!(ByteString(text(&config["ca.crt"]).into())), ca["data"]["tls.crt"]);
    let peers = text(&config[format!("peers-{MESH}-0.toml")]);
    ensure!(peers.contains(&format!("/ns/{NAMESPACE}/overlaynode/{MESH}/pod/{MESH}-1\"")), "{peers}");

    // The API server sets defaults in the volume, which must not look like a change.
    let operator = world.operator.borrow();
    let reconciles = operator.metric("overlay_operator_reconciles_total")?;
    world.admin().run(&["annotate", "-n", NAMESPACE, "statefulset", MESH, "example.com/touched=yes", "--overwrite"])?;
    let before = world.versions(NAMESPACE, MESH)?;
    wait::until_true("another reconciliation", || {
        Ok(operator.metric("overlay_operator_reconciles_total")? > reconciles)
    })?;
    assert_eq!(world.versions(NAMESPACE, MESH)?, before);
    Ok(())
}

fn create(world: &World, request: &Request<'_>) -> Result<()> {
    let pod = world.admin().must_get(NAMESPACE, "pod", request.pod)?;
    let account = text(&pod["spec"]["serviceAccountName"]);
    let account = world.admin().must_get(NAMESPACE, "serviceaccount", account)?;
    let node = world.admin().must_get("default", "node", NODE)?;
    let object = request.manifest(&pod, &account, &node)?;
    world.admin().run_with(&["create", "-f", "-"], Some(&object.to_string())).map(|_| ())
}

/// Waits for the answer to a request. Returns its condition and the whole status.
fn answer(world: &World, name: &str) -> Result<(Value, Value)> {
    wait::until(&format!("an answer to {name}"), || {
        let status = world.admin().must_get(NAMESPACE, "podcertificaterequest", name)?["status"].clone();
        let condition = status["conditions"][0].clone();
        Ok(if condition.is_object() { Poll::Ready((condition, status)) } else { Poll::Pending(status.to_string()) })
    })
    .map_err(|error| anyhow!("{error:#}\n{}", world.operator.borrow().log()))
}

/// Schedules a pod.
fn bind(world: &World, pod: &str) -> Result<()> {
    let binding = json!({
        "apiVersion": "v1", "kind": "Binding", "metadata": { "name": pod, "namespace": NAMESPACE },
        "target": { "apiVersion": "v1", "kind": "Node", "name": NODE },
    });
    let path = format!("/api/v1/namespaces/{NAMESPACE}/pods/{pod}/binding");
    world.admin().run_with(&["create", "--raw", &path, "-f", "-"], Some(&binding.to_string())).map(|_| ())
}

/// A pod of the mesh gets a certificate. A pod that only looks like one does not, and requests for
/// other signers are ignored.
pub(crate) fn only_pods_of_a_mesh_get_certificates(world: &World) -> Result<()> {
    mesh(world)?;
    // With an old kubelet, so that OverlayNodes of other cases keep their shared certificates.
    let _kubelet = Kubelet::register(world, NODE, "v1.36.0")?;
    let pod = format!("{MESH}-0");
    bind(world, &pod)?;
    let key = KeyPair::generate_for(&PKCS_ED25519)?;
    create(world, &Request { name: "others", signer: "example.org/other", pod: &pod, key: &key })?;

    create(world, &Request { name: "right", signer: SIGNER, pod: &pod, key: &key })?;
    let (condition, status) = answer(world, "right")?;
    assert_eq!((&condition["type"], &condition["status"]), (&json!("Issued"), &json!("True")), "{condition}");
    let ca = world.admin().must_get(NAMESPACE, "configmap", &format!("{MESH}-config"))?;
    verify(&status, text(&ca["data"]["ca.crt"]), &key)?;
    check_files(world, text(&status["certificateChain"]), &key)?;

    // A pod without an owner may get one later.
    impostor(world, "impostor", &json!([]))?;
    create(world, &Request { name: "unowned", signer: SIGNER, pod: "impostor", key: &key })?;
    pending(world, "unowned", "impostor")?;
    world.admin().run(&["delete", "-n", NAMESPACE, "podcertificaterequest", "unowned"])?;

    let config = world.admin().must_get(NAMESPACE, "configmap", &format!("{MESH}-config"))?;
    let owner = json!([{
        "apiVersion": "v1", "kind": "ConfigMap", "controller": true,
        "name": config["metadata"]["name"], "uid": config["metadata"]["uid"],
    }]);
    impostor(world, "owned-impostor", &owner)?;
    create(world, &Request { name: "wrong", signer: SIGNER, pod: "owned-impostor", key: &key })?;
    let (condition, status) = answer(world, "wrong")?;
    assert_eq!((&condition["type"], &condition["reason"]), (&json!("Denied"), &json!("NotAnOverlayNodesPod")));
    ensure!(status["certificateChain"].is_null(), "{status}");

    let p256 = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    create(world, &Request { name: "p256", signer: SIGNER, pod: &pod, key: &p256 })?;
    let (condition, _) = answer(world, "p256")?;
    assert_eq!((&condition["type"], &condition["reason"]), (&json!("Denied"), &json!("UnsupportedKeyType")));

    let others = world.admin().must_get(NAMESPACE, "podcertificaterequest", "others")?;
    ensure!(others["status"]["conditions"].is_null(), "a request for another signer was answered: {others}");
    let operator = world.operator.borrow();
    ensure!(operator.metric("overlay_operator_certificate_requests_total")? >= 3.0);
    Ok(())
}

/// Waits for the event that the certificate of `pod` is pending, and checks that the request is open.
fn pending(world: &World, request: &str, pod: &str) -> Result<()> {
    world.admin().event(NAMESPACE, "Pod", pod, "CertificatePending")?;
    let status = world.admin().must_get(NAMESPACE, "podcertificaterequest", request)?["status"].clone();
    ensure!(status["conditions"].is_null() && status["certificateChain"].is_null(), "{status}");
    Ok(())
}

/// A backup without owner references: first the objects of the mesh are restored, then the OverlayNode.
pub(crate) fn a_restored_mesh_starts(world: &World) -> Result<()> {
    let name = "restored";
    world.apply_node(NAMESPACE, name, ONE_POD)?;
    let mut backup: Vec<Value> = world.settled(NAMESPACE, name)?.into_values().collect();
    world.admin().run(&["delete", "-n", NAMESPACE, "overlaynode", name])?;
    wait::until_true("the mesh to be deleted", || {
        let pod = world.admin().get(NAMESPACE, "pod", &format!("{name}-0"))?;
        Ok(pod.is_none() && world.children(NAMESPACE, name)?.is_empty())
    })?;
    for object in &mut backup {
        object["metadata"] = backed_up_metadata(object);
    }
    let list = json!({ "apiVersion": "v1", "kind": "List", "items": backup });
    world.admin().run_with(&["create", "-f", "-"], Some(&list.to_string()))?;
    starts_with_its_overlay_node(world, name)
}

/// `kubectl delete --cascade=orphan`, a deleted pod, and the same manifest again.
pub(crate) fn an_orphaned_mesh_is_adopted(world: &World) -> Result<()> {
    let name = "orphaned";
    world.apply_node(NAMESPACE, name, ONE_POD)?;
    world.settled(NAMESPACE, name)?;
    world.admin().run(&["delete", "-n", NAMESPACE, "overlaynode", name, "--cascade=orphan"])?;
    world.admin().run(&["delete", "-n", NAMESPACE, "pod", &format!("{name}-0")])?;
    starts_with_its_overlay_node(world, name)
}

/// The pod of a mesh without OverlayNode waits for its certificate, and gets it once the OverlayNode exists.
fn starts_with_its_overlay_node(world: &World, name: &str) -> Result<()> {
    let _kubelet = Kubelet::register(world, NODE, "v1.36.0")?;
    let pod = format!("{name}-0");
    wait::until_true("the pod", || Ok(world.admin().get(NAMESPACE, "pod", &pod)?.is_some()))?;
    bind(world, &pod)?;
    let key = KeyPair::generate_for(&PKCS_ED25519)?;
    create(world, &Request { name, signer: SIGNER, pod: &pod, key: &key })?;
    pending(world, name, &pod)?;

    let node = world.apply_node(NAMESPACE, name, ONE_POD)?;
    let (condition, _) = answer(world, name)?;
    assert_eq!(condition["type"], "Issued", "{condition}");
    for (id, object) in world.children(NAMESPACE, name)? {
        assert_eq!(object["metadata"]["ownerReferences"][0]["uid"], node["metadata"]["uid"], "{id}");
    }
    Ok(())
}

/// Creates a pod with the labels, service account and node of a mesh pod, but with these owners.
fn impostor(world: &World, name: &str, owners: &Value) -> Result<()> {
    let mut pod = world.admin().must_get(NAMESPACE, "pod", &format!("{MESH}-0"))?;
    let labels = pod["metadata"]["labels"].clone();
    pod["metadata"] = json!({ "name": name, "namespace": NAMESPACE, "labels": labels, "ownerReferences": owners });
    pod["status"] = json!({});
    pod["spec"]["nodeName"] = json!(NODE);
    world.admin().run_with(&["create", "-f", "-"], Some(&pod.to_string())).map(|_| ())
}

/// Checks that the CA issued the certificate for this key and this pod.
fn verify(status: &Value, ca: &str, key: &KeyPair) -> Result<()> {
    let leaf = CertificateDer::from_pem_slice(text(&status["certificateChain"]).as_bytes())
        .map_err(|error| anyhow!("the chain: {error}"))?;
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca.as_bytes()).map_err(|error| anyhow!("the CA: {error}"))?)?;
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.into()).build()?;
    verifier.verify_client_cert(&leaf, &[], UnixTime::now())?;
    let (_, leaf) = X509Certificate::from_der(&leaf)?;
    ensure!(*leaf.public_key().subject_public_key.data == *key.public_key_raw(), "another key");
    let names = leaf.subject_alternative_name()?.context("no name")?;
    let id = format!("spiffe://overlay.local/ns/{NAMESPACE}/overlaynode/{MESH}/pod/{MESH}-0");
    assert_eq!(names.value.general_names, [GeneralName::URI(&id)]);
    let span = leaf.validity().not_after.timestamp() - leaf.validity().not_before.timestamp();
    assert_eq!(span, 86_400);
    Ok(())
}

/// Writes the files as the kubelet would mount them, and checks them with `overlay-daemon check`.
fn check_files(world: &World, chain: &str, key: &KeyPair) -> Result<()> {
    let folder = world.plane.folder().join("pod");
    for volume in ["config", "tls", "token"] {
        fs::create_dir_all(folder.join(volume))?;
    }
    let config = world.admin().must_get(NAMESPACE, "configmap", &format!("{MESH}-config"))?;
    for (file, content) in config["data"].as_object().context("no data")? {
        let content = text(content).replace("/etc/overlay", &folder.to_string_lossy());
        fs::write(folder.join("config").join(file), &content)?;
        if file == "ca.crt" {
            fs::write(folder.join("tls").join(file), &content)?;
        }
    }
    fs::write(folder.join("tls/bundle.pem"), format!("{}{chain}", key.serialize_pem()))?;
    let tokens = world.admin().must_get(NAMESPACE, "secret", &format!("{MESH}-token"))?;
    for (file, content) in tokens["data"].as_object().context("no data")? {
        let ByteString(content) = serde_json::from_value(content.clone())?;
        fs::write(folder.join("token").join(file), content)?;
    }
    let output = programs::daemon()?
        .args(["check", "--files", "--config"])
        .arg(folder.join("config/overlay.toml"))
        .arg("--peers")
        .arg(folder.join(format!("config/peers-{MESH}-0.toml")))
        .output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// Creates OverlayNodes until one has this source, and returns its name. The operator caches the
/// cluster's capabilities for a second.
fn new_mesh_with(world: &World, prefix: &str, expected: &str) -> Result<String> {
    let mut count = 0;
    wait::until(&format!("a new OverlayNode with {expected}"), || {
        count += 1;
        let name = format!("{prefix}-{count}");
        let node = world.apply_node(NAMESPACE, &name, "{replicas: 1}")?;
        let source = &node["status"]["tls"]["source"];
        Ok(if source == expected { Poll::Ready(name) } else { Poll::Pending(source.to_string()) })
    })
}

/// `Auto` uses pod certificates if every kubelet supports them, but does not restart running pods for
/// it. After the next restart, no Secret contains a key.
pub(crate) fn auto_follows_the_cluster(world: &World) -> Result<()> {
    let before = new_mesh_with(world, "auto-none", "SelfManaged")?;
    let secret = format!("{before}-tls");
    let kubelet = Kubelet::register(world, "new", "v1.37.2")?;
    new_mesh_with(world, "auto-new", "PodCertificate")?;
    let kept = world.apply_node(NAMESPACE, &before, "{replicas: 2}")?;
    assert_eq!(kept["status"]["tls"]["source"], "SelfManaged", "the pods were restarted for it");
    world.settled(NAMESPACE, &before)?;
    world.mark_ready(NAMESPACE, &before)?;
    // The pods are marked as ready, but no daemon reports its configuration.
    world.condition(NAMESPACE, &before, "Ready", ("False", "ConfigPending"))?;

    let rolled = world.apply_node(NAMESPACE, &before, "{replicas: 2, image: {tag: newer}}")?;
    assert_eq!(rolled["status"]["tls"]["source"], "PodCertificate", "the pods restart anyway");
    // Until every pod has its own certificate, peers use the shared identity and the Secret keeps its
    // key.
    ensure!(!uses_pod_identities(world, &before)?, "pods with the shared certificate would be rejected");
    ensure!(has_key(&world.admin().must_get(NAMESPACE, "secret", &secret)?), "a running pod still needs the key");
    wait::until(&format!("{secret} to contain no key"), || {
        world.mark_ready(NAMESPACE, &before)?;
        let secret = world.admin().must_get(NAMESPACE, "secret", &secret)?;
        Ok(if has_key(&secret) { Poll::Pending("it contains one".to_owned()) } else { Poll::Ready(()) })
    })?;

    wait::until_true("peers to use pod identities", || uses_pod_identities(world, &before))?;

    let old = Kubelet::register(world, "old", "v1.36.3")?;
    new_mesh_with(world, "auto-old", "SelfManaged")?;
    drop((kubelet, old));
    Ok(())
}

fn uses_pod_identities(world: &World, name: &str) -> Result<bool> {
    let config = world.admin().must_get(NAMESPACE, "configmap", &format!("{name}-config"))?;
    Ok(text(&config["data"][format!("peers-{name}-0.toml")]).contains(&format!("/pod/{name}-1")))
}

fn has_key(secret: &Value) -> bool {
    secret["data"]["tls.key"].as_str().is_some_and(|key| !key.is_empty())
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
