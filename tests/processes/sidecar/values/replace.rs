//! Replacing and deleting all keys of a prefix.

use std::fs;
use std::os::unix::process::ExitStatusExt;

use overlay_tests::process::Process;
use overlay_tests::sanitizer;

use super::*;
use crate::sidecar::Target;

const LINES: (&str, &str) = ("content-type", "application/x-ndjson");

impl Application {
    /// Takes a version, and returns the path of the replace.
    pub(super) fn begin(&self, prefix: &str) -> Result<String> {
        let mut response = self.send("POST", &format!("/versions?prefix={prefix}"), b"", &[])?;
        let answer: Value = response.body_mut().read_json()?;
        let version = answer["version"].as_str().with_context(|| answer.to_string())?;
        ensure!(header(&response, "overlay-version") == version);
        Ok(format!("/values?prefix={prefix}&version={version}"))
    }

    pub(super) fn list(&self, prefix: &str) -> Result<Vec<Value>> {
        let list: Value = self.send("GET", &format!("/values?key={prefix}"), b"", &[])?.body_mut().read_json()?;
        list["values"].as_array().cloned().with_context(|| list.to_string())
    }

    /// The keys of a prefix, each with its `data`.
    fn contents(&self, prefix: &str) -> Result<Value> {
        let pair = |value: Value| (value["key"].as_str().unwrap_or_default().to_owned(), value["data"].clone());
        Ok(self.list(prefix)?.into_iter().map(pair).collect())
    }

    /// A command has a session of its own, so the sidecar's daemon may get its write a moment later.
    fn wait_for(&self, prefix: &str, expected: &Value) -> Result<()> {
        wait::until(&format!("{prefix} to be {expected}"), || {
            Ok(match self.contents(prefix) {
                Ok(contents) if contents == *expected => wait::Poll::Ready(()),
                other => wait::Poll::Pending(format!("{other:?}")),
            })
        })
    }

    /// Runs `value replace` with a shell script as its command. Returns the exit code and the messages.
    pub(super) fn replace(&self, arguments: &str, script: &str) -> Result<(Option<i32>, String)> {
        let mut command = self.prepare(&format!("value replace {arguments} -- /bin/sh -c"))?;
        let output = command.arg(script).env("OVERLAY_DAEMON", programs::built("overlay-daemon")?).output()?;
        Ok((output.status.code(), String::from_utf8(output.stderr)?))
    }
}

#[test]
fn a_replace_leaves_what_the_source_read_and_what_others_wrote_meanwhile() -> Result<()> {
    let app = Application::start("maxKeys: 20")?;
    app.expect("PUT", "/values/flags/outside", "1", (200, ""))?;
    app.expect("PUT", &app.begin("revoked/*")?, r#"{"revoked/dropped": 1, "revoked/kept": 1}"#, (200, r#""set":2"#))?;
    app.expect("GET", "/values/revoked/none", "", (404, ""))?;

    let replace = app.begin("revoked/*")?;
    let export = r#"{"revoked/kept": 1, "revoked/changed": 1, "revoked/deleted": 1}"#;
    app.expect("POST", "/values", r#"{"revoked/changed": 2, "revoked/added": 2}"#, (200, ""))?;
    app.expect("DELETE", "/values/revoked/deleted", "", (204, ""))?;
    let expected = json!({"revoked/kept": 1, "revoked/changed": 2, "revoked/added": 2});
    for _repetition in 0..2 {
        app.expect("PUT", &replace, export, (200, ""))?;
        ensure!(app.contents("revoked/*")? == expected, "{}", app.contents("revoked/*")?);
        app.expect("GET", "/values/revoked/dropped", "", (404, ""))?;
    }

    let too_many = Value::from_iter((0..30).map(|key| (format!("revoked/{key}"), key))).to_string();
    let replace = app.begin("revoked/*")?;
    for (method, path, body, answer) in [
        ("PUT", &*replace, &*too_many, (429, "values.maxKeys")),
        ("POST", "/values", &too_many, (429, "values.maxKeys")),
        ("PUT", &replace, "", (400, "empty")),
        ("PUT", &replace, r#"{"kept": 1}"#, (400, "not within revoked/*")),
        ("PUT", "/values?prefix=revoked/*", "{}", (400, "POST /versions")),
        ("PUT", "/values?prefix=revoked/*&version=7", "{}", (400, "POST /versions")),
        ("PUT", &replace.replace("revoked/", ""), "{}", (400, "all=true")),
    ] {
        app.expect(method, path, body, answer)?;
        ensure!(app.contents("revoked/*")? == expected, "{method} {path} has changed something");
    }
    app.expect("PUT", &replace, "{}", (200, r#""set":0"#))?;
    ensure!(app.contents("revoked/*")? == json!({}) && app.contents("flags/*")? == json!({"flags/outside": "1"}));
    Ok(())
}

#[test]
fn a_saved_list_is_restored_with_its_types_and_large_values() -> Result<()> {
    let app = Application::start("")?;
    let large = vec![7; 100_000];
    let values = [
        ("/values/models/binary", "image/png", &b"\x89PNG"[..]),
        ("/values/models/json", "application/json", b"\"on\""),
        ("/values/models/large", "a/b", &large),
        ("/values/models/text", "text/plain; charset=latin1", b"gr\xfc\xdfe"),
    ];
    let is_restored = || {
        for (path, content_type, content) in values {
            let mut response = app.send("GET", path, b"", &[])?;
            if header(&response, "content-type") != content_type || response.body_mut().read_to_vec()? != content {
                return Ok(false);
            }
        }
        Ok(true)
    };
    for (path, content_type, content) in values {
        app.send("PUT", path, content, &[("content-type", content_type)])?;
    }
    let saved: String = app.list("models/*")?.iter().map(|value| format!("{value}\n")).collect();
    fs::write(app.mesh.folder().join("saved"), &saved)?;
    let restore = |method, path: &str| anyhow::Ok(app.send(method, path, saved.as_bytes(), &[LINES])?.status() == 200);
    let ways: [&dyn Fn() -> Result<bool>; 4] = [
        &|| restore("PUT", &app.begin("models/*")?),
        &|| restore("POST", "/values"),
        &|| Ok(app.replace("models/* --lines", "/bin/cat saved")?.0 == Some(0)),
        &|| Ok(app.command("value fill --lines saved")?.status.success()),
    ];
    for (number, way) in ways.into_iter().enumerate() {
        app.expect("DELETE", "/values?prefix=models/*", "", (204, ""))?;
        ensure!(app.list("models/*")?.is_empty());
        ensure!(way()?, "way {number} has failed");
        wait::until_true("the values", is_restored)?;
    }

    let text = "x".repeat(100_000);
    app.expect("PUT", &app.begin("models/*")?, &json!({"models/new": text}).to_string(), (200, ""))?;
    ensure!(app.answer("GET", "/values/models/new", "")? == (200, json!(text).to_string()));
    let missing = json!({"key": "models/a", "object": format!("b3:{}", "0".repeat(64))}).to_string();
    ensure!(app.send("PUT", &app.begin("models/*")?, missing.as_bytes(), &[LINES])?.status() == 404);
    ensure!(app.list("models/*")?.len() == 1);
    // One object is read under any content type.
    ensure!(app.send("POST", "/values", br#"{"flags/a": 1}"#, &[LINES])?.status() == 200);
    Ok(())
}

#[test]
fn a_prefix_is_deleted_only_on_purpose() -> Result<()> {
    let app = Application::start("")?;
    let keys = json!({"flags/a/1": 1, "flags/b/1": 1, "flags/c": 1});
    app.expect("POST", "/values", &keys.to_string(), (200, ""))?;
    for (path, answer) in [
        ("/values", (400, "?prefix=")),
        ("/values?key=flags/*", (400, "takes prefix")),
        ("/values?prefix=flags/", (400, "followed by '*'")),
        ("/values?prefix=flags/a/*&prefix=flags/b/*", (400, "second prefix")),
        ("/values?prefix=*", (400, "all=true")),
        ("/values?prefix=*&all=true", (403, "")),
        ("/values/flags/*", (400, "'*'")),
    ] {
        app.expect("DELETE", path, "", answer)?;
    }
    let (code, text) = app.pipe("value delete *", b"")?;
    ensure!(code == Some(2) && text.contains("--all") && app.contents("flags/*")? == keys, "{text}");
    app.expect("DELETE", "/values?prefix=flags/a/*", "", (204, ""))?;
    ensure!(app.contents("flags/*")? == json!({"flags/b/1": 1, "flags/c": 1}));
    ensure!(app.command("value delete flags/b/*")?.status.success());
    app.wait_for("flags/*", &json!({"flags/c": 1}))?;
    app.expect("DELETE", "/values?prefix=revoked/*", "", (204, ""))?;
    app.expect("GET", "/values/revoked/none", "", (503, "source"))
}

#[test]
fn the_command_replaces_a_prefix_only_with_a_whole_export() -> Result<()> {
    let app = Application::start("")?;
    let export = r#""$OVERLAY_DAEMON" value set revoked/b meanwhile && echo '{"revoked/a": 1, "revoked/b": 1}'"#;
    ensure!(app.replace("revoked/*", export)? == (Some(0), String::new()));
    let expected = json!({"revoked/a": 1, "revoked/b": "meanwhile"});
    app.wait_for("revoked/*", &expected)?;
    for (prefix, script, code, message) in [
        ("revoked/*", "echo '{}'; exit 3", 1, "exit status: 3"),
        ("revoked/*", "echo '{}'; kill -9 $$", 1, "SIGKILL"),
        ("revoked/*", "echo", 1, "printed nothing"),
        ("revoked/*", r#"echo '{"revoked/a": 2'"#, 1, "EOF"),
        ("revoked/", "echo '{}'", 2, "followed by '*'"),
        ("*", "echo '{}'", 2, "--all"),
    ] {
        let (status, text) = app.replace(prefix, script)?;
        ensure!(status == Some(code) && text.contains(message), "{script}: {status:?}: {text}");
    }
    ensure!(app.contents("revoked/*")? == expected);
    Ok(())
}

#[test]
fn the_command_of_a_replace_ends_with_its_parent() -> Result<()> {
    let app = Application::start("")?;
    let folder = app.mesh.folder();
    let is_running = |process: &str| {
        let status = fs::read_to_string(format!("/proc/{}/status", process.trim()));
        status.is_ok_and(|status| !status.contains("(zombie)"))
    };
    // The last command ignores the signal, and its parent ignores a HUP before that.
    for (number, (signal, ignored, traps)) in [
        (Signal::TERM, None, ""),
        (Signal::INT, None, ""),
        (Signal::HUP, None, ""),
        (Signal::TERM, Some(Signal::HUP), "trap '' TERM;"),
    ]
    .into_iter()
    .enumerate()
    {
        let export = format!("{traps} sh -c 'echo $$ > child{number}; exec sleep 120' | cat");
        let program = programs::built("overlay-daemon")?;
        // Without a terminal, as under a supervisor.
        let mut source = Process::start("source", "setsid".as_ref(), &folder.join("source"), |command| {
            command.args(["env", "--default-signal"]).args(ignored.map(|_| "nohup")).arg(program);
            command.args(["value", "replace", "flags/*", "--socket"]).arg(&app.daemons[0].socket);
            command.args(["--", "sh", "-c", &export]).current_dir(folder);
        })?;
        let child = || fs::read_to_string(folder.join(format!("child{number}"))).unwrap_or_default();
        wait::until_true("the export to begin", || source.check().map(|()| child().ends_with('\n')))?;
        ensure!(is_running(&child()));
        for signal in ignored.into_iter().chain([signal]) {
            source.signal(signal);
        }
        let status = source.wait()?;
        ensure!(status.signal() == Some(signal.as_raw()), "{signal:?}: {status}: {}", source.log());
        wait::until_true("the export to end", || Ok(!is_running(&child())))?;
    }
    Ok(())
}

#[test]
fn a_source_begins_again_if_the_mesh_forgets_while_it_reads() -> Result<()> {
    let target = Target::start(profile::primary())?;
    let folder = target.mesh.folder();
    let daemon = &target.daemon;
    let token = target.token()?;
    let send = |method, path: &str, body| target.sidecar.send(method, path, body, &[("authorization", &token)]);
    let version = header(&send("POST", "/versions?prefix=a/*", "")?, "overlay-version").to_owned();
    // The first export lasts until the test ends it.
    ensure!(programs::command("mkfifo").arg(folder.join("gate")).status()?.success());
    let export = r#"if mkdir began; then cat gate; echo '{"a/old": 1}'; else echo '{"a/new": 1}'; fi"#;
    let mut source =
        Process::start("source", &programs::built("overlay-daemon")?, &folder.join("source"), |command| {
            command.args(["value", "replace", "a/*", "--socket"]).arg(&daemon.socket);
            command.args(["--", "sh", "-c", export]).current_dir(folder);
        })?;
    wait::until_true("the export to begin", || source.check().map(|()| folder.join("began").exists()))?;
    target.mesh.restart_daemon(daemon, Signal::KILL)?;

    let mut outdated = send("PUT", &format!("/values?prefix=a/*&version={version}"), r#"{"a/old": 1}"#)?;
    ensure!(outdated.status() == 409, "{}", outdated.body_mut().read_to_string()?);
    fs::write(folder.join("gate"), "")?;
    ensure!(source.wait()?.success() && source.log().contains("run again"), "{}", source.log());
    let list = send("GET", "/values?key=a/*", "")?.body_mut().read_to_string()?;
    ensure!(list.contains("a/new") && !list.contains("a/old"), "{list}");
    Ok(())
}

/// A sidecar has 128 MiB by default. Each of these requests has 16 MiB, which is more than the mesh has room for.
#[test]
#[ignore = "takes long: tests/run processes"]
fn several_of_the_largest_requests_fit_into_a_sidecar() -> Result<()> {
    const MEMBERS: usize = 1 << 18;
    let target = Target::start(profile::primary())?;
    let token = target.token()?;
    let members: Vec<String> = (0..MEMBERS - 1).map(|number| format!(r#""a/{number:057}":1"#)).collect();
    let body = format!("{{{}}}", members.join(","));
    ensure!(body.len().div_ceil(1 << 20) == 16);
    let sidecar = &target.sidecar;
    // A client that is refused while it sends its body may see a closed connection instead of the answer.
    let headers = [("authorization", token.as_str()), ("expect", "100-continue")];
    let send = || anyhow::Ok(sidecar.send("POST", "/values", &body, &headers)?.status().as_u16());
    let statuses = std::thread::scope(|scope| {
        let requests = [(); 3].map(|()| scope.spawn(send));
        requests.map(|request| request.join().ok().and_then(Result::ok))
    });
    // On a slow machine, the later ones give up waiting for their turn.
    let is_refused = |status: &Option<u16>| matches!(status, Some(429 | 503));
    ensure!(statuses.contains(&Some(429)) && statuses.iter().all(is_refused), "{statuses:?}");
    let peak_mib = sidecar.process.peak_kib()? >> 10;
    ensure!(peak_mib < 96 || sanitizer::is_active(), "{peak_mib} MiB");
    Ok(())
}
