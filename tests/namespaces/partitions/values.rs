//! The example `deploy/examples/revocations`, while daemons are killed, the network is cut and the whole mesh restarts.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_tests::network::Host;
use overlay_tests::process::Process;
use overlay_tests::wait::Poll;
use overlay_tests::{http, programs};
use rustix::process::Signal;
use serde_json::{Map, Value};
use tempfile::TempDir;

use super::checker::CURRENT_WITHIN;
use super::mesh::service;
use super::world::World;

const KEYS: usize = 1_000;

/// The source of the list, and its replicas.
struct Revocations {
    python: PathBuf,
    replicas: Vec<Process>,
    folder: TempDir,
    sidecar: Host,
    /// When each key was first accepted.
    accepted: Vec<Duration>,
    /// How often a replica that trusted its list was compared with keys that it had to have.
    checks: usize,
}

/// Whether a replica trusts its list, and the keys that it has reported.
fn state(replica: &Process) -> (bool, BTreeSet<usize>) {
    let log = replica.log();
    // The log also has the library's warnings.
    let is_report = |line: &&str| line.starts_with("trusted ") || line.starts_with("untrusted ");
    let lines: Vec<&str> = log[..log.rfind('\n').unwrap_or(0)].lines().filter(is_report).collect();
    let words = lines.iter().flat_map(|line| line.split(' '));
    let keys: BTreeSet<_> = words.filter_map(|word| word.strip_prefix("revoked/")?.parse().ok()).collect();
    // Its own count shows that it has dropped none of them.
    (lines.last().is_some_and(|line| line.starts_with(&format!("trusted {} ", keys.len()))), keys)
}

impl Revocations {
    fn add_replica(&mut self, world: &mut World, daemons: &[Host]) -> Result<()> {
        let sidecar = world.mesh.add_sidecar(daemons)?;
        let log = self.folder.path().join(self.replicas.len().to_string());
        let replica = world.mesh.network.start(sidecar, "replica", &self.python, &log, |command| {
            command.arg(programs::repository().join("deploy/examples/revocations/replica.py"));
            command.envs(programs::python_library());
            command.env("OVERLAY_URL", format!("http://{}", service(sidecar)));
            command.env("OVERLAY_TOKEN_FILE", self.folder.path().join("token"));
        })?;
        self.replicas.push(replica);
        Ok(())
    }

    /// No replica trusts its list without a key that was accepted long enough ago.
    fn check(&mut self, world: &World) -> Result<()> {
        let due = self.accepted.partition_point(|at| *at + CURRENT_WITHIN < world.now());
        for (index, replica) in self.replicas.iter_mut().enumerate() {
            replica.check()?;
            let (is_trusted, keys) = state(replica);
            let missing = (0..due).find(|key| is_trusted && !keys.contains(key));
            ensure!(missing.is_none(), "replica {index} trusts its list without {missing:?}: {}", replica.log_tail());
            self.checks += usize::from(is_trusted && due > 0);
        }
        Ok(())
    }

    /// Revokes the next ten keys if there are fewer than `count`, or fills the list if it is unknown.
    fn act(&mut self, world: &World, count: usize) -> Result<()> {
        let send = |path: &str, keys: std::ops::Range<usize>| {
            let body: Map<_, _> = keys.map(|key| (format!("revoked/{key}"), Value::Bool(true))).collect();
            http::post(service(self.sidecar), path, &world.mesh.token, &Value::Object(body).to_string())
        };
        let answer = http::get_with(service(self.sidecar), "/values/revoked/none", &world.mesh.token)?;
        let known = self.accepted.len();
        if answer.body.contains("until their source fills them") {
            send("/values?complete=revoked/*", 0..known)?;
        } else if known < count && send("/values", known..known + 10)?.status == 200 {
            self.accepted.extend([world.now(); 10]);
        }
        Ok(())
    }

    /// Goes on until there are so many keys, and the replicas are as `is_done` wants them.
    fn run(&mut self, world: &mut World, count: usize, is_done: impl Fn(&[(bool, usize)]) -> bool) -> Result<()> {
        world.wait_until(&format!("{count} keys"), |world| {
            self.check(world)?;
            self.act(world, count)?;
            let states: Vec<_> =
                self.replicas.iter().map(state).map(|(is_trusted, keys)| (is_trusted, keys.len())).collect();
            let is_ready = self.accepted.len() >= count && is_done(&states);
            Ok(if is_ready { Poll::Ready(()) } else { Poll::Pending(format!("{}: {states:?}", self.accepted.len())) })
        })
    }

    /// Keeps checking until every key so far is one that a replica must have.
    fn age(&mut self, world: &mut World) -> Result<()> {
        let until = world.now() + CURRENT_WITHIN + Duration::from_secs(1);
        world.wait_until_true("the keys to age", |world| self.check(world).map(|()| world.now() > until))
    }
}

#[test]
fn no_replica_trusts_its_list_without_a_revoked_key() -> Result<()> {
    // No package can be installed from within the test's network.
    let python = programs::python()?;
    World::run(|world| {
        let all @ [a, b, c, d, e] = world.mesh.daemons;
        let folder = tempfile::tempdir()?;
        let sidecar = world.mesh.add_sidecar(&[a, b])?;
        fs::write(folder.path().join("token"), &world.mesh.token)?;
        let mut list = Revocations { python, replicas: Vec::new(), folder, sidecar, accepted: Vec::new(), checks: 0 };
        let have = |count: usize| move |states: &[(bool, usize)]| states.iter().all(|state| *state == (true, count));
        list.add_replica(world, &all)?;
        list.add_replica(world, &[c, d, e])?;
        list.run(world, 200, have(200))?;

        for (daemon, count) in [(a, 300), (d, 400)] {
            world.say("a daemon is killed");
            world.mesh.end(daemon, Signal::KILL)?;
            list.run(world, count, have(count))?;
            world.mesh.launch(daemon)?;
            world.mesh.wait_until_whole()?;
        }

        world.say("the source's daemons are cut off, and a replica starts on the other side");
        world.mesh.network.cut(&[a, b], &[c, d, e])?;
        list.add_replica(world, &[e])?;
        list.run(world, 600, |states| states[1..] == [(false, 400); 2])?;
        list.age(world)?;
        world.mesh.network.heal()?;
        list.run(world, 700, have(700))?;

        world.say("the whole mesh restarts, and another replica starts before the source has filled it");
        all.into_iter().try_for_each(|daemon| world.mesh.end(daemon, Signal::KILL))?;
        all.into_iter().try_for_each(|daemon| world.mesh.launch(daemon))?;
        list.add_replica(world, &all)?;
        list.age(world)?;
        let states: Vec<_> =
            list.replicas.iter().map(state).map(|(is_trusted, keys)| (is_trusted, keys.len())).collect();
        ensure!(states == [(false, 700), (false, 700), (false, 700), (false, 0)], "{states:?}");
        list.run(world, KEYS, have(KEYS))?;
        list.add_replica(world, &[c])?;
        list.run(world, KEYS, have(KEYS))?;
        ensure!(list.checks >= 10, "only {} lists were checked", list.checks);
        Ok(())
    })
}
