//! One instance of a program, with a folder that stands for its container.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use overlay_tests::ports::free_ports;
use overlay_tests::process::Process;
use overlay_tests::programs::built;
use overlay_tests::wait::{self, Poll};
use tempfile::TempDir;

use super::recipe::Recipe;
use super::table::{Program, Versions};
use super::volume::Files;

/// The version that no program can load.
pub(crate) const BROKEN_VERSION: u32 = 6;

pub(crate) struct Container {
    label: String,
    program: &'static Program,
    socket: PathBuf,
    pub(crate) recipe: Recipe,
    pub(crate) root: TempDir,
    pub(crate) live: PathBuf,
    pub(crate) address: SocketAddr,
}

impl Container {
    /// Its commands reach the mesh at `socket`.
    pub(crate) fn new(program: &'static Program, label: &str, socket: &Path) -> Result<Self> {
        let root = tempfile::tempdir()?;
        let [port] = free_ports()?;
        let folder = root.path().join("etc").join(program.heading.to_lowercase());
        fs::create_dir_all(&folder)?;
        fs::create_dir(root.path().join("run"))?;
        Ok(Self {
            label: format!("{} {label}", program.heading),
            program,
            socket: socket.to_owned(),
            recipe: Recipe::read(program.heading, root.path(), port)?,
            root,
            live: folder.join("live"),
            address: SocketAddr::from(([127, 0, 0, 1], port)),
        })
    }

    fn fill(&self, text: &str, version: u32) -> String {
        text.replace("{n}", &version.to_string())
            .replace("{address}", &self.address.to_string())
            .replace("{live}", &self.live.to_string_lossy())
            .replace("{run}", &self.root.path().join("run").to_string_lossy())
    }

    pub(crate) fn files(&self, version: u32) -> Files {
        let fill = |(name, content): &(&str, &str)| (self.fill(name, version), self.fill(content, version));
        let mut files: Files = self.program.files.iter().map(fill).collect();
        if version == BROKEN_VERSION
            && let Some((_, content)) = files.last_mut()
        {
            content.push_str("broken [\n");
        }
        files
    }

    /// Starts a shell command. All commands of the container share a log.
    pub(crate) fn start(&self, command: &str) -> Result<Process> {
        let daemon = built("overlay-daemon")?;
        let path = format!("{}:{}", daemon.parent().context("no folder")?.display(), std::env::var("PATH")?);
        Process::start(command, Path::new("sh"), &self.root.path().join("log"), |shell| {
            shell.arg("-c").arg(command).current_dir(self.root.path());
            shell.env_clear().env("PATH", path).env("OVERLAY_SOCKET", &self.socket);
        })
    }

    pub(crate) fn start_program(&self) -> Result<Process> {
        self.start(&format!("exec {} {}", self.recipe.program, self.fill(self.program.options, 0)))
    }

    pub(crate) fn ask(&self) -> Result<Versions> {
        (self.program.ask)(self.address, &self.live).with_context(|| self.label.clone())
    }

    /// Waits until the program has this version, and nothing of any other.
    pub(crate) fn wait_for(&self, process: &mut Process, version: u32) -> Result<()> {
        wait::until(&format!("{} to have only version {version}", self.label), || {
            process.check()?;
            Ok(match self.ask() {
                Ok(versions) if versions == [version].into() => Poll::Ready(()),
                Ok(versions) => Poll::Pending(format!("{versions:?}\n{}", process.log_tail())),
                Err(error) => Poll::Pending(format!("{error:#}\n{}", process.log_tail())),
            })
        })
    }
}
