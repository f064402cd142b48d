//! Daemons, sidecars, followers and clients of the previous release and of today's, in every mix.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use overlay_client::ObjectName;
use overlay_tests::network::Host;
use overlay_tests::process::Process;
use overlay_tests::wait::Poll;
use overlay_tests::{objects, programs};
use rustix::process::Signal;
use tempfile::TempDir;

use super::applications::Publisher;
use super::mesh::service;
use super::world::World;

mod backups;

const TOPIC: &str = "news";
/// The key that all followers follow.
const FOLLOWED_KEY: &str = "followed";
/// The time between two messages of a publisher.
const PACE: Duration = Duration::from_millis(100);
/// Objects are larger than this, and so have several pieces.
const OBJECT_BYTES: u64 = 150_000;

/// How a client reaches the mesh.
#[derive(Clone, Copy, Debug)]
enum Route {
    Sidecar(Host),
    Daemon(Host),
}

/// The `overlay-daemon` of one version, as a client.
#[derive(Clone, Copy, Debug)]
struct Client<'a> {
    program: &'a Path,
    route: Route,
}

/// The clients and followers, and what they have stored in the mesh.
struct Users<'a> {
    /// Has the clients' credentials and files.
    folder: TempDir,
    programs: [&'a Path; 2],
    /// Each version with the sidecar of each version.
    sidecar_clients: Vec<Client<'a>>,
    /// Each follower, and the file that it writes.
    followers: Vec<(Process, PathBuf)>,
    /// Each is also the content of the value `objects/NAME`.
    stored: Vec<ObjectName>,
}

impl<'a> Users<'a> {
    fn start(world: &World, programs: [&'a Path; 2], sidecars: [Host; 2]) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        world.mesh.write_client_credentials(folder.path())?;
        let mut users =
            Self { folder, programs, sidecar_clients: Vec::new(), followers: Vec::new(), stored: Vec::new() };
        for program in programs {
            for sidecar in sidecars {
                let client = Client { program, route: Route::Sidecar(sidecar) };
                users.sidecar_clients.push(client);
                users.add_follower(client)?;
            }
        }
        Ok(users)
    }

    fn add_follower(&mut self, client: Client) -> Result<()> {
        let name = format!("follower-{}", self.followers.len());
        let home = self.folder.path().join(&name);
        let file = home.join("file");
        let process = Process::start(&name, client.program, &home.with_extension("log"), |command| {
            command.args(["value", "follow", FOLLOWED_KEY, "--name", &name]).arg(&file);
            self.connect(command, client.route);
        })?;
        self.followers.push((process, file));
        Ok(())
    }

    fn connect(&self, command: &mut Command, route: Route) {
        // In this folder, the command finds no mesh of `overlay-operator local`.
        command.current_dir(self.folder.path()).env("XDG_RUNTIME_DIR", self.folder.path());
        match route {
            Route::Sidecar(host) => {
                command.env("OVERLAY_URL", format!("http://{}", service(host))).env("OVERLAY_TOKEN_FILE", "token")
            }
            Route::Daemon(host) => command.args(["--credentials", ".", "--connect", &service(host).to_string()]),
        };
    }

    fn run(&self, client: Client, arguments: &[&str]) -> Result<Vec<u8>> {
        let mut command = programs::command(client.program);
        self.connect(command.args(arguments).stdin(Stdio::null()), client.route);
        let output = command.output()?;
        ensure!(output.status.success(), "{client:?}: {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(output.stdout)
    }

    /// Each client writes, and the next one reads it. Two of them connect to `daemon`.
    fn exchange(&mut self, world: &mut World, daemon: Host) -> Result<()> {
        let mut clients = self.sidecar_clients.clone();
        clients.extend(self.programs.map(|program| Client { program, route: Route::Daemon(daemon) }));
        for (&writer, &reader) in clients.iter().zip(clients.iter().cycle().skip(1)) {
            let name =
                objects::write_file(&self.folder.path().join("object"), OBJECT_BYTES + self.stored.len() as u64)?;
            let text = name.to_string();
            self.run(writer, &["put", "object"])?;
            self.run(writer, &["value", "set", &format!("objects/{text}"), &text])?;
            let topic = format!("objects.{}", self.stored.len());
            self.run(writer, &["pub", &topic, &text])?;

            let message = self.run(reader, &["sub", &topic, "--since", "1m", "--count", "1", "--timeout", "1m"])?;
            ensure!(message.trim_ascii_end() == text.as_bytes(), "{reader:?} got the message {message:?}");
            self.expect_stored(world, reader, name)?;
            self.stored.push(name);
        }
        let round = self.stored.len() / clients.len();
        self.change_followed_file(world, clients[round % clients.len()])
    }

    fn expect_stored(&self, world: &mut World, reader: Client, name: ObjectName) -> Result<()> {
        let text = name.to_string();
        ensure!(ObjectName::of(&self.run(reader, &["get", &text])?) == name, "{reader:?} got other bytes for {name}");
        // The value may be on its way to the reader's daemon.
        world.wait_until(&format!("the value objects/{text}"), |_| {
            Ok(match self.run(reader, &["value", "get", &format!("objects/{text}")]) {
                Ok(value) if value == text.as_bytes() => Poll::Ready(()),
                other => Poll::Pending(format!("{other:?}")),
            })
        })
    }

    /// Checks that every follower applies a new version, and that its source counts all their reports.
    fn change_followed_file(&mut self, world: &mut World, source: Client) -> Result<()> {
        let text = self.stored.len().to_string();
        fs::write(self.folder.path().join("original"), &text)?;
        self.run(source, &["value", "sync", "original", FOLLOWED_KEY])?;
        for (follower, file) in &mut self.followers {
            world.wait_until(&format!("{} to have the new version", file.display()), |_| {
                follower.check()?;
                let is_applied = fs::read_to_string(&*file).is_ok_and(|found| found == text);
                Ok(if is_applied { Poll::Ready(()) } else { Poll::Pending(follower.log_tail()) })
            })?;
        }
        let expected = self.followers.len().to_string();
        self.run(source, &["value", "status", FOLLOWED_KEY, "--wait", "--expect", &expected]).map(drop)
    }
}

fn replace(world: &mut World, host: Host, program: &Path) -> Result<()> {
    world.mesh.end(host, Signal::TERM)?;
    world.mesh.set_program(host, program)?;
    world.mesh.launch(host)?;
    world.mesh.wait_until_whole()
}

/// Gives each daemon the previous release's program, and then today's again.
fn roll_back_and_upgrade(world: &mut World, users: &mut Users) -> Result<()> {
    let daemons = world.mesh.daemons;
    users.exchange(world, daemons[0])?;
    for program in users.programs {
        world.say(&format!("the daemons become {}", program.display()));
        for daemon in daemons {
            replace(world, daemon, program)?;
            users.exchange(world, daemon)?;
        }
        for (&name, &reader) in users.stored.iter().zip(users.sidecar_clients.iter().cycle()) {
            users.expect_stored(world, reader, name)?;
        }
    }
    Ok(())
}

fn keep_publishing(mut publisher: Publisher, is_stopping: &AtomicBool) -> Result<()> {
    while !is_stopping.load(Ordering::Relaxed) {
        publisher.publish()?;
        thread::park_timeout(PACE);
    }
    Ok(())
}

#[test]
#[ignore = "builds the previous release: the tier `upgrades` runs it"]
fn a_rollback_and_an_upgrade_lose_nothing_for_programs_of_both_versions() -> Result<()> {
    let previous = programs::previous()?.join("overlay-daemon");
    let today = programs::built("overlay-daemon")?;
    World::run(|world| {
        let daemons = world.mesh.daemons;
        let sidecars = [world.mesh.add_sidecar(&daemons)?, world.mesh.add_sidecar(&daemons)?];
        replace(world, sidecars[0], &previous)?;
        for sidecar in sidecars {
            world.subscribe(sidecar, &[TOPIC])?;
        }
        let mut users = Users::start(world, [&previous, &today], sidecars)?;

        let publishers = sidecars.map(|sidecar| world.publisher(sidecar, TOPIC));
        let is_stopping = &AtomicBool::new(false);
        thread::scope(|scope| {
            let threads = publishers.map(|publisher| scope.spawn(move || keep_publishing(publisher, is_stopping)));
            let result = roll_back_and_upgrade(world, &mut users);
            is_stopping.store(true, Ordering::Relaxed);
            threads.into_iter().try_for_each(|thread| thread.join().map_err(|_| anyhow!("a panic"))?).and(result)
        })?;

        for counts in world.settle()? {
            ensure!(counts.delivered >= 100 && counts.gaps == 0, "{counts:?}");
        }
        Ok(())
    })
}
