//! The commands for values take their input and give their output as those for messages and objects do.

use std::fs::{self, File};

use overlay_tests::process::Process;

use super::*;

impl Application {
    /// Runs a command with this standard input. Returns its exit code, and all that it has printed.
    pub(super) fn pipe(&self, arguments: &str, input: &[u8]) -> Result<(Option<i32>, String)> {
        let file = self.mesh.folder().join("input");
        fs::write(&file, input)?;
        let Output { status, stdout, stderr } = self.prepare(arguments)?.stdin(File::open(file)?).output()?;
        Ok((status.code(), String::from_utf8([stdout, stderr].concat())?))
    }
}

#[test]
fn content_comes_from_standard_input_and_goes_to_a_file() -> Result<()> {
    let app = Application::start("")?;
    let utf16: Vec<u8> = "\u{feff}{\"flags/a\": 7}\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (arguments, input, code, printed, stored) in [
        ("value set flags/a -", &b"level: debug\n"[..], 0, "", "level: debug\n"),
        ("value set flags/a", b"piped", 0, "", "piped"),
        ("value set flags/a -", b"", 1, "it is empty", "piped"),
        ("value set flags/a -f .", b"", 1, "tar chf -", "piped"),
        ("value set flags/a -f -", b"", 0, "", ""),
        ("value set flags/a -5 -q", b"", 0, "", "-5"),
        ("value set flags/a --json", b"\xfe\xff\0[\0]", 0, "", "[]"),
        ("value set flags/a --json", b"\"caf\xe9\"", 1, "not valid UTF-8", "[]"),
        ("value fill -f -", &utf16, 0, "", "7"),
        ("value fill", br#"{"flags/a": 1, "flags/a": 2}"#, 0, "more than once", "2"),
        ("value get flags/", b"", 3, "'flags/*'", "2"),
        ("value watch flags/* -n 1 -o json", b"", 0, r#""data":2}"#, "2"),
        ("pub news -f -", b"hello", 0, "", "2"),
        ("pub news -f .", b"", 1, "tar chf -", "2"),
    ] {
        let (status, text) = app.pipe(arguments, input)?;
        ensure!(status == Some(code) && text.contains(printed), "{arguments}: {status:?}: {text}");
        // The command has a session of its own, so the sidecar's daemon may get the write a moment later.
        wait::until_true(arguments, || Ok(app.answer("GET", "/values/flags/a", "")? == (200, stored.to_owned())))?;
    }
    let model = vec![7; 100_000];
    app.send("PUT", "/values/models/prod", &model, &[])?;
    let saved = || fs::read(app.mesh.folder().join("saved"));
    wait::until_true("the value", || Ok(app.command("value get models/prod -o saved")?.status.success()))?;
    ensure!(saved()? == model);
    ensure!(app.command("value get models/none -o saved")?.status.code() == Some(3) && saved()? == model);
    Ok(())
}

#[test]
fn a_value_is_json_only_if_it_is_valid_and_a_flag_or_declared() -> Result<()> {
    const JSON: &str = "application/json";
    const UNTYPED: &str = "application/octet-stream";
    let app = Application::start("")?;
    let large = format!("[\"{}\"]", "x".repeat(100_000));
    // Each case has the options, standard input, the exit code, a part of standard error, and the resulting value.
    for (options, input, code, message, (content_type, content)) in [
        ("false --json", "", 0, None, (JSON, "false")),
        ("on --json", "", 1, Some("needs double quotes"), (JSON, "false")),
        ("--json", "{\"on\": ", 1, Some("not valid JSON"), (JSON, "false")),
        ("--json", &large[..99_000], 1, Some("not valid JSON"), (JSON, "false")),
        ("--json", &large, 0, None, (JSON, &*large)),
        ("false", "", 0, None, (JSON, "false")),
        ("-", "true\r\n", 0, None, (JSON, "true\r\n")),
        ("False", "", 0, Some("take it for true"), (UNTYPED, "False")),
        ("false --content-type application/octet-stream", "", 0, None, (UNTYPED, "false")),
        ("-", "{}\n", 0, Some("set it with --json"), (UNTYPED, "{}\n")),
        ("7", "", 0, None, (UNTYPED, "7")),
        ("true --content-type text/plain", "", 0, None, ("text/plain", "true")),
    ] {
        let file = app.mesh.folder().join("input");
        fs::write(&file, input)?;
        let output = app.prepare(&format!("value set flags/a {options}"))?.stdin(File::open(file)?).output()?;
        let stderr = String::from_utf8(output.stderr)?;
        let is_expected = message.map_or(stderr.is_empty(), |message| stderr.contains(message));
        ensure!(output.status.code() == Some(code) && is_expected, "{options}: {}: {stderr}", output.status);
        wait::until_true(options, || {
            let mut response = app.send("GET", "/values/flags/a", b"", &[])?;
            Ok(header(&response, "content-type") == content_type && response.body_mut().read_to_string()? == content)
        })?;
    }
    Ok(())
}

#[test]
fn a_hint_fits_what_was_typed() -> Result<()> {
    let app = Application::start("")?;
    for (arguments, hint) in [
        ("sub orders.> --timeout 1ms", "you may mean 'orders.*'"),
        ("sub home/é/+/lamp --timeout 1ms", "you may mean 'home/é/*'"),
        ("value get flags/*", "For a prefix, use 'overlay-daemon value list'"),
        ("put flags/x true", "For a key, use 'overlay-daemon value set'"),
    ] {
        let (_, text) = app.pipe(arguments, b"")?;
        ensure!(text.matches(hint).count() == 1, "{arguments}: {text}");
    }
    Ok(())
}

#[test]
fn a_watch_ends_when_its_reader_has_left() -> Result<()> {
    let app = Application::start("")?;
    let (reader, writer) = std::io::pipe()?;
    let log = app.mesh.folder().join("watch");
    let mut watch = Process::start("value watch", &programs::built("overlay-daemon")?, &log, |command| {
        command.args(["value", "watch", "flags/*", "--socket"]).arg(&app.daemons[0].socket).stdout(writer);
    })?;
    // As `grep -m1 synced` does. No further line follows, so no write fails.
    BufReader::new(reader).lines().map_while(Result::ok).find(|line| line.contains("\"synced\"")).context("no line")?;
    let status = watch.wait()?;
    ensure!(status.success(), "{status}: {}", watch.log());
    Ok(())
}
