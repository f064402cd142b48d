//! Charts and programs of the released commits, with today's, on a real node. Each case has a node of its own: the
//! first two releases have the same image tag.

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
use overlay_tests::wait::{self, Poll};
use overlay_tests::{objects, programs};

const RELEASE: &str = "overlay-operator";
const TODAY: &str = env!("CARGO_PKG_VERSION");
/// The writers of values with the release's sidecar, and with today's.
const OLD_WRITER: &str = "old-writer";
const NEW_WRITER: &str = "new-writer";

/// A released commit.
struct Release {
    commit: &'static str,
    tag: &'static str,
    has_sidecars: bool,
    promises_order: bool,
    has_objects: bool,
    has_values: bool,
    /// A daemon of d5d25a3 that has just started reports gaps that aren't there.
    has_false_gaps: bool,
}

impl Release {
    fn unordered_tag(&self) -> Option<&str> {
        (!self.promises_order).then_some(self.tag)
    }
}

const FIRST: Release = Release { commit: "6432908", has_sidecars: false, promises_order: false, ..SECOND };
const SECOND: Release = Release { commit: "d5d25a3", tag: "0.1.0", has_objects: false, has_false_gaps: true, ..THIRD };
const THIRD: Release = Release {
    commit: "f467aff",
    tag: "0.2.0",
    has_sidecars: true,
    promises_order: true,
    has_objects: true,
    has_values: false,
    has_false_gaps: false,
};
const FOURTH: Release = Release { commit: "f94c602", tag: "0.3.0", has_values: true, ..THIRD };
const FIFTH: Release = Release { commit: "e0edebb", tag: "0.4.0", ..FOURTH };
const SIXTH: Release = Release { commit: "28129b68", tag: "0.5.0", ..FIFTH };
const SEVENTH: Release = Release { commit: "a2dc74e4", tag: "0.6.0", ..SIXTH };
const EIGHTH: Release = Release { commit: "d4a72918", tag: "0.7.0", ..SEVENTH };
const NINTH: Release = Release { commit: "234da0cd", tag: "0.8.0", ..EIGHTH };
const TENTH: Release = Release { commit: "ca208f0b", tag: "0.9.0", ..NINTH };
const ELEVENTH: Release = Release { commit: "bd739969", tag: "0.10.0", ..TENTH };

const CASES: &[Case<()>] = &[
    ("upgrade_and_rollback_6432908", |()| upgrade_and_rollback_lose_nothing(&FIRST)),
    ("upgrade_and_rollback_d5d25a3", |()| upgrade_and_rollback_lose_nothing(&SECOND)),
    ("upgrade_and_rollback_f467aff", |()| upgrade_and_rollback_lose_nothing(&THIRD)),
    ("upgrade_and_rollback_f94c602", |()| upgrade_and_rollback_lose_nothing(&FOURTH)),
    ("upgrade_and_rollback_e0edebb", |()| upgrade_and_rollback_lose_nothing(&FIFTH)),
    ("upgrade_and_rollback_28129b68", |()| upgrade_and_rollback_lose_nothing(&SIXTH)),
    ("upgrade_and_rollback_a2dc74e4", |()| upgrade_and_rollback_lose_nothing(&SEVENTH)),
    ("upgrade_and_rollback_d4a72918", |()| upgrade_and_rollback_lose_nothing(&EIGHTH)),
    ("upgrade_and_rollback_234da0cd", |()| upgrade_and_rollback_lose_nothing(&NINTH)),
    ("upgrade_and_rollback_ca208f0b", |()| upgrade_and_rollback_lose_nothing(&TENTH)),
    ("upgrade_and_rollback_bd739969", |()| upgrade_and_rollback_lose_nothing(&ELEVENTH)),
    ("pods_keep_their_files_e0edebb", |()| pods_keep_their_files(&FIFTH)),
    ("pods_keep_their_files_28129b68", |()| pods_keep_their_files(&SIXTH)),
    ("pods_keep_their_files_a2dc74e4", |()| pods_keep_their_files(&SEVENTH)),
    ("pods_keep_their_files_d4a72918", |()| pods_keep_their_files(&EIGHTH)),
    ("pods_keep_their_files_234da0cd", |()| pods_keep_their_files(&NINTH)),
    ("pods_keep_their_files_ca208f0b", |()| pods_keep_their_files(&TENTH)),
    ("pods_keep_their_files_bd739969", |()| pods_keep_their_files(&ELEVENTH)),
    ("a_recorded_rollout_goes_on_28129b68", |()| a_recorded_rollout_goes_on(&SIXTH)),
    ("a_recorded_rollout_goes_on_a2dc74e4", |()| a_recorded_rollout_goes_on(&SEVENTH)),
    ("a_recorded_rollout_goes_on_d4a72918", |()| a_recorded_rollout_goes_on(&EIGHTH)),
    ("rollouts_survive_28129b68", |()| rollouts_survive(&SIXTH)),
    ("rollouts_survive_a2dc74e4", |()| rollouts_survive(&SEVENTH)),
    ("rollouts_survive_d4a72918", |()| rollouts_survive(&EIGHTH)),
    ("rollouts_survive_234da0cd", |()| rollouts_survive(&NINTH)),
    ("rollouts_survive_ca208f0b", |()| rollouts_survive(&TENTH)),
    ("rollouts_survive_bd739969", |()| rollouts_survive(&ELEVENTH)),
    ("a_held_mesh_delays_no_other_f94c602", |()| a_held_mesh_delays_no_other(&FOURTH)),
    ("pinned_daemons_6432908", |()| pinned_daemons_work(&FIRST)),
    ("pinned_daemons_d5d25a3", |()| pinned_daemons_work(&SECOND)),
    ("pinned_daemons_f467aff", |()| pinned_daemons_work(&THIRD)),
    ("pinned_daemons_f94c602", |()| pinned_daemons_work(&FOURTH)),
    ("pinned_daemons_e0edebb", |()| pinned_daemons_work(&FIFTH)),
    ("pinned_daemons_28129b68", |()| pinned_daemons_work(&SIXTH)),
    ("pinned_daemons_a2dc74e4", |()| pinned_daemons_work(&SEVENTH)),
    ("pinned_daemons_d4a72918", |()| pinned_daemons_work(&EIGHTH)),
    ("pinned_daemons_234da0cd", |()| pinned_daemons_work(&NINTH)),
    ("pinned_daemons_ca208f0b", |()| pinned_daemons_work(&TENTH)),
    ("pinned_daemons_bd739969", |()| pinned_daemons_work(&ELEVENTH)),
];

pub(crate) fn suite() -> Suite {
    Suite::new("upgrades", || Ok(()), CASES)
}

/// Starts a node that has the images of `release` too. Returns it with the folder of the release's source.
fn start(release: &Release) -> Result<(World, String)> {
    let folder = programs::released(release.commit)?;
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
            world.cluster.load(&format!("{registry}/{program}:{}", release.tag), &[folder.join(program)])?;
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
fn start_client(world: &World, release: &Release) -> Result<()> {
    let entry = r#"{"spec":{"auth":{"clients":[{"name":"collector","subscribe":["*"]}]}}}"#;
    world.kubectl(&format!("patch overlaynode mesh -n {APPS} --type=merge -p {entry}"))?;
    world.wait_ready(APPS, "mesh")?;
    let image = format!("{}/overlay-daemon:{}", image::registry_of(programs::repository())?, release.tag);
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

/// While the pods are replaced, a new daemon refuses values because of the older ones. Afterwards it accepts them.
fn check_values_wait_for(world: &World, upgrade: impl FnOnce() -> Result<()>) -> Result<()> {
    let set_finalizers = |list: &str| {
        world.kubectl(&format!(r#"patch pod mesh-0 -n {APPS} --type=merge -p {{"metadata":{{"finalizers":{list}}}}}"#))
    };
    let set_value = || -> Result<(bool, String)> {
        let mut set = world.exec(APPS, "mesh-2", &["value", "set", "a", "1", "--timeout", "1s"]);
        let answer = set.stdin(Stdio::null()).output()?;
        Ok((answer.status.success(), String::from_utf8_lossy(&answer.stderr).into_owned()))
    };
    // That pod is the last to be replaced, so the upgrade can't end before the refusal is seen.
    set_finalizers(r#"["example.com/held"]"#)?;
    upgrade()?;
    world.until("a value is refused", || {
        let (is_accepted, error) = set_value()?;
        ensure!(!is_accepted, "a write was accepted before the last older daemon was replaced");
        Ok(if error.contains("one of this mesh is older") { Poll::Ready(()) } else { Poll::Pending(error) })
    })?;
    set_finalizers("null")?;
    world.until("a value is accepted", || {
        set_value().map(|(is_accepted, error)| if is_accepted { Poll::Ready(()) } else { Poll::Pending(error) })
    })
}

fn upgrade_and_rollback_lose_nothing(release: &Release) -> Result<()> {
    let (world, source) = &start(release)?;
    helm(world, &["install", RELEASE, &format!("{source}/charts/overlay-operator")])?;
    world.admin().run(&["apply", "-n", APPS, "-f", &format!("{source}/deploy/examples/mesh.yaml")])?;
    wait_for_version(world, release.tag)?;
    if release.has_sidecars {
        start_client(world, release)?;
        applications::start_all(world)?;
        // Its daemons evict after two minutes.
        world.until("the logs to be full", || {
            let pod = applications::PUBLISHERS[0];
            let log = format!("/api/v1/namespaces/{APPS}/pods/{pod}/log?container=app&limitBytes=30");
            let first = world.admin().get_raw(&log).ok();
            let recent = world.admin().get_raw(&format!("{log}&sinceSeconds=125")).ok();
            let is_full = first.as_ref().is_some_and(|first| first.len() >= 30) && recent.is_some() && first != recent;
            Ok(if is_full { Poll::Ready(()) } else { Poll::Pending(String::new()) })
        })?;
    }
    let object = release.has_objects.then(|| put_object(world)).transpose()?;
    if release.has_values {
        values::load_image(world)?;
        values::start_writer(world, OLD_WRITER)?;
    }
    traffic::during(world, release.unordered_tag(), || {
        if release.has_values {
            upgrade(world)?;
            wait_for_version(world, TODAY)?;
            values::check(world, OLD_WRITER)?;
            values::start_writer(world, NEW_WRITER)?;
        } else {
            check_values_wait_for(world, || upgrade(world))?;
            wait_for_version(world, TODAY)?;
        }
        object.map(|name| check_object(world, name)).transpose()?;
        if release.has_sidecars {
            applications::check_gaps(world)?;
            check_client(world)?;
        }
        helm(world, &["rollback", RELEASE])?;
        wait_for_version(world, release.tag)
    })?;
    object.map(|name| check_object(world, name)).transpose()?;
    if release.has_values {
        values::check(world, OLD_WRITER)?;
        values::check(world, NEW_WRITER)?;
    }
    if !release.has_false_gaps {
        applications::check_gaps(world)?;
        check_client(world)?;
    }
    if release.has_sidecars { applications::check_messages(world) } else { Ok(()) }
}

/// A pod of each mix of operator and follower gets every later change, without a restart.
fn pods_keep_their_files(release: &Release) -> Result<()> {
    let (world, source) = &start(release)?;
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
    add_pod("released", release.tag)?;
    upgrade(world)?;
    add_pod("pinned", release.tag)?;
    add_pod("upgraded", TODAY)?;
    helm(world, &["rollback", RELEASE])?;
    add_pod("rolled-back", release.tag)
}

fn a_recorded_rollout_goes_on(release: &Release) -> Result<()> {
    let (world, _) = &start(release)?;
    helm(world, &["install", RELEASE, &World::file("charts/overlay-operator")])?;
    let recording = programs::repository().join("tests/fixtures/releases").join(release.tag).join("rollout");
    rollouts::check_stable_copy(world, &recording)?;
    rollouts::check_injected_manifest(world, &recording)?;
    rollouts::check_pod(world, &recording)
}

fn rollouts_survive(release: &Release) -> Result<()> {
    let (world, source) = &start(release)?;
    helm(world, &["install", RELEASE, &format!("{source}/charts/overlay-operator")])?;
    rollouts::check_running_and_failed(world, || upgrade(world))
}

/// The first mesh in the queue is one daemon with a value. It follows when it gets a second daemon.
fn a_held_mesh_delays_no_other(release: &Release) -> Result<()> {
    let (world, source) = &start(release)?;
    helm(world, &["install", RELEASE, &format!("{source}/charts/overlay-operator")])?;
    world.apply_node(APPS, "alone", "{replicas: 1}")?;
    world.apply_node(APPS, "mesh", "{replicas: 3}")?;
    world.wait_ready(APPS, "alone")?;
    wait_for_version(world, release.tag)?;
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

/// Today's operator creates the mesh, so nothing but its daemons tells which release they are.
fn pinned_daemons_work(release: &Release) -> Result<()> {
    let (world, _) = &start(release)?;
    helm(world, &["install", RELEASE, &World::file("charts/overlay-operator")])?;
    let spec = |fanout| format!("{{image: {{tag: {}}}, gossip: {{maxHops: 8, fanout: {fanout}}}}}", release.tag);
    world.apply_node(APPS, "mesh", &spec(6))?;
    wait_for_version(world, release.tag)?;
    traffic::wait_until_connected(world)?;
    traffic::during(world, release.unordered_tag(), || {
        world.apply_node(APPS, "mesh", &spec(4))?;
        world.wait_ready(APPS, "mesh")
    })
}
