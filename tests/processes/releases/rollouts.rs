//! Today's code with the rollout states, targets and template lists of a release, and today's follower in the place of
//! its canary's.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use overlay_files::rollout::State;
use overlay_files::target::{TargetKeys, TemplateList};
use overlay_tests::local_mesh::{Mesh, one_mesh};
use overlay_tests::process::Process;
use overlay_tests::programs::{self, recorded};
use overlay_tests::wait::{self, Poll};
use overlay_tests::{objects, profile};
use serde_json::{Value, json};

const KEY: &str = "conf/settings";
const TEMPLATE_LABEL: &str = "pod-template-hash";

fn recordings() -> Result<Vec<PathBuf>> {
    Ok([recorded("rollout")?, recorded("rollout-latest")?].concat())
}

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

/// The state of the rollout, from the metadata of its stable copy.
fn saved_state(copy: &Value) -> Result<State> {
    let saved = text(&copy["annotations"]["overlay.rustyonions.io/rollout"])?;
    State::decode(saved).map_err(|error| anyhow!(error))?.context("the state counts as damaged")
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
        let mesh = Mesh::start(&one_mesh("mesh", profile::primary(), &spec))?;
        let archive = recording.join("volumes.tar.gz");
        objects::output(programs::command("tar").arg("-xpf").arg(archive).current_dir(mesh.folder()))?;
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
        let relocate = |json: &str| json.replace(r#"":"/"#, &format!(r#"":"{}/"#, folder.display()));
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
            ("OVERLAY_POD_TEMPLATE_HASH", text(&self.pod["metadata"]["labels"][TEMPLATE_LABEL])?),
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
    let mut later_members = BTreeSet::new();
    for recording in recordings()? {
        for stage in ["observing", "rolled-back"].map(|name| recording.join(name)) {
            let copy = &read(&stage.join("stable-copy.json"))?["metadata"];
            let state = saved_state(copy)?;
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
            for member in ["/failed", "/new_templates/listed", "/new_templates/latest", "/new_templates/starting"] {
                // Version 0.5 has none of these.
                if let Some(recorded) = before.pointer(member) {
                    assert_eq!(today.pointer(member), Some(recorded), "{}: {member}", stage.display());
                    later_members.insert(member);
                }
            }
        }
    }
    assert_eq!(later_members.len(), 4, "only {later_members:?} are recorded");
    Ok(())
}

/// The release's followers read the list that today's operator writes.
#[test]
fn saved_states_give_the_same_template_lists() -> Result<()> {
    for recording in recorded("rollout-latest")? {
        for stage in ["observing", "rolled-back"].map(|name| recording.join(name)) {
            let config_map = read(&stage.join("template-list.json"))?;
            let before: Value = serde_json::from_str(text(&config_map["data"][TemplateList::FILE])?)?;
            assert_eq!(items(&before["listed"]).count(), 1);
            let today = json!(saved_state(&read(&stage.join("stable-copy.json"))?["metadata"])?.template_list());
            for member in ["stable", "listed"] {
                assert_eq!(today[member], before[member], "{}: {member}", stage.display());
            }
        }
    }
    Ok(())
}

/// The mesh has no target, so only the list in the kubelet's volume tells the two templates apart.
#[test]
fn a_recorded_template_list_decides_the_first_version_of_a_pod() -> Result<()> {
    for recording in recorded("rollout-latest")? {
        let listed = read(&recording.join("pod.json"))?["metadata"]["labels"][TEMPLATE_LABEL].clone();
        for (template, expected) in [(listed, "stable\n"), (json!("unlisted"), "canary\n")] {
            let mut new_pod = Canary::restore(&recording)?;
            new_pod.pod["metadata"]["labels"][TEMPLATE_LABEL] = template;
            fs::remove_dir_all(new_pod.mesh.folder().join("files"))?;
            let mut follower = new_pod.follow()?;
            let greeting = wait::until("the first version", || {
                follower.check()?;
                Ok(new_pod.greeting().map_or_else(|_| Poll::Pending(follower.log_tail()), Poll::Ready))
            })?;
            assert_eq!(greeting, expected);
        }
    }
    Ok(())
}

#[test]
#[ignore = "takes long: tests/run releases"]
fn a_follower_obeys_recorded_targets() -> Result<()> {
    for recording in recordings()? {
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
#[ignore = "takes long: tests/run releases"]
fn a_follower_remembers_the_first_version_of_its_pod() -> Result<()> {
    for recording in recordings()? {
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
