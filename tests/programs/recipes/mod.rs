//! Unchanged programs with the recipes of the manual. Each runs twice: beside a follower, and on a folder that is switched as
//! the kubelet does it. The tests ask the programs what they have loaded.

mod recipe;
mod volume;
mod table;
mod container;

use std::fs::File;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use overlay_protocol::config::Profile;
use overlay_tests::cases::{Case, Suite};
use overlay_tests::local_mesh::{Mesh, one_mesh};
use overlay_tests::objects;
use overlay_tests::process::Process;
use overlay_tests::wait::{self, Poll};
use rustix::fs::{CWD, Mode, OFlags, mkfifoat, open};
use serde_json::Value;

use container::{BROKEN_VERSION, Container};
use table::{LAST_VERSION, Program};

const CASES: &[Case<()>] = &[
    ("traefik", |()| run(&table::TRAEFIK)),
    ("oauth2_proxy", |()| run(&table::OAUTH2_PROXY)),
    ("prometheus", |()| run(&table::PROMETHEUS)),
    ("nginx", |()| run(&table::NGINX)),
    ("haproxy", |()| run(&table::HAPROXY)),
    ("haproxy_gets_a_change_that_comes_during_a_reload", |()| haproxy_gets_a_change_that_comes_during_a_reload()),
];

pub(crate) fn suite() -> Suite {
    Suite::new("recipes", || Ok(()), CASES)
}

/// HAProxy ignores its signal during a reload. One of its lists is a named pipe here, so the test decides when that ends.
fn haproxy_gets_a_change_that_comes_during_a_reload() -> Result<()> {
    let mesh = Mesh::start(&one_mesh("mesh", Profile::Micronode, "replicas: 1"))?;
    let mut pair = Pair::start(&table::HAPROXY, mesh.ready()?.remove(0).socket)?;
    let pipe = pair.ours.root.path().join("pipe");
    mkfifoat(CWD, &pipe, Mode::RUSR | Mode::WUSR)?;
    let mut files = pair.ours.files(1);
    let (_, config) = files.last_mut().context("no configuration")?;
    config.push_str(&format!("acl slow path -f {}\n", pipe.display()));

    let content = pair.key.sync(&files)?;
    let check = await_reader(&pipe)?;
    drop(check);
    pair.key.wait_for(&content, "applied")?;

    let reload = await_reader(&pipe)?;
    pair.key.sync(&pair.ours.files(2))?;
    wait::until_true("the next version's files", || Ok(pair.ours.live.join("only2.list").exists()))?;
    drop(reload);
    pair.ours.wait_for(&mut pair.our_program, 2)
}

/// Opens a named pipe once a program reads from it. That program is blocked until the result is dropped.
fn await_reader(pipe: &Path) -> Result<OwnedFd> {
    wait::until("a reader of the pipe", || {
        Ok(match open(pipe, OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty()) {
            Ok(writer) => Poll::Ready(writer),
            Err(error) => Poll::Pending(error.to_string()),
        })
    })
}

fn run(program: &'static Program) -> Result<()> {
    let mesh = Mesh::start(&one_mesh("mesh", Profile::Micronode, "replicas: 1"))?;
    let mut pair = Pair::start(program, mesh.ready()?.remove(0).socket)?;
    for version in 1..BROKEN_VERSION {
        pair.change(version)?;
    }
    pair.break_files()?;
    pair.change(BROKEN_VERSION + 1)?;
    pair.change_with_a_slow_check(LAST_VERSION)
}

/// The key that a recipe follows.
struct Key {
    name: String,
    socket: PathBuf,
}

impl Key {
    /// Returns the name of the content.
    fn sync(&self, files: &volume::Files) -> Result<String> {
        let folder = tempfile::tempdir()?;
        volume::write(folder.path(), files)?;
        let mut sync = objects::command(&self.socket, &["value", "sync", ".", &self.name])?;
        Ok(objects::output(sync.current_dir(folder.path()))?.trim().to_owned())
    }

    fn wait_for(&self, content: &str, state: &str) -> Result<()> {
        wait::until(&format!("{} to be {state}", self.name), || {
            let mut command = objects::command(&self.socket, &["value", "status", &self.name, "-o", "json"])?;
            let status: Value = serde_json::from_str(&objects::output(&mut command)?)?;
            let is_reached = status["content"] == content && status[state] == 1;
            Ok(if is_reached { Poll::Ready(()) } else { Poll::Pending(status.to_string()) })
        })
    }
}

/// A program beside a follower, and the same program on a volume.
struct Pair {
    // Fields drop in this order: the processes end before their files are removed.
    follower: Process,
    our_program: Process,
    their_program: Process,
    ours: Container,
    theirs: Container,
    program: &'static Program,
    key: Key,
}

impl Pair {
    fn start(program: &'static Program, socket: PathBuf) -> Result<Self> {
        let theirs = Container::new(program, "on a volume", &socket)?;
        volume::switch(&theirs.live, 0, &theirs.files(0))?;
        let mut their_program = theirs.start_program()?;
        theirs.wait_for(&mut their_program, 0)?;

        let ours = Container::new(program, "beside a follower", &socket)?;
        let key = Key { name: format!("conf/{}", program.heading.to_lowercase()), socket };
        let content = key.sync(&ours.files(0))?;
        let mut once = ours.start(&format!("exec {}", ours.recipe.follower_once()))?;
        ensure!(once.wait()?.success(), "{}", once.log());
        let mut our_program = ours.start_program()?;
        ours.wait_for(&mut our_program, 0)?;
        let follower = ours.start(&format!("exec {}", ours.recipe.follower))?;
        key.wait_for(&content, "applied")?;
        Ok(Self { follower, our_program, their_program, ours, theirs, program, key })
    }

    /// Gives both programs a version, and waits until the follower reports this state.
    fn deliver(&self, version: u32, state: &str) -> Result<()> {
        volume::switch(&self.theirs.live, version, &self.theirs.files(version))?;
        self.theirs.start(&self.theirs.recipe.reload())?.wait()?;
        let content = self.key.sync(&self.ours.files(version))?;
        self.key.wait_for(&content, state)
    }

    fn change(&mut self, version: u32) -> Result<()> {
        self.deliver(version, "applied")?;
        self.theirs.wait_for(&mut self.their_program, version)?;
        self.ours.wait_for(&mut self.our_program, version)
    }

    fn break_files(&mut self) -> Result<()> {
        let good = BROKEN_VERSION - 1;
        let state = &self.ours.recipe.state_if_broken;
        self.deliver(BROKEN_VERSION, state)?;
        self.wait_for_complaint(&self.their_program)?;
        if state == "applied" {
            self.wait_for_complaint(&self.our_program)?;
        }
        // On a volume, nginx serves the new pages with its old configuration.
        wait::until_true("the good version on the volume", || {
            Ok(self.theirs.ask().is_ok_and(|it| it.contains(&good)))
        })?;
        self.ours.wait_for(&mut self.our_program, good)
    }

    fn wait_for_complaint(&self, process: &Process) -> Result<()> {
        let complaint = self.program.complaint;
        wait::until(complaint, || {
            Ok(if process.log().contains(complaint) { Poll::Ready(()) } else { Poll::Pending(process.log_tail()) })
        })
    }

    /// The program has nothing of a candidate while the check waits for a lock.
    fn change_with_a_slow_check(&mut self, version: u32) -> Result<()> {
        let ours = &self.ours;
        self.follower.stop()?;
        let gate = File::create(ours.root.path().join("gate"))?;
        gate.lock()?;
        let content = self.key.sync(&ours.files(version))?;
        let follower = ours.recipe.follower_with_check("touch checking; flock gate true");
        self.follower = ours.start(&format!("exec {follower} --command-timeout 1h"))?;
        wait::until_true("the check", || Ok(ours.root.path().join("checking").exists()))?;
        if let Some(rescan) = self.program.rescan {
            rescan(ours.address, &ours.live)?;
        }
        ours.wait_for(&mut self.our_program, version - 1)?;

        gate.unlock()?;
        self.key.wait_for(&content, "applied")?;
        ours.wait_for(&mut self.our_program, version)
    }
}
