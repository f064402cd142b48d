//! The keys of the installation: restored, rotated, and issued by cert-manager. Each case has a control plane of its own.

use std::fs;
use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use overlay_tests::control_plane::ControlPlane;
use overlay_tests::operator::NAMESPACE;
use overlay_tests::process::Process;
use overlay_tests::{programs, wait};
use serde_json::{Value, json};

use super::sidecars::pod;
use super::world::World;

const SPEC: &str = "{replicas: 0, sidecar: {publish: [a]}}";

/// A new installation with this `trustPropagation`.
pub(crate) fn start(propagation: &str) -> Result<World> {
    let world = World::on(ControlPlane::start()?)?;
    set_propagation(&world, propagation)?;
    Ok(world)
}

pub(crate) fn set_propagation(world: &World, propagation: &str) -> Result<()> {
    let mut operator = world.operator.borrow_mut();
    operator.stop()?;
    operator.set_variable("OVERLAY_TRUST_PROPAGATION", propagation);
    operator.start()
}

/// Runs `overlay-operator trust`, and returns all that it prints.
pub(crate) fn trust(world: &World, arguments: &str) -> Result<String> {
    let mut command = programs::operator()?;
    let output =
        command.arg("trust").args(arguments.split(' ')).env("KUBECONFIG", world.admin().kubeconfig()).output()?;
    Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
}

pub(crate) fn phases(world: &World, ca: &str, root: &str) -> Result<Value> {
    let reached = |node: &Value| {
        node["status"]["trust"]["ca"]["phase"] == ca && node["status"]["trust"]["tokenRoot"]["phase"] == root
    };
    Ok(world.node_where("trust", "mesh", &format!("{ca} and {root}"), reached)?["status"]["trust"].take())
}

/// The credentials of the mesh's sidecars, and what its daemons verify them with.
struct Snapshot(tempfile::TempDir);

impl Snapshot {
    fn take(world: &World) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        for (secret, file) in
            [("sidecar", "tls.crt"), ("sidecar", "token"), ("tls", "ca.crt"), ("token", "token-keys.json")]
        {
            let template = format!(r#"-o=go-template={{{{index .data "{file}" | base64decode}}}}"#);
            let text = world.admin().run(&["get", "-n", "trust", "secret", &format!("mesh-{secret}"), &template])?;
            fs::write(folder.path().join(file), text)?;
        }
        Ok(Self(folder))
    }

    /// Whether these daemons accept the certificate and the token of `client`.
    fn accepts(&self, client: &Self) -> Result<[bool; 2]> {
        let passes = |program: PathBuf, arguments: &str, trusted: &str, file: &str| {
            let mut command = programs::command(program);
            command.args(arguments.split(' ')).arg(self.0.path().join(trusted)).arg(client.0.path().join(file));
            command.output().map(|output| output.status.success())
        };
        Ok([
            passes("openssl".into(), "verify -partial_chain -CAfile", "ca.crt", "tls.crt")?,
            passes(programs::built("overlay-daemon")?, "token inspect --keys", "token-keys.json", "token")?,
        ])
    }
}

pub(crate) fn keys_are_restored_into_a_new_cluster_and_rotated(old: &World) -> Result<()> {
    old.apply_node("trust", "mesh", SPEC)?;
    let original = Snapshot::take(old)?;
    // As charts/overlay-operator/docs/keys.md#back-up-and-restore says.
    let backup = old.admin().run(&[
        "get",
        "-n",
        NAMESPACE,
        "secret",
        "overlay-ca",
        "overlay-token-root",
        "overlay-trust",
        "-o",
        "yaml",
    ])?;
    let is_kept = |line: &&str| {
        ["namespace", "uid", "resourceVersion", "creationTimestamp"]
            .iter()
            .all(|key| !line.starts_with(&format!("    {key}:")))
    };
    let world = &start("0s")?;
    ensure!(trust(world, "rotate")?.contains("overlay-trust does not exist"));
    let backup: String = backup.split_inclusive('\n').filter(is_kept).collect();
    world.admin().run_with(&["create", "-n", NAMESPACE, "-f", "-"], Some(&backup))?;
    world.apply_node("trust", "mesh", SPEC)?;
    let restored = Snapshot::take(world)?;
    assert_eq!([restored.accepts(&original)?, original.accepts(&restored)?], [[true; 2]; 2]);

    // A mesh that can't get the new keys holds up the rotation. A paused one does not.
    world.apply_node("trust", "stuck", SPEC)?;
    world.patch("trust", "secret/stuck-sidecar", &json!({ "immutable": true }))?;
    world.apply_node("trust", "mesh", &SPEC.replacen('{', "{paused: true, ", 1))?;
    trust(world, "rotate")?;
    phases(world, "Distributing", "Distributing")?;
    world.condition("trust", "stuck", "TrustReady", ("False", "RenewalFailed"))?;
    let distributing = Snapshot::take(world)?;
    assert_eq!(original.accepts(&distributing)?, [true; 2]);
    ensure!(trust(world, "status")?.matches("until every OverlayNode lists").count() == 2);
    world.admin().run(&["delete", "-n", "trust", "overlaynode", "stuck"])?;

    phases(world, "Retiring", "Retiring")?;
    let retiring = Snapshot::take(world)?;
    assert_eq!([distributing.accepts(&retiring)?, retiring.accepts(&original)?], [[true; 2]; 2]);
    assert_eq!(original.accepts(&retiring)?, [false; 2]);
    trust(world, "drop-old --only token-root")?;
    phases(world, "Retiring", "Stable")?;
    assert_eq!(Snapshot::take(world)?.accepts(&original)?, [true, false]);
    trust(world, "rotate --leaked --only ca")?;
    phases(world, "Stable", "Stable")?;
    assert_eq!(Snapshot::take(world)?.accepts(&retiring)?, [false, true]);
    Ok(())
}

pub(crate) fn stored_keys_sign_only_while_they_should(_: &World) -> Result<()> {
    let world = &start("0s")?;
    let run = |command: &str| world.admin().run(&command.split(' ').collect::<Vec<_>>());
    let remove_while_stopped = |path: &str, command: &str| {
        world.operator.borrow_mut().stop()?;
        let patch = json!([{ "op": "remove", "path": path }]);
        run(&format!("patch -n trust overlaynode/mesh --subresource=status --type=json -p {patch}"))?;
        trust(world, command)?;
        world.operator.borrow_mut().start()
    };
    world.namespace("far")?;
    run("create -n far serviceaccount app")?;
    let mut app = pod("app", "");
    app["metadata"]["labels"] = json!({});
    world.admin().apply("far", &app.to_string())?;
    run("label -n far pod app overlay.rustyonions.io/sidecar=mesh.trust")?;
    let spec = "{replicas: 0, sidecar: {applications: [{namespace: far, serviceAccount: app, publish: [a]}]}}";
    world.apply_node("trust", "mesh", spec)?;
    world.node_where("trust", "mesh", "an exported Secret", |node| node["status"]["exportedSecrets"].is_array())?;
    let said = trust(world, "drop-old")?;
    ensure!(said.matches("nothing to drop").count() == 2 && said.contains("error: no key"), "{said}");

    // A Secret in another namespace that can't get the new CA holds up the rotation.
    let before = phases(world, "Stable", "Stable")?;
    world.patch("far", "secret/mesh.trust-sidecar.app", &json!({ "immutable": true }))?;
    trust(world, "rotate --only ca")?;
    assert_eq!(world.condition("trust", "mesh", "TrustReady", ("False", "RenewalFailed"))?["status"]["trust"], before);
    world.apply_node("trust", "mesh", SPEC)?;
    let retiring = phases(world, "Retiring", "Stable")?;

    // A restored mesh has no status, and the rotation goes on.
    remove_while_stopped("/status", "status")?;
    assert_eq!(phases(world, "Retiring", "Stable")?, retiring);

    // Keys that were replaced under version 0.1, which writes no status.trust, don't come back.
    remove_while_stopped("/status/trust", "rotate")?;
    let replaced = phases(world, "Stable", "Stable")?;
    assert_ne!(replaced["ca"]["signing"], retiring["ca"]["signing"]);

    // An unusable CA of one's own stops neither the stored one nor the replacement of the token root.
    let leaked = Snapshot::take(world)?;
    world.patch(NAMESPACE, "secret/overlay-ca", &json!({ "stringData": { "tls.crt": "damaged" } }))?;
    world.condition("trust", "mesh", "TrustReady", ("False", "CAInvalid"))?;
    ensure!(trust(world, "rotate --leaked")?.contains("is still trusted"));
    world.node_where("trust", "mesh", "a new token root", |node| node["status"]["trust"] != replaced)?;
    assert_eq!(Snapshot::take(world)?.accepts(&leaked)?, [true, false]);
    Ok(())
}

/// With the example in `charts/overlay-operator/docs/keys.md`.
pub(crate) fn cert_manager_issues_and_renews_the_ca(_: &World) -> Result<()> {
    let script = programs::repository().join("tests/tools/kubernetes/build");
    let built = programs::command(script).arg("cert-manager").stderr(Stdio::inherit()).output()?;
    ensure!(built.status.success(), "cert-manager cannot be built: see above");
    let folder = PathBuf::from(String::from_utf8(built.stdout)?.trim());
    let world = &start("0s")?;
    world.admin().run(&["apply", "--server-side", "-f", &folder.join("crds").canonicalize()?.to_string_lossy()])?;
    let log = world.plane.folder().join("cert-manager.log");
    let _running = Process::start("cert-manager", &folder.join("cert-manager"), &log, |command| {
        command.env("KUBECONFIG", world.admin().kubeconfig());
    })?;
    let page = fs::read_to_string(programs::repository().join("charts/overlay-operator/docs/keys.md"))?;
    let example = page.split("```").find_map(|block| block.strip_prefix("yaml").filter(|text| text.contains("isCA")));
    let example = example.context("no example")?;
    wait::until_true("its CRDs", || Ok(world.admin().apply(NAMESPACE, example).is_ok()))?;
    wait::until_true("the CA", || Ok(world.admin().get(NAMESPACE, "secret", "overlay-ca")?.is_some()))?;
    world.apply_node("trust", "mesh", SPEC)?;
    let before = phases(world, "Stable", "Stable")?;
    let first = Snapshot::take(world)?;
    ensure!(trust(world, "rotate")?.contains("let cert-manager renew it"));

    // What `cmctl renew` does.
    let renew = r#"[{"op":"add","path":"/status/conditions/-","value":{"type":"Issuing","status":"True"}}]"#;
    let patch =
        ["patch", "-n", NAMESPACE, "certificate/overlay-ca", "--subresource=status", "--type=json", "-p", renew];
    wait::until_true("the first issuance to end", || Ok(world.admin().try_run(&patch, None)?.ok))?;
    assert_eq!(phases(world, "Retiring", "Stable")?["ca"]["trusted"][1], before["ca"]["signing"]);
    let second = Snapshot::take(world)?;
    assert_eq!(
        [second.accepts(&first)?, second.accepts(&second)?, first.accepts(&second)?],
        [[true; 2], [true; 2], [false, true]]
    );
    trust(world, "drop-old --only ca")?;
    phases(world, "Stable", "Stable")?;
    assert_eq!(Snapshot::take(world)?.accepts(&first)?, [false, true]);
    Ok(())
}
