//! The objects of large values: they can be evicted once they are replaced, and the mesh notices when they are lost.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use overlay_client::{Client, ObjectName, SetOptions, ValueSet};
use overlay_tests::local_mesh::{Daemon, Mesh, kill, one_mesh};
use overlay_tests::{http, objects, profile, wait};
use rustix::process::{Signal, kill_process};
use ureq::http::Request;

use super::agent;

/// Three of these fit into a daemon.
const MODEL_BYTES: usize = 10 << 20;

/// A mesh of three daemons, and an application that may use the keys under `models/`.
struct Models {
    mesh: Mesh,
    daemons: Vec<Daemon>,
    url: String,
    token_file: PathBuf,
}

impl Models {
    fn start() -> Result<Self> {
        let spec =
            r#"replicas: 3, cache: {memory: 32Mi}, sidecar: {values: {read: ["models/*"], write: ["models/*"]}}"#;
        let mesh = Mesh::start(&one_mesh("mesh", profile::primary(), spec))?;
        let daemons = mesh.ready()?;
        let sidecar = &mesh.event("ready")?["sidecars"][0];
        let url = sidecar["url"].as_str().context("no sidecar")?.to_owned();
        let token_file = sidecar["token_file"].as_str().context("no token")?.into();
        Ok(Self { mesh, daemons, url, token_file })
    }

    /// The status and the body of the answer.
    fn send(&self, method: &str, key: &str, body: &[u8]) -> Result<(u16, Vec<u8>)> {
        let token = format!("Bearer {}", std::fs::read_to_string(&self.token_file)?.trim());
        let uri = format!("{}/values/models/{key}", self.url);
        let request = Request::builder().method(method).uri(uri).header("authorization", token);
        let mut response =
            if method == "PUT" { agent().run(request.body(body)?)? } else { agent().run(request.body(())?)? };
        Ok((response.status().as_u16(), response.body_mut().with_config().read_to_vec()?))
    }

    fn set(&self, key: &str, content: &[u8]) -> Result<()> {
        let (status, answer) = self.send("PUT", key, content)?;
        ensure!(status == 200, "{status}: {}", String::from_utf8_lossy(&answer));
        Ok(())
    }

    fn expect(&self, key: &str, content: &[u8]) -> Result<()> {
        let (status, answer) = self.send("GET", key, b"")?;
        ensure!(status == 200 && answer == content, "{key}: {status} with {} bytes", answer.len());
        Ok(())
    }

    /// Waits until `HEAD`, which reads no object, says that the key is unknown. Then setting it again must mend it.
    fn expect_loss(&self, key: &str, content: &[u8]) -> Result<()> {
        wait::until_true("the key to be unknown", || Ok(self.send("HEAD", key, b"")?.0 == 503))?;
        let (status, answer) = self.send("GET", key, b"")?;
        let answer = String::from_utf8_lossy(&answer);
        ensure!(status == 503 && answer.contains("lost"), "{status}: {answer}");
        self.set(key, content)?;
        self.expect(key, content)
    }
}

#[test]
#[ignore = "takes long: tests/run processes"]
fn replaced_contents_make_way_and_the_last_one_allows_a_rollback() -> Result<()> {
    let models = Models::start()?;
    let model = |version: u8| vec![version; MODEL_BYTES];
    let other = vec![0; 100_000];
    models.set("other", &other)?;
    let promised = objects::put(&models.daemons[0].socket, 100_001)?;
    for version in 1..=12 {
        models.set("prod", &model(version)).with_context(|| format!("version {version}"))?;
    }
    models.expect("prod", &model(12))?;
    models.set(&format!("prod?object={}", ObjectName::of(&model(11))), b"")?;
    models.expect("prod", &model(11))?;
    models.expect("other", &other)?;
    objects::get(&models.daemons[1].socket, promised)
}

#[tokio::test]
async fn the_content_of_a_write_that_has_lost_makes_way() -> Result<()> {
    let models = Models::start()?;
    let values = Client::local(&models.daemons[0].socket).values();
    let prefix = "models/*".parse()?;
    let key = "models/prod".parse()?;
    for version in 1..=5 {
        let begun = values.begin_replace(&prefix).await?;
        let mut set = ValueSet::default();
        values.add(&mut set, &key, "", &vec![version; MODEL_BYTES]).await?;
        values.set(&key, b"newer", SetOptions::default()).await?;
        values.replace(&prefix, begun, &set, SetOptions::default()).await?;
    }
    models.expect("prod", b"newer")
}

#[test]
fn a_value_whose_keepers_have_crashed_becomes_unknown_without_being_read() -> Result<()> {
    let models = Models::start()?;
    let mut content = Vec::new();
    let (_, keepers) = objects::put_at_two_daemons(&models.daemons, |attempt| {
        content = vec![attempt; 100_000];
        models.set("prod", &content)?;
        Ok(ObjectName::of(&content))
    })?;
    for daemon in &models.daemons {
        // Each daemon has the value, so that it outlasts the keepers.
        wait::until_true("the value to arrive", || {
            let list = objects::output(&mut objects::command(&daemon.socket, &["value", "list", "models/*"])?)?;
            Ok(list.contains("models/prod"))
        })?;
    }
    let processes = keepers.iter().map(|keeper| models.mesh.process_of(keeper)).collect::<Result<Vec<_>>>()?;
    // Neither may hand the object over in the moment between the two crashes.
    processes.iter().try_for_each(|process| kill_process(*process, Signal::STOP))?;
    processes.iter().try_for_each(|process| kill(*process))?;
    for (daemon, killed) in keepers.into_iter().zip(processes) {
        models.mesh.wait_for_successor(daemon, killed)?;
    }
    models.expect_loss("prod", &content)
}

#[test]
fn a_value_whose_object_is_missing_becomes_unknown_without_being_read() -> Result<()> {
    let models = Models::start()?;
    let [content, other] = [1, 2].map(|byte| vec![byte; 100_000]);
    models.set("prod", &content)?;
    models.set("other", &other)?;
    objects::lose_content(&models.daemons[0].socket, "models/prod")?;
    models.expect_loss("prod", &content)?;
    models.expect("other", &other)
}

#[test]
fn a_content_that_was_read_needs_no_daemon_again_except_as_an_object() -> Result<()> {
    let mut target = super::Target::start(profile::primary())?;
    let token = target.token()?;
    let sidecar = &target.sidecar;
    let send = |method, path: &str, body: &str, range: &str| {
        let mut response = sidecar.send(method, path, body, &[("authorization", &token), ("range", range)])?;
        anyhow::Ok((response.status().as_u16(), response.body_mut().read_to_string()?))
    };
    let mut content = String::new();
    for digits in ["0123456789", "9876543210"] {
        content = digits.repeat(10_000);
        ensure!(send("PUT", "/values/flags", &content, "")?.0 == 200);
        ensure!(send("GET", "/values/flags", "", "")? == (200, content.clone()));
    }
    target.mesh.operator.stop()?;

    ensure!(send("GET", "/values/flags", "", "")? == (200, content.clone()));
    assert_eq!(send("GET", "/values/flags", "", "bytes=11-13")?, (206, "876".to_owned()));
    assert_eq!(send("GET", "/values/flags", "", "bytes=100000-")?.0, 416);
    let object = format!("/objects/{}", ObjectName::of(content.as_bytes()));
    assert_eq!(send("GET", &object, "", "")?.0, 503);
    Ok(())
}

/// The operator restarts a single daemon whose objects are all spare.
#[test]
fn the_content_of_a_deleted_value_counts_as_spare() -> Result<()> {
    let target = super::Target::start(profile::primary())?;
    let token = target.token()?;
    let send = |method, path, body: &str| target.sidecar.send(method, path, body, &[("authorization", &token)]);
    for path in ["/values/a", "/values/b", "/values/c"] {
        ensure!(send("PUT", path, &path.repeat(10_000))?.status() == 200);
    }
    ensure!(send("DELETE", "/values/a", "")?.status() == 204);
    wait::until_true("one of three objects to be spare", || {
        let metrics = target.daemon.metrics()?;
        let counts =
            ["overlay_objects_kept_for_values", "overlay_objects_spare"].map(|name| http::metric_sum(&metrics, name));
        Ok(counts == [Some(3.0), Some(1.0)])
    })
}

/// Two daemons are full themselves, and the third finds no peer for the second copy.
#[test]
fn a_refused_version_is_told_that_both_must_fit() -> Result<()> {
    let mesh = Mesh::start(&one_mesh("mesh", profile::primary(), "replicas: 3, cache: {memory: 1Mi}"))?;
    let daemons = mesh.whole()?;
    let file = mesh.folder().join("model");
    let set = |daemon: &Daemon| {
        objects::output(objects::command(&daemon.socket, &["value", "set", "prod"])?.arg("--file").arg(&file))
    };
    objects::write_file(&file, 600_000)?;
    set(&daemons[0])?;
    objects::write_file(&file, 600_001)?;
    let mut errors = Vec::new();
    for daemon in &daemons {
        wait::until_text("prod", || objects::output(&mut objects::command(&daemon.socket, &["value", "list", "*"])?))?;
        errors.push(set(daemon).err().context("it fits")?.to_string());
    }
    ensure!(errors.iter().all(|error| error.contains("both versions must fit")), "{errors:?}");
    ensure!(errors.iter().any(|error| error.contains("no peer has room")), "{errors:?}");
    Ok(())
}

#[test]
fn the_object_of_a_value_is_marked_and_cannot_be_removed() -> Result<()> {
    let target = super::Target::start(profile::primary())?;
    let token = target.token()?;
    let send = |method, path: &str, body: &str| target.sidecar.send(method, path, body, &[("authorization", &token)]);
    let command = |arguments: &[&str]| objects::command(&target.daemon.socket, arguments);
    for (path, is_used) in [("/objects", false), ("/values/prod", true)] {
        let store = |letter: &str| {
            let content = path.to_owned() + &letter.repeat(100_000);
            ensure!(send("PUT", path, &content)?.status().is_success());
            Ok(ObjectName::of(content.as_bytes()).to_string())
        };
        let name = store("a")?;
        let listed: serde_json::Value =
            serde_json::from_str(&objects::output(&mut command(&["list", "-o", "json"])?)?)?;
        ensure!(listed["used_by_value"] == is_used, "{listed}");
        let table = objects::output(&mut command(&["list"])?)?;
        ensure!(table.contains(" value\n") == is_used, "{table}");
        let removed = command(&["remove", &name])?.output()?;
        let error = String::from_utf8_lossy(&removed.stderr);
        ensure!(error.contains("a value uses this object") == is_used && !error.contains("prod"), "{error}");
        ensure!(removed.status.success() != is_used && removed.stdout.is_empty(), "{removed:?}");
        ensure!(command(&["has", &name])?.output()?.status.success() == is_used);

        let removed = send("DELETE", &format!("/objects/{}", store("b")?), "")?;
        assert_eq!(removed.status(), if is_used { 409 } else { 204 });
    }
    Ok(())
}
