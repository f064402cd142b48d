//! Valid and invalid manifests, checked by `overlay-operator local` and by the API server.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use overlay_tests::programs;
use serde_json::{Value, json};

use super::sidecars::inject;
use super::world::World;

/// Fewer files than this mean that the folder is wrong.
const MIN_FILES: usize = 10;

/// Both accept the files in `good` and reject those in `bad`. Their errors contain the field that the
/// file's first line names (`# names: FIELD`).
pub(crate) fn local_and_api_server_agree(world: &World) -> Result<()> {
    let operator = programs::built("overlay-operator")?;
    let mut wrong = Vec::new();
    for (folder, is_valid) in [("good", true), ("bad", false)] {
        for file in files(folder)? {
            let name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let text = fs::read_to_string(&file)?;
            let field = text.lines().next().and_then(|line| line.strip_prefix("# names: "));
            let by_operator = local(&operator, &file)?;
            let by_server = server(world, &file)?;
            for (who, (accepted, message)) in [("local", &by_operator), ("the API server", &by_server)] {
                if *accepted != is_valid {
                    let verdict = if *accepted { "accepts" } else { "rejects" };
                    wrong.push(format!("{folder}/{name}: {who} {verdict} it: {message}"));
                } else if let (false, Some(field)) = (accepted, field)
                    && !message.contains(field)
                {
                    wrong.push(format!("{folder}/{name}: {who} does not mention {field}: {message}"));
                }
            }
        }
    }
    ensure!(wrong.is_empty(), "{} wrong results:\n{}", wrong.len(), wrong.join("\n"));
    Ok(())
}

/// CEL rules reject what the schema alone would accept, each with its own message.
pub(crate) fn rules_have_their_own_messages(world: &World) -> Result<()> {
    for (name, part) in [
        ("micronode-without-amnesia", "must be true with profile Micronode"),
        ("shed-above-unready", "must be at most unreadyAtPercent"),
        ("recover-not-below-shed", "must be less than shedAtPercent"),
        ("peer-inflight-over-total", "must be at most inflight"),
        ("name-of-49", "must be at most 48 characters"),
        ("name-with-a-dot", "must be lowercase letters"),
        ("image-repository-with-tag", "put it in image.tag"),
        ("size-with-wrong-unit", "such as 128Mi, 500M or 2Gi"),
        ("quantity", "such_as_2_500m_or_64Mi"),
        ("pod-label-of-the-operator", "or keys that the operator sets"),
        ("pod-overrides-daemon-image", "use spec.image"),
        ("sidecar-without-topics", "must list topics in publish, subscribe or both"),
        ("sidecar-wildcard", "write orders.* for all topics"),
        ("sidecar-star-inside", "'*' only at its end"),
        ("config-map-key-with-star", "write keys instead of key"),
        ("config-map-key-in-prefix", "a key has only one source"),
        ("config-map-in-source", "remove that prefix from sources"),
        ("files-nested-paths", "give each key its own folder"),
        ("pod-overrides-host-network", "restricted Pod Security Standard"),
    ] {
        let file = programs::repository().join(format!("tests/fixtures/manifests/bad/{name}.yaml"));
        let (accepted, message) = server(world, &file)?;
        ensure!(!accepted && message.contains(part), "{name}: {message}");
    }
    Ok(())
}

/// kubectl reads the same from the output of `inject` as from its input.
pub(crate) fn inject_keeps_what_kubectl_reads(world: &World) -> Result<()> {
    // Each text of up to three parts, as a value, as an element and as a key.
    let parts =
        ["", " ", "\t", "\n", "\r", "a", "1", "e", "_", ":", "#", "-", "---", "\"", "\u{85}", "\u{2028}", "\u{7f}"];
    let mut texts: Vec<String> =
        parts.iter().flat_map(|a| parts.iter().flat_map(move |b| parts.map(|c| [a, b, c].concat()))).collect();
    texts.extend(
        ["no", "null", "0o7", "0x1F", "1e3", "<<", "\\", "\u{feff}", "\u{ffff}", "😀", &"k".repeat(1_100)]
            .map(str::to_owned),
    );
    // One text that begins with a tab changes how its whole object is written, so those get an object of their own.
    let (with_tab, others) = texts.into_iter().partition(|text| text.trim_start_matches('\n').starts_with('\t'));
    let object = |texts: Vec<String>| {
        let fields: Value = texts.iter().map(|text| (text.clone(), json!([text, { "value": text }]))).collect();
        json!({ "apiVersion": "example.org/v1", "kind": "Text", "metadata": { "name": "a" }, "fields": fields })
    };
    let strings = format!("{}{}", object(with_tab), object(others));
    let syntax = fs::read_to_string(programs::repository().join("tests/fixtures/manifests/syntax.yaml"))?;
    let by_kubectl =
        |text: &str| world.admin().run_with(&["label", "--local", "-f", "-", "-o", "json", "a=b"], Some(text));
    for input in
        [syntax, format!("{strings}{}", json!({ "apiVersion": "v1", "kind": "Secret", "metadata": { "name": "a" } }))]
    {
        let output = inject(world, "default", &input)?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let before = by_kubectl(&input)?;
        let after = by_kubectl(&String::from_utf8(output.stdout)?)?;
        let difference = before.lines().zip(after.lines()).find(|(before, after)| before != after);
        ensure!(before == after && before.contains("apiVersion"), "{difference:?}");
    }
    Ok(())
}

fn files(folder: &str) -> Result<Vec<PathBuf>> {
    let folder = programs::repository().join("tests/fixtures/manifests").join(folder);
    let mut files: Vec<_> = fs::read_dir(&folder)?.map(|entry| Ok(entry?.path())).collect::<Result<_>>()?;
    files.sort();
    ensure!(files.len() >= MIN_FILES, "only {} files in {}", files.len(), folder.display());
    Ok(files)
}

fn local(operator: &Path, file: &Path) -> Result<(bool, String)> {
    let output = programs::command(operator)
        .args(["local", "--dry-run"])
        .arg(file)
        .env_remove("KUBECONFIG")
        .output()
        .with_context(|| format!("starting {}", operator.display()))?;
    let message = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.code().is_some(), "{}: killed by a signal: {message}", file.display());
    ensure!(!message.contains("panicked"), "{}: {message}", file.display());
    Ok((output.status.success(), message))
}

fn server(world: &World, file: &Path) -> Result<(bool, String)> {
    let arguments = ["apply", "--dry-run=server", "--validate=strict", "-f", &file.to_string_lossy()];
    let outcome = world.admin().try_run(&arguments, None)?;
    Ok((outcome.ok, outcome.stderr))
}
