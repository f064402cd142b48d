//! `publisher.go` and `subscriber.go` as load on the mesh: two publishers and three subscribers, each with a sidecar.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::world::{APPS, World};
use crate::programs;
use crate::wait::Poll;

/// The image of the applications.
pub const IMAGE: &str = "localhost/go-application:1";
/// The pods that publish, each on the topic with its name.
pub const PUBLISHERS: [&str; 2] = ["load-0", "load-1"];
const SUBSCRIBERS: [&str; 3] = ["reader-0", "reader-1", "reader-2"];

/// Loads the image of [`pod`].
pub fn load_image(world: &World) -> Result<()> {
    world.cluster.load(IMAGE, &[build(world, "publisher")?, build(world, "subscriber")?])
}

/// Starts the subscribers, then the publishers.
pub fn start_all(world: &World) -> Result<()> {
    load_image(world)?;
    for name in SUBSCRIBERS {
        start(world, "subscriber", name, "load-*")?;
    }
    for topic in PUBLISHERS {
        world.until("the subscribers to be there", || subscribed(world))?;
        start(world, "publisher", topic, topic)?;
    }
    Ok(())
}

/// Checks that every subscriber got every message once and in order.
pub fn check_messages(world: &World) -> Result<()> {
    for topic in PUBLISHERS {
        let last = published(world, topic)?;
        for reader in SUBSCRIBERS {
            world.until("the last message", || {
                let received = received(world, reader, topic)?;
                let behind = format!("{reader} has {:?} of {last}", received.last());
                Ok(if received.last() >= Some(&last) { Poll::Ready(()) } else { Poll::Pending(behind) })
            })?;
            let received = received(world, reader, topic)?;
            let wrong = received.windows(2).find(|pair| pair[1] != pair[0] + 1);
            ensure!(wrong.is_none() && received[0] == 1, "{reader}, {topic}: begins with {}, {wrong:?}", received[0]);
        }
    }
    Ok(())
}

/// Checks that no subscriber was told of a gap.
pub fn check_gaps(world: &World) -> Result<()> {
    for subscriber in SUBSCRIBERS {
        let text = log(world, subscriber)?;
        let gap = text.lines().find(|line| line.contains("gap: "));
        ensure!(gap.is_none(), "{subscriber}: {gap:?}");
    }
    Ok(())
}

/// Deletes the pods.
pub fn stop_all(world: &World) -> Result<()> {
    let pods = [&PUBLISHERS[..], &SUBSCRIBERS].concat().join(" ");
    world.kubectl(&format!("delete pods -n {APPS} {pods}")).map(drop)
}

/// Compiles `publisher` or `subscriber`.
pub fn build(world: &World, program: &str) -> Result<PathBuf> {
    compile(world, program, &format!("tests/src/cluster/{program}.go"))
}

/// Compiles a Go file of the repository, without libraries.
pub fn compile(world: &World, program: &str, source: &str) -> Result<PathBuf> {
    let output = world.cluster.folder().join(program);
    let source = World::file(source);
    let mut go = programs::command("go");
    let result = go.env("CGO_ENABLED", "0").args(["build", "-o"]).arg(&output).arg(source).output()?;
    ensure!(result.status.success(), "{}", String::from_utf8_lossy(&result.stderr));
    Ok(output)
}

fn start(world: &World, program: &str, name: &str, topic: &str) -> Result<()> {
    world.create_pod(APPS, &pod(program, name, topic, "0.005"))
}

/// A pod with the sidecar of the example mesh, whose publisher waits `interval` seconds after each message.
pub fn pod(program: &str, name: &str, topic: &str, interval: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": { "name": name, "labels": { "overlay.rustyonions.io/sidecar": "mesh" } },
        "spec": {
            "terminationGracePeriodSeconds": 1,
            "containers": [{
                "name": "app", "image": IMAGE, "command": [format!("/usr/bin/{program}")],
                "env": [{ "name": "TOPIC", "value": topic }, { "name": "INTERVAL", "value": interval }],
                "securityContext": {
                    "runAsNonRoot": true, "runAsUser": 1_000, "allowPrivilegeEscalation": false,
                    "capabilities": { "drop": ["ALL"] }, "seccompProfile": { "type": "RuntimeDefault" },
                },
            }],
        },
    })
}

/// A pod in which `overlay-daemon sub` of this `image` subscribes as the client `name` of `mesh`.
pub fn client_pod(mesh: &str, name: &str, topic: &str, image: &str) -> Value {
    let mut pod = pod("overlay-daemon", name, "", "");
    pod["metadata"]["labels"] = json!({ "overlay.rustyonions.io/client": mesh });
    pod["spec"]["volumes"] = json!([{ "name": "c", "secret": { "secretName": format!("{mesh}-client-{name}") } }]);
    let files = "--certificate /c/tls.crt --key /c/tls.key --ca /c/ca.crt --token-file /c/token";
    let container = &mut pod["spec"]["containers"][0];
    container["image"] = image.into();
    container["command"] =
        format!("overlay-daemon sub {topic} --connect {mesh}.{APPS}.svc:9500 {files}").split(' ').collect();
    container["volumeMounts"] = json!([{ "name": "c", "mountPath": "/c" }]);
    pod
}

fn log(world: &World, pod: &str) -> Result<String> {
    world.admin().logs(APPS, pod, "app")
}

fn subscribed(world: &World) -> Result<Poll<()>> {
    let waiting = SUBSCRIBERS.into_iter().find(|pod| !log(world, pod).is_ok_and(|text| text.contains("subscribed")));
    Ok(waiting.map_or(Poll::Ready(()), |pod| Poll::Pending(pod.to_owned())))
}

/// The number of the last message that was accepted.
pub fn published(world: &World, publisher: &str) -> Result<u64> {
    let text = log(world, publisher).unwrap_or_default(); // its container may not have started yet
    let last = text.lines().rev().find_map(|line| line.strip_prefix("published "));
    last.map_or(Ok(0), |number| number.parse().context("a number"))
}

/// The numbers of the messages on a topic, as they came.
fn received(world: &World, subscriber: &str, topic: &str) -> Result<Vec<u64>> {
    let text = log(world, subscriber)?;
    let numbers =
        text.lines().filter_map(|line| line.strip_prefix(topic)?.strip_prefix(" message ")?.split(' ').next());
    numbers.map(|number| number.parse().context("a number")).collect()
}
