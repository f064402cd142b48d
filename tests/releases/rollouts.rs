//! Today's code with the rollout states and targets of a release, and today's follower in the place of its canary's.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, anyhow};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use overlay_core::config::Profile;
use overlay_files::rollout::State;
use overlay_files::target::TargetKeys;
use overlay_tests::local_mesh::{Mesh, one_mesh};
use overlay_tests::objects;
use overlay_tests::process::Process;
use overlay_tests::programs::{self, recorded};
use overlay_tests::wait::{self, Poll};
use serde_json::{Value, json};

const KEY: &str = "conf/settings";

fn read(file: &Path) -> Result<Value> {
    serde_json::from_slice(&fs::read(file)?).with_context(|| file.display().to_string())
}

fn text(value: &Value) -> Result<&str> {
    value.as_str().with_context(|| format!("{value} is no string"))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn target_keys() -> Result<TargetKeys> {
    TargetKeys::of(KEY).context("no keys")
}

/// The value that the mesh had for a key at one stage of the rollout.
fn recorded_value(stage: &Path, key: &str) -> Result<Value> {
    let values = read(&stage.join("values.json"))?;
    items(&values).find(|value| value["key"] == key).cloned().with_context(|| format!("{key} is not recorded"))
}

/// A mesh without a source, so that only the test writes targets. Its folder has the volumes of the recorded pod.
struct Canary {
    mesh: Mesh,
    socket: PathBuf,
    pod: Value,
}

impl Canary {
    fn restore(recording: &Path) -> Result<Self> {
        let values = json!({ "read": [KEY, target_keys()?.both], "write": [".overlay/reports/app/*"] });
        let spec = format!("replicas: 1, sidecar: {{applications: [{{serviceAccount: app, values: {values}}}]}}");
        let mesh = Mesh::start(&one_mesh("mesh", Profile::Micronode, &spec))?;
        let archive = recording.join("volumes.tar.gz");
        objects::output(Command::new("tar").arg("-xpf").arg(archive).current_dir(mesh.folder()))?;
        let socket = mesh.ready()?.swap_remove(0).socket;
        let canary = Self { mesh, socket, pod: read(&recording.join("pod.json"))? };
        for key in [KEY, target_keys()?.new_version.as_str()] {
            canary.set(&recorded_value(&recording.join("observing"), key)?)?;
        }
        Ok(canary)
    }

    fn run(&self, arguments: &[&str]) -> Result<String> {
        objects::output(objects::command(&self.socket, arguments)?.current_dir(self.mesh.folder()))
    }

    fn set(&self, value: &Value) -> Result<()> {
        let content = match value["data_base64"].as_str() {
            Some(encoded) => STANDARD.decode(encoded)?,
            None => value["data"].to_string().into_bytes(),
        };
        fs::write(self.mesh.folder().join("value"), content)?;
        let content_type = text(&value["content_type"])?;
        self.run(&["value", "set", text(&value["key"])?, "--file", "value", "--content-type", content_type]).map(drop)
    }

    fn name(&self) -> Result<&str> {
        text(&self.pod["metadata"]["name"])
    }

    /// Starts today's follower with the pod's command line and takeovers.
    fn follow(&self) -> Result<Process> {
        let folder = self.mesh.folder();
        let relocate = |json: &str| json.replace(r#""path":"/"#, &format!(r#""path":"{}/"#, folder.display()));
        let container = &self.pod["spec"]["initContainers"][1];
        let mut arguments = Vec::new();
        for word in items(&container["command"]).skip(1) {
            let word = text(word)?;
            arguments.push(relocate(if word.starts_with("$(") { self.name()? } else { word }));
        }
        let takeovers = items(&container["env"]).find(|variable| variable["name"] == "OVERLAY_TAKEOVERS");
        let takeovers = relocate(text(&takeovers.context("no takeovers")?["value"])?);
        let sidecar = &self.mesh.event("ready")?["sidecars"][0];
        let variables = [
            ("OVERLAY_TAKEOVERS", takeovers.as_str()),
            ("OVERLAY_URL", text(&sidecar["url"])?),
            ("OVERLAY_TOKEN_FILE", text(&sidecar["token_file"])?),
        ];
        Process::start("the follower", &programs::built("overlay-daemon")?, &folder.join("follower.log"), |command| {
            command.args(arguments).envs(variables);
        })
    }

    fn greeting(&self) -> Result<String> {
        Ok(fs::read_to_string(self.mesh.folder().join("files/0/live/greeting.txt"))?)
    }
}

/// An operator takes a state that it cannot read for a damaged one, and would try a failed version again.
#[test]
fn saved_states_give_the_same_targets() -> Result<()> {
    for recording in recorded("rollout")? {
        for stage in ["observing", "rolled-back"].map(|name| recording.join(name)) {
            let copy = &read(&stage.join("stable-copy.json"))?["metadata"];
            let saved = text(&copy["annotations"]["overlay.rustyonions.io/rollout"])?;
            let state = State::decode(saved).map_err(|error| anyhow!(error))?.context("the state counts as damaged")?;
            let status = &read(&stage.join("overlaynode.json"))?["status"]["configMaps"][0]["rollout"];
            assert_eq!(json!(state.stable()), status["stable"]);
            assert_eq!(json!(state.new_version()), status["candidate"]);
            assert_eq!(json!(state.step()), status["step"]);

            // The release's followers read today's targets, which may have more members.
            let today = json!(state.target(text(&copy["name"])?));
            let before = &recorded_value(&stage, target_keys()?.target.as_str())?["data"];
            for member in ["/format", "/content", "/original", "/candidate/content", "/candidate/chosen"] {
                assert_eq!(today.pointer(member), before.pointer(member), "{}: {member}", stage.display());
            }
        }
    }
    Ok(())
}

#[test]
fn a_follower_obeys_recorded_targets() -> Result<()> {
    for recording in recorded("rollout")? {
        let canary = Canary::restore(&recording)?;
        let mut follower = canary.follow()?;
        for (stage, expected) in [("rolled-back", "stable\n"), ("observing", "canary\n")] {
            let target = recorded_value(&recording.join(stage), target_keys()?.target.as_str())?;
            wait::until(&format!("the target of the stage {stage} to be obeyed"), || {
                follower.check()?;
                // A follower ignores a target from before its watch.
                canary.set(&target)?;
                let is_obeyed = canary.greeting().is_ok_and(|greeting| greeting == expected);
                Ok(if is_obeyed { Poll::Ready(()) } else { Poll::Pending(follower.log_tail()) })
            })?;
        }
    }
    Ok(())
}

/// Neither the mesh nor the kubelet's volume still has that version, so the follower knows it from its state folder.
#[test]
fn a_follower_remembers_the_first_version_of_its_pod() -> Result<()> {
    for recording in recorded("rollout")? {
        let canary = Canary::restore(&recording)?;
        let mut follower = canary.follow()?;
        let today = wait::until("a report with the first version", || {
            follower.check()?;
            let line = canary.run(&["value", "list", &overlay_files::report_keys(), "-o", "json"])?;
            let report: Value = serde_json::from_str(&line).unwrap_or_default();
            Ok(if report["data"]["initial"].is_string() {
                Poll::Ready(report)
            } else {
                Poll::Pending(follower.log_tail())
            })
        })?;
        let stage = recording.join("observing");
        let values = read(&stage.join("values.json"))?;
        let name = canary.name()?;
        let before = items(&values).find(|value| value["key"].to_string().contains(name)).context("no report")?;
        let target = recorded_value(&stage, target_keys()?.target.as_str())?;
        assert_ne!(before["data"]["initial"], target["data"]["content"]);
        assert_eq!(today["data"]["initial"], before["data"]["initial"]);
    }
    Ok(())
}
