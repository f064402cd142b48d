//! `value sync`, `follow` and `status`. Followers have what a pod has: a sidecar, two variables, and the rights to read their
//! keys and to report.

mod programs;
mod syncing;
mod containers;
mod writers;
mod following;
mod view;
mod entries;
mod reports;
mod targets;
mod lifetimes;
mod outages;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use anyhow::{Context, Result, ensure};
use overlay_client::UnverifiedClaims;
use overlay_protocol::config::Profile;
use overlay_tests::local_mesh::{Daemon, Mesh, one_mesh};
use overlay_tests::process::Process;
use overlay_tests::programs::built;
use overlay_tests::sanitizer::clear_environment;
use overlay_tests::wait::{self, Poll};
use overlay_tests::{objects, profile};
use serde_json::Value;
use tempfile::TempDir;

const FOLLOWER_RIGHTS: &str = r#"sidecar: {values: {read: ["edge/*"], write: [".overlay/reports/edge/*"]}}"#;

/// A mesh, and a folder in which all commands run.
struct Site {
    mesh: Mesh,
    daemons: Vec<Daemon>,
    sidecar_url: String,
    token_file: PathBuf,
    folder: TempDir,
}

impl Site {
    fn start(spec: &str) -> Result<Self> {
        Self::with_profile(profile::primary(), spec)
    }

    fn with_profile(profile: Profile, spec: &str) -> Result<Self> {
        let mesh = Mesh::start(&one_mesh("mesh", profile, &format!("{spec}, {FOLLOWER_RIGHTS}")))?;
        let daemons = mesh.ready()?;
        let ready = mesh.event("ready")?;
        let member = |name: &str| ready["sidecars"][0][name].as_str().context("no sidecar");
        let sidecar_url = member("url")?.to_owned();
        let token_file = member("token_file")?.into();
        Ok(Self { mesh, daemons, sidecar_url, token_file, folder: tempfile::tempdir()? })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Writes a file, and the folders above it.
    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> Result<()> {
        let path = self.path(name);
        fs::create_dir_all(path.parent().context("no folder")?)?;
        Ok(fs::write(path, content)?)
    }

    fn read(&self, name: &str) -> Result<String> {
        fs::read_to_string(self.path(name)).with_context(|| name.to_owned())
    }

    fn wait_for_file(&self, name: &str, content: &str) -> Result<()> {
        wait::until(name, || {
            let found = self.read(name).unwrap_or_else(|error| format!("{error:#}"));
            Ok(if found == content { Poll::Ready(()) } else { Poll::Pending(format!("{found:.200}")) })
        })
    }

    /// `overlay-daemon value WORDS`, with all rights.
    fn value(&self, words: &str) -> Result<Command> {
        let arguments: Vec<&str> = ["value"].into_iter().chain(words.split(' ')).collect();
        // The option for the socket must come before a program and its arguments.
        let own_count = arguments.iter().position(|word| *word == "--").unwrap_or(arguments.len());
        let (own, program) = arguments.split_at(own_count);
        let mut command = objects::command(&self.daemons[0].socket, own)?;
        command.args(program).current_dir(self.folder.path());
        Ok(command)
    }

    /// The output of a command that must succeed.
    fn run(&self, words: &str) -> Result<String> {
        objects::output(&mut self.value(words)?).with_context(|| words.to_owned())
    }

    /// Both outputs of a command that must fail with the exit code 1.
    fn fail(&self, words: &str) -> Result<String> {
        failure(&self.value(words)?.output()?)
    }

    /// The errors of a follower that must exit with 75.
    fn leave_old_files(&self, words: &str) -> Result<String> {
        let output = self.value(words)?.output()?;
        ensure!(output.status.code() == Some(75), "{words}: {output:?}");
        Ok(String::from_utf8(output.stderr)?)
    }

    /// A command must give up for this reason. It is run again if its time was too short to get an answer.
    fn time_out(&self, words: &str, reason: &str) -> Result<()> {
        wait::until_text(reason, || self.fail(&format!("{words} --timeout 1s")))
    }

    /// Starts a command that has all rights.
    fn spawn(&self, log: &str, words: &str) -> Result<Process> {
        let command = self.value(words)?;
        Process::start(log, command.get_program().as_ref(), &self.path(&format!("{log}.log")), |process| {
            process.args(command.get_args()).current_dir(self.folder.path());
        })
    }

    /// Gives a command the environment of an application's pod.
    fn in_pod<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        clear_environment(command).env("PATH", "/usr/bin:/usr/sbin:/bin").current_dir(self.folder.path());
        command.env("OVERLAY_URL", &self.sidecar_url).env("OVERLAY_TOKEN_FILE", &self.token_file)
    }

    /// Starts a follower that keeps `NAME/live`, and runs in the folder `NAME`.
    fn follow(&self, name: &str, key: &str, options: &[&str]) -> Result<Process> {
        self.follow_into(name, key, "live", options)
    }

    fn follow_into(&self, name: &str, key: &str, path: &str, options: &[&str]) -> Result<Process> {
        fs::create_dir_all(self.path(name))?;
        Process::start(name, &built("overlay-daemon")?, &self.path(&format!("{name}.log")), |command| {
            self.in_pod(command).current_dir(self.path(name));
            command.args(["value", "follow", key, path, "--name", name]).args(options);
        })
    }

    /// Writes the file `token`, for the socket and with these rights.
    fn create_token(&self, rights: [&str; 2]) -> Result<()> {
        let mut create = overlay_tests::programs::operator()?;
        create.args(["token", "create"]).args(rights).arg("--file").arg(self.mesh.folder().join("mesh.yaml"));
        self.write("token", objects::output(create.env("XDG_RUNTIME_DIR", self.mesh.folder()))?)
    }

    /// Starts a sidecar beside the mesh's own, which a test can kill or start late.
    fn start_sidecar(&self, log: &str, address: &str) -> Result<Process> {
        let identity = UnverifiedClaims::of(&fs::read(&self.token_file)?).aud.context("no audience")?;
        Process::start(log, &built("overlay-daemon")?, &self.path(&format!("{log}.log")), |command| {
            command.args(["sidecar", "--listen", address, "--identity", identity.as_str()]);
            command.args(self.daemons.iter().map(|daemon| format!("--connect={}", daemon.address)));
            for (option, file) in [("--certificate", "tls.crt"), ("--key", "tls.key"), ("--ca", "ca.crt")] {
                command.arg(option).arg(self.token_file.with_file_name(file));
            }
        })
    }

    fn status(&self, key: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.run(&format!("status {key} -o json"))?)?)
    }

    /// Waits until the status of a key has so many followers in a state, and no others.
    fn wait_for_followers(&self, key: &str, state: &str, count: usize) -> Result<Value> {
        wait::until(&format!("{count} followers of {key} that are {state}"), || {
            let status = self.status(key).unwrap_or_else(|error| format!("{error:#}").into());
            let is_reached = status[state] == count && status["followers"].as_array().map(Vec::len) == Some(count);
            Ok(if is_reached { Poll::Ready(status) } else { Poll::Pending(status.to_string()) })
        })
    }
}

fn failure(output: &Output) -> Result<String> {
    let text = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned();
    ensure!(output.status.code() == Some(1), "{}: {text}", output.status);
    Ok(text)
}

fn wait_for_log(process: &Process, text: &str) -> Result<()> {
    wait::until(text, || {
        Ok(if process.log().contains(text) { Poll::Ready(()) } else { Poll::Pending(process.log_tail()) })
    })
}

/// The names in a folder that a program sees, in order.
fn visible_names(folder: &Path) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(folder)? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.retain(|name| !name.starts_with(".."));
    names.sort();
    Ok(names)
}
