//! The chart and the programs of the previous release, with today's, on a real node. Each case has a node of its own.

mod traffic;
mod values;
mod files;
mod rollouts;

use std::fs::File;
use std::process::Stdio;

use anyhow::{Result, ensure};
use overlay_client::ObjectName;
use overlay_tests::cases::{Case, Suite};
use overlay_tests::cluster::world::{APPS, SYSTEM, World};
use overlay_tests::cluster::{applications, image};
use overlay_tests::programs::PREVIOUS_VERSION;
use overlay_tests::wait::{self, Poll};
use overlay_tests::{objects, programs};

const RELEASE: &str = "overlay-operator";
const TODAY: &str = env!("CARGO_PKG_VERSION");
/// The writers of values with the release's sidecar, and with today's.
const OLD_WRITER: &str = "old-writer";
const NEW_WRITER: &str = "new-writer";

const CASES: &[Case<()>] = &[
    ("upgrade_and_rollback_lose_nothing", |()| upgrade_and_rollback_lose_nothing()),
    ("pods_keep_their_files", |()| pods_keep_their_files()),
    ("a_recorded_rollout_goes_on_0_5", |()| a_recorded_rollout_goes_on("0.5.0")),
    ("a_recorded_rollout_goes_on_0_6", |()| a_recorded_rollout_goes_on("0.6.0")),
    ("a_recorded_rollout_goes_on_0_7", |()| a_recorded_rollout_goes_on("0.7.0")),
    ("a_recorded_rollout_goes_on_0_11", |()| a_recorded_rollout_goes_on("0.11.0")),
    ("a_recorded_rollout_goes_on_0_12", |()| a_recorded_rollout_goes_on("0.12.0")),
    ("rollouts_survive", |()| rollouts_survive()),
    ("a_held_mesh_delays_no_other", |()| a_held_mesh_delays_no_other()),
    ("pinned_daemons_work", |()| pinned_daemons_work()),
];

pub(crate) fn suite() -> Suite {
    Suite::new("upgrades", || Ok(()), CASES)
}

/// Starts a node that has the images of the previous release too. Returns it with the folder of that release's source.
fn start() -> Result<(World, String)> {
    let folder = programs::previous()?;
    let world = World::start()?;
    let mut registries = vec![image::registry_of(programs::repository())?];
    let released_registry = image::registry_of(&folder.join("source"))?;
    if !registries.contains(&released_registry) {
        // `--reuse-values` keeps the registry of the release's chart.
        world.cluster.load_ours_as(&released_registry)?;
        registries.push(released_registry);
    }
    for registry in registries {
        for program in ["overlay-operator", "overlay-daemon"] {
            world.cluster.load(&format!("{registry}/{program}:{PREVIOUS_VERSION}"), &[folder.join(program)])?;
        }
    }
    Ok((world, folder.join("source").display().to_string()))
}

fn helm(world: &World, arguments: &[&str]) -> Result<()> {
    world.cluster.helm(&[arguments, &["--namespace", SYSTEM, "--wait"]].concat()).map(drop)
}

fn upgrade(world: &World) -> Result<()> {
    helm(world, &["upgrade", RELEASE, &World::file("charts/overlay-operator"), "--reuse-values"])
}

/// Waits until all three daemons have the image with this tag, and the mesh is ready.
fn wait_for_version(world: &World, tag: &str) -> Result<()> {
    world.until(&format!("daemons of version {tag}"), || {
        let pods = world.pods(APPS, "mesh")?;
        let updated = pods.iter().filter(|pod| pod.image.contains(tag)).count();
        Ok(if updated == 3 { Poll::Ready(()) } else { Poll::Pending(format!("{pods:?}")) })
    })?;
    world.wait_ready(APPS, "mesh")
}

/// Starts a client of `auth.clients`, which subscribes to the first publisher of the applications.
fn start_client(world: &World) -> Result<()> {
    let entry = r#"{"spec":{"auth":{"clients":[{"name":"collector","subscribe":["*"]}]}}}"#;
    world.kubectl(&format!("patch overlaynode mesh -n {APPS} --type=merge -p {entry}"))?;
    world.wait_ready(APPS, "mesh")?;
    let image = format!("{}/overlay-daemon:{PREVIOUS_VERSION}", image::registry_of(programs::repository())?);
    let pod = applications::client_pod("mesh", "collector", applications::PUBLISHERS[0], &image);
    world.admin().apply(APPS, &pod.to_string())?;
    client_log_with(world, "subscribed").map(drop)
}

/// Checks that the client goes on, and has every message once and in order.
fn check_client(world: &World) -> Result<()> {
    let next = applications::published(world, applications::PUBLISHERS[0])? + 1;
    let log = client_log_with(world, &format!("message {next} "))?;
    let mut messages = log.lines().filter(|line| line.ends_with("from Go")).zip(1..);
    let wrong = messages.find(|(line, number)| *line != format!("message {number} from Go"));
    ensure!(wrong.is_none(), "the client: {wrong:?}");
    Ok(())
}

fn client_log_with(world: &World, part: &str) -> Result<String> {
    wait::until(part, || {
        let log = world.kubectl(&format!("logs -n {APPS} collector")).unwrap_or_else(|error| error.to_string());
        Ok(if log.contains(part) { Poll::Ready(log) } else { Poll::Pending(log.lines().rev().take(1).collect()) })
    })
}

/// Puts an object of several pieces, which the daemons then have to hand over from one version to the other.
fn put_object(world: &World) -> Result<ObjectName> {
    let file = world.cluster.folder().join("object");
    let name = objects::write_file(&file, 1_000_000)?;
    objects::output(world.exec(APPS, "mesh-0", &["put", "-"]).stdin(File::open(file)?))?;
    Ok(name)
}

fn check_object(world: &World, name: ObjectName) -> Result<()> {
    let got = world.exec(APPS, "mesh-1", &["get", &name.to_string()]).stdin(Stdio::null()).output()?;
    ensure!(ObjectName::of(&got.stdout) == name, "the object is lost: {}", String::from_utf8_lossy(&got.stderr));
    Ok(())
}

/// Waits until the first publisher has run for longer than the two minutes after which the daemons evict messages.
fn wait_for_full_logs(world: &World) -> Result<()> {
    world.until("the logs to be full", || {
        let pod = applications::PUBLISHERS[0];
        let log = format!("/api/v1/namespaces/{APPS}/pods/{pod}/log?container=app&limitBytes=30");
        let first = world.admin().get_raw(&log).ok();
        let recent = world.admin().get_raw(&format!("{log}&sinceSeconds=125")).ok();
        let is_full = first.as_ref().is_some_and(|first| first.len() >= 30) && recent.is_some() && first != recent;
        Ok(if is_full { Poll::Ready(()) } else { Poll::Pending(String::new()) })
    })
}

fn upgrade_and_rollback_lose_nothing() -> Result<()> {
    let (world, source) = &start()?;
    helm(world, &["install", RELEASE, &format!("{source}/charts/overlay-operator")])?;
    world.admin().run(&["apply", "-n", APPS, "-f", &format!("{source}/deploy/examples/mesh.yaml")])?;
    wait_for_version(world, PREVIOUS_VERSION)?;
    start_client(world)?;
    applications::start_all(world)?;
    wait_for_full_logs(world)?;
    let object = put_object(world)?;
    values::load_image(world)?;
    values::start_writer(world, OLD_WRITER)?;

    traffic::during(world, || {
        upgrade(world)?;
        wait_for_version(world, TODAY)?;
        values::check(world, OLD_WRITER)?;
        values::start_writer(world, NEW_WRITER)?;
        check_object(world, object)?;
        applications::check_gaps(world)?;
        check_client(world)?;
        helm(world, &["rollback", RELEASE])?;
        wait_for_version(world, PREVIOUS_VERSION)
    })?;

    check_object(world, object)?;
    values::check(world, OLD_WRITER)?;
    values::check(world, NEW_WRITER)?;
    applications::check_gaps(world)?;
    check_client(world)?;
    applications::check_messages(world)
}

/// A pod of each mix of operator and follower gets every later change, without a restart.
fn pods_keep_their_files() -> Result<()> {
    let (world, source) = &start()?;
    helm(world, &["install", RELEASE, &format!("{source}/charts/overlay-operator")])?;
    files::load_image(world)?;
    let mut pods = Vec::new();
    let mut add_pod = |name: &'static str, tag: &str| {
        world.apply_node(APPS, "mesh", &files::spec(tag))?;
        wait_for_version(world, tag)?;
        files::start_pod(world, name, tag)?;
        pods.push(name);
        files::check_change(world, &pods, name)
    };
    add_pod("released", PREVIOUS_VERSION)?;
    upgrade(world)?;
    add_pod("pinned", PREVIOUS_VERSION)?;
    add_pod("upgraded", TODAY)?;
    helm(world, &["rollback", RELEASE])?;
    add_pod("rolled-back", PREVIOUS_VERSION)
}

/// Only the objects are those of `version`. Every program is today's.
fn a_recorded_rollout_goes_on(version: &str) -> Result<()> {
    let world = &World::start()?;
    helm(world, &["install", RELEASE, &World::file("charts/overlay-operator")])?;
    let recording = programs::release(version).join("rollout");
    rollouts::check_stable_copy(world, &recording)?;
    rollouts::check_injected_manifest(world, &recording)?;
    rollouts::check_pod(world, &recording)
}

fn rollouts_survive() -> Result<()> {
    let (world, source) = &start()?;
    helm(world, &["install", RELEASE, &format!("{source}/charts/overlay-operator")])?;
    rollouts::check_running_and_failed(world, || upgrade(world))
}

/// The first mesh in the queue is one daemon with a value. It follows when it gets a second daemon.
fn a_held_mesh_delays_no_other() -> Result<()> {
    let (world, source) = &start()?;
    helm(world, &["install", RELEASE, &format!("{source}/charts/overlay-operator")])?;
    world.apply_node(APPS, "alone", "{replicas: 1}")?;
    world.apply_node(APPS, "mesh", "{replicas: 3}")?;
    world.wait_ready(APPS, "alone")?;
    wait_for_version(world, PREVIOUS_VERSION)?;
    objects::output(&mut world.exec(APPS, "alone-0", &["value", "set", "flag", "on"]))?;

    upgrade(world)?;
    wait_for_version(world, TODAY)?;
    world.wait_for_message(APPS, "alone", "Ready", "alone-0 has the only copy of values")?;
    world.kubectl(&format!("scale -n {APPS} overlaynode/alone --replicas=2"))?;
    wait::until_true("two new daemons", || {
        Ok(world.pods(APPS, "alone")?.iter().filter(|pod| pod.ready && pod.image.ends_with(TODAY)).count() == 2)
    })?;
    ensure!(objects::output(&mut world.exec(APPS, "alone-0", &["value", "get", "flag"]))? == "on");
    Ok(())
}

/// Today's operator creates a mesh of the previous release's daemons, and restarts them under load.
fn pinned_daemons_work() -> Result<()> {
    let (world, _) = &start()?;
    helm(world, &["install", RELEASE, &World::file("charts/overlay-operator")])?;
    let spec = |fanout| format!("{{image: {{tag: {PREVIOUS_VERSION}}}, gossip: {{maxHops: 8, fanout: {fanout}}}}}");
    world.apply_node(APPS, "mesh", &spec(6))?;
    wait_for_version(world, PREVIOUS_VERSION)?;
    traffic::wait_until_connected(world)?;
    traffic::during(world, || {
        world.apply_node(APPS, "mesh", &spec(4))?;
        world.wait_ready(APPS, "mesh")
    })
}
