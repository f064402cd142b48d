//! Applications that write values through their sidecars. The mesh is judged by the answers that they have got.

use std::collections::BTreeMap;
use std::process::Stdio;

use anyhow::{Context, Result, bail, ensure};
use overlay_tests::cluster::applications;
use overlay_tests::cluster::world::{APPS, World};
use overlay_tests::objects::output;
use overlay_tests::wait::Poll;
use serde_json::Value;

const IMAGE: &str = "localhost/value-writer:1";
const PROGRAM: &str = "value-writer";
/// The example mesh lets applications write under this prefix.
const PREFIX: &str = "flags";
/// A writer never touches a key again after so many steps.
const LAG: u64 = 5;
/// What a writer prints as the content of a deletion.
const ABSENT: &str = "-";
/// The writes that must be accepted before each check.
const MIN_ACCEPTED: usize = 50;

/// One line of a writer's log.
struct Write {
    step: u64,
    key: String,
    content: String,
    is_accepted: bool,
}

pub(crate) fn load_image(world: &World) -> Result<()> {
    world.cluster.load(IMAGE, &[applications::compile(world, PROGRAM, "tests/nodes/upgrades/values.go")?])
}

/// Starts a writer of the keys under its name. It gets the sidecar that the mesh has now.
pub(crate) fn start_writer(world: &World, name: &str) -> Result<()> {
    let mut pod = applications::pod(PROGRAM, name, &format!("{PREFIX}/{name}"), "");
    pod["spec"]["containers"][0]["image"] = IMAGE.into();
    world.create_pod(APPS, &pod)?;
    world.kubectl(&format!("wait -n {APPS} --for=condition=Ready --timeout=300s pod/{name}"))?;
    further_writes(world, name).map(drop)
}

/// Checks that the mesh still accepts the writes of `writer`, and that every daemon has all that it has accepted.
pub(crate) fn check(world: &World, writer: &str) -> Result<()> {
    let writes = further_writes(world, writer)?;
    let expected = possible_contents(&writes);
    ensure!(expected.len() > 10, "only {} keys can be judged", expected.len());
    for pod in ["mesh-0", "mesh-1", "mesh-2"] {
        // The latest writes may be on their way to this daemon.
        world.until(&format!("{pod} to have what {writer} was told"), || {
            let stored = list(world, pod, writer)?;
            let content = |key: &str| stored.get(key).map_or(ABSENT, String::as_str);
            let wrong = expected.iter().find(|(key, possible)| !possible.contains(&content(key)));
            Ok(match wrong {
                Some((key, possible)) => Poll::Pending(format!("{key} is {}, not {possible:?}", content(key))),
                None => Poll::Ready(()),
            })
        })?;
    }
    let failed = writes.iter().filter(|write| !write.is_accepted).count();
    println!(
        "       {writer}: {} keys are right after {} writes, of which {failed} failed",
        expected.len(),
        writes.len()
    );
    Ok(())
}

/// What each key may hold that its writer is done with. A write that has failed may have taken effect.
fn possible_contents(writes: &[Write]) -> BTreeMap<&str, Vec<&str>> {
    let last_step = writes.last().map_or(0, |write| write.step);
    let mut possible = BTreeMap::new();
    for write in writes {
        if write.step + LAG < last_step && write.content == "first" {
            possible.insert(write.key.as_str(), vec![ABSENT]);
        }
        let Some(contents) = possible.get_mut(write.key.as_str()) else { continue };
        if write.is_accepted {
            contents.clear();
        }
        contents.push(write.content.as_str());
    }
    possible
}

/// Waits until more writes are accepted, and returns all of them.
fn further_writes(world: &World, writer: &str) -> Result<Vec<Write>> {
    let accepted = || anyhow::Ok(writes(world, writer)?.iter().filter(|write| write.is_accepted).count());
    let before = accepted()?;
    world.until(&format!("writes of {writer}"), || {
        let more = accepted()? - before;
        Ok(if more >= MIN_ACCEPTED { Poll::Ready(()) } else { Poll::Pending(format!("{more} were accepted")) })
    })?;
    writes(world, writer)
}

fn writes(world: &World, writer: &str) -> Result<Vec<Write>> {
    let log = world.admin().logs(APPS, writer, "app")?;
    let parse = |line: &str| {
        let [step, key, content, status] = line.split(' ').collect::<Vec<_>>()[..] else { bail!("{writer}: {line}") };
        let is_accepted = status.starts_with('2');
        Ok(Write { step: step.parse()?, key: key.to_owned(), content: content.to_owned(), is_accepted })
    };
    log.lines().map(parse).collect()
}

fn list(world: &World, pod: &str, writer: &str) -> Result<BTreeMap<String, String>> {
    let mut command = world.exec(APPS, pod, &["value", "list", &format!("{PREFIX}/{writer}/*"), "-o", "json"]);
    let parse = |line: &str| {
        let value: Value = serde_json::from_str(line)?;
        let text = |member: &str| value[member].as_str().map(str::to_owned).with_context(|| format!("{pod}: {line}"));
        Ok((text("key")?, text("data")?))
    };
    output(command.stdin(Stdio::null()))?.lines().map(parse).collect()
}
