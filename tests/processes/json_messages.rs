//! `pub --json`, the encodings that `pub` reads, and the packs that `sub` unpacks.

use std::fs;
use std::path::PathBuf;
use std::process::Output;

use anyhow::{Context, Result, ensure};
use overlay_tests::local_mesh::{Mesh, one_mesh};
use overlay_tests::{objects, profile};
use serde_json::{Value, json};

const PACK: &str = "application/vnd.rustyonions.overlay.pack+json";

struct Commands {
    mesh: Mesh,
    socket: PathBuf,
}

impl Commands {
    fn start() -> Result<Self> {
        let mesh = Mesh::start(&one_mesh("one", profile::primary(), "replicas: 1"))?;
        let socket = mesh.ready()?.remove(0).socket;
        Ok(Self { mesh, socket })
    }

    /// Publishes the content from a file, on the topic `news`.
    fn publish(&self, content: impl AsRef<[u8]>, options: &[&str]) -> Result<Output> {
        let file = self.mesh.folder().join("input");
        fs::write(&file, content)?;
        Ok(objects::command(&self.socket, &["pub", "news"])?.args(options).arg("--file").arg(file).output()?)
    }

    fn history(&self, options: &str) -> Result<String> {
        let arguments = ["sub", "news", "--since", "1h", "--timeout", "60s"];
        objects::output(objects::command(&self.socket, &arguments)?.args(options.split(' ')))
    }

    fn json_history(&self, options: &str) -> Result<Vec<Value>> {
        let text = self.history(&format!("{options} --output json"))?;
        let lines: Vec<Value> = text.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
        // The mesh is younger than the requested history, so a gap comes first.
        Ok(lines.into_iter().filter(|line| line.get("gap").is_none()).collect())
    }
}

#[test]
fn pub_publishes_only_valid_json_and_sets_its_type() -> Result<()> {
    let commands = Commands::start()?;
    for (content, options, error) in [
        ("on", &["--json"][..], "the message: not valid JSON"),
        ("{\"order\": 7}\non\nfalse\n", &["--json", "--lines"], "line 2: not valid JSON"),
    ] {
        let output = commands.publish(content, options)?;
        let stderr = String::from_utf8(output.stderr)?;
        ensure!(output.status.code() == Some(1) && stderr.contains(error), "{stderr}");
    }
    let messages = commands.json_history("--count 2")?;
    let payloads: Vec<_> = messages.iter().map(|message| &message["payload"]).collect();
    ensure!(payloads == ["{\"order\": 7}", "false"], "{messages:?}");
    ensure!(messages.iter().all(|message| message["headers"]["content-type"] == "application/json"), "{messages:?}");
    Ok(())
}

#[test]
fn pub_decodes_lines_and_json_by_their_mark_and_keeps_other_bytes() -> Result<()> {
    let commands = Commands::start()?;
    let utf16 = |text: &str| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
    let cut_short = [utf16("c\n"), b"d".to_vec()].concat();
    for (content, options, ids, error) in [
        (utf16("[\"é\"]"), &["--json"][..], 1, None),
        (utf16("aĊ\r\nb\n"), &["--lines"], 2, None),
        (cut_short, &["--lines"], 1, Some("line 2: not valid UTF-16LE")),
        (b"caf\xe9\n".to_vec(), &["--lines"], 1, None),
        (utf16("e"), &[], 1, None),
    ] {
        let output = commands.publish(content, options)?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success() == error.is_none() && stderr.contains(error.unwrap_or("")), "{output:?}");
        ensure!(str::from_utf8(&output.stdout)?.lines().count() == ids, "{output:?}");
    }
    let arguments = ["sub", "news", "--since", "1h", "--timeout", "60s", "--count", "6"];
    let history = objects::command(&commands.socket, &arguments)?.output()?;
    let expected = ["[\"é\"]\naĊ\nb\nc\n".as_bytes(), b"caf\xe9\n\xff\xfee\0\n"].concat();
    ensure!(history.stdout == expected, "{history:?}");
    Ok(())
}

#[test]
fn sub_prints_the_events_of_packs_one_by_one() -> Result<()> {
    let commands = Commands::start()?;
    let packs = "[{\"n\":\r1.50}, [2]]\n[]\n{\"no\": \"array\"}\n[\"a\",\"b\"]\n";
    let published = commands.publish(packs, &["--lines", "--content-type", PACK])?;
    ensure!(published.status.success(), "{published:?}");
    let unpacked = commands.history("--count 4")?;
    ensure!(unpacked == "{\"n\": 1.50}\n[2]\n{\"no\": \"array\"}\n\"a\"\n", "{unpacked}");

    let events = commands.json_history("--count 2")?;
    let mut expected = events[0].clone();
    let id = expected["id"].as_str().and_then(|id| id.strip_suffix(".0")).context("no id of a first event")?;
    expected["id"] = json!(format!("{id}.1"));
    expected["payload"] = json!("[2]");
    expected["size"] = json!(3);
    expected["b3"] = json!(format!("b3:{}", blake3::hash(b"[2]").to_hex()));
    ensure!(events[1] == expected && expected["headers"]["content-type"] == "application/json", "{events:?}");
    Ok(())
}

#[test]
fn an_array_of_another_type_is_no_pack() -> Result<()> {
    let commands = Commands::start()?;
    commands.publish("[1,2]", &["--json"])?;
    ensure!(commands.history("--count 1")? == "[1,2]");
    Ok(())
}
