//! A backup brings every value back, with the end that its writer has chosen.

use std::fs;

use k8s_openapi::jiff::Timestamp;
use overlay_protocol::config::Profile;

use super::*;

mod safety;

const PRETTY: &str = "{\r\n  \"id\": 12345678901234567890\r\n}\n";

impl Application {
    /// Sets values of all kinds, of which `revoked/brief` soon ends, and runs a command that saves them in `file`, or
    /// else in its output.
    fn save_samples(&self, large: &[u8], command: &str, file: Option<&str>) -> Result<Output> {
        self.expect("PUT", &self.begin("revoked/*")?, r#"{"revoked/default": 1}"#, (200, ""))?;
        for (path, content_type, content) in [
            ("large", "a/b", large),
            ("pretty?ttl=2h", "application/json", PRETTY.as_bytes()),
            ("twin?ttl=3h", "c/d", large),
        ] {
            let set =
                self.send("PUT", &format!("/values/revoked/{path}"), content, &[("content-type", content_type)])?;
            ensure!(set.status() == 200, "{set:?}");
        }
        wait::until("a save before the end of the value", || {
            self.expect("PUT", "/values/revoked/brief?ttl=8s", "sale", (200, ""))?;
            let output = self.command(command)?;
            ensure!(output.status.success(), "{output:?}");
            let saved = match file {
                Some(file) => fs::read(self.mesh.folder().join(file))?,
                None => output.stdout.clone(),
            };
            let has_brief = String::from_utf8_lossy(&saved).contains("revoked/brief");
            Ok(if has_brief { wait::Poll::Ready(output) } else { wait::Poll::Pending("it had ended".to_owned()) })
        })
    }

    /// Waits for the end of `revoked/brief`, and then kills the only daemon.
    fn lose_everything(&self) -> Result<()> {
        wait::until_true("the end of a value", || Ok(self.answer("GET", "/values/revoked/brief", "")?.0 == 404))?;
        self.mesh.restart_daemon(&self.daemons[0], Signal::KILL)?;
        // Until the sidecar's copy has reconnected, it serves the old value as stale. An absent key would prove nothing,
        // since it is unknown in the outage too.
        wait::until_text("source", || Ok(self.answer("GET", "/values/revoked/default", "")?.1))?;
        wait::until_true("a write", || Ok(self.answer("PUT", "/values/flags/ready", "1")?.0 == 200))
    }
}

/// A mesh of one daemon, which loses everything when that ends.
fn start() -> Result<Application> {
    Application::of(&manifest("").replace("replicas: 3", "replicas: 1"))
}

/// The end of a key in seconds since 1970, if it has one.
fn end(list: &[Value], key: &str) -> Result<Option<f64>> {
    let value = list.iter().find(|value| value["key"] == key).with_context(|| format!("{key} is missing"))?;
    let Some(expires) = value["expires"].as_str() else { return Ok(None) };
    Ok(Some(expires.parse::<Timestamp>()?.as_duration().as_secs_f64()))
}

/// By how many seconds the end of a key has moved.
fn delay(before: &[Value], after: &[Value], key: &str) -> Result<f64> {
    let (before, after) = end(before, key)?.zip(end(after, key)?).with_context(|| format!("{key} has no end"))?;
    Ok(after - before)
}

/// A chosen end stays. The lifetime that nobody has chosen begins anew, at least the 8 s of `revoked/brief` later.
/// Without amnesia, such a value has no end to compare with, so the chosen end must have moved by less than those 8 s.
fn check_ends(before: &[Value], after: &[Value]) -> Result<()> {
    let kept = delay(before, after, "revoked/pretty")?;
    if profile::primary() == Profile::Micronode {
        let renewed = delay(before, after, "revoked/default")?;
        ensure!(kept > -1.0 && renewed - kept > 7.0, "the ends have moved by {renewed} s and {kept} s");
    } else {
        ensure!(end(after, "revoked/default")?.is_none(), "a value has got an end");
        ensure!(kept > -1.0 && kept < 7.0, "a chosen end has moved by {kept} s");
    }
    ensure!(after.iter().all(|value| value["key"] != "revoked/brief"), "an expired value is back");
    Ok(())
}

#[test]
fn a_backup_restores_every_value_after_a_data_loss() -> Result<()> {
    let app = start()?;
    let path = |name: &str| app.mesh.folder().join(name);
    let large: Vec<u8> = (0..1_500_001_u32).map(|number| number.to_le_bytes()[1]).collect();
    app.save_samples(&large, "value backup revoked/* -o saved.tar", Some("saved.tar"))?;
    let before = app.list("revoked/*")?;
    let backup = fs::read(path("saved.tar"))?;
    let files = overlay_tests::objects::output(programs::command("tar").arg("-tf").arg(path("saved.tar")))?;
    ensure!(files.lines().count() == 4 && files.ends_with("values.v1.ndjson\nbackup.json\nchecksums.b3\n"), "{files}");
    app.lose_everything()?;

    // Neither an unknown prefix nor an empty one replaces the backup.
    for prefix in ["revoked/*", "models/*"] {
        let (code, text) = app.pipe(&format!("value backup {prefix} -o saved.tar"), b"")?;
        ensure!(code == Some(1) && fs::read(path("saved.tar"))? == backup, "{text}");
    }
    let index_at = backup.windows(9).position(|name| name == b"values.v1").context("no index")?;
    for (input, cause) in [
        (&b""[..], "incomplete"),
        (&backup[..100_000], "incomplete"),
        (&backup[..index_at + 600], "incomplete"),
        (br#"{"key": "revoked/a", "data": 1}"#, "value replace"),
    ] {
        let (code, text) = app.pipe("value restore revoked/* -", input)?;
        ensure!(code == Some(1) && text.contains(cause), "{cause}: {text}");
    }
    app.expect("GET", "/values/revoked/default", "", (503, "source"))?;
    ensure!(app.pipe("value restore flags/* saved.tar", b"")?.1.contains("restore it as 'revoked/*'"));

    let (code, text) = app.pipe("value restore revoked/* saved.tar", b"")?;
    ensure!(code == Some(0) && text.contains(r#""revoked/brief": left out"#), "{text}");
    wait::until_true("a complete prefix", || Ok(app.answer("GET", "/values/revoked/none", "")?.0 == 404))?;
    for (key, content_type, content) in
        [("large", "a/b", &large[..]), ("twin", "c/d", &large), ("pretty", "application/json", PRETTY.as_bytes())]
    {
        let mut response = app.send("GET", &format!("/values/revoked/{key}"), b"", &[])?;
        ensure!(header(&response, "content-type") == content_type, "{response:?}");
        ensure!(response.body_mut().read_to_vec()? == content, "{key} has other content");
    }
    let after = app.list("revoked/*")?;
    ensure!(delay(&before, &after, "revoked/twin")? < 3_600.0);
    check_ends(&before, &after)
}

#[test]
fn a_saved_list_restores_what_it_has_and_names_the_rest() -> Result<()> {
    let app = start()?;
    let saved = app.save_samples(&vec![7; 84_000], "value list revoked/* -o json", None)?;
    let before = app.list("revoked/*")?;
    fs::write(app.mesh.folder().join("saved"), &saved.stdout)?;
    app.lose_everything()?;

    let (code, text) = app.replace("revoked/* --lines", "/bin/cat saved")?;
    let names_all = ["revoked/large is not restored", "revoked/twin is not restored", "values restored: 2"];
    ensure!(code == Some(1) && names_all.iter().all(|part| text.contains(part)), "{text}");
    wait::until_true("the small values", || Ok(app.answer("GET", "/values/revoked/default", "")?.0 == 200))?;
    // A value that was not restored must not look deleted.
    wait::until_text("source", || {
        let (status, text) = app.answer("GET", "/values/revoked/large", "")?;
        ensure!(status == 503, "{status}: {text}");
        Ok(text)
    })?;
    ensure!(String::from_utf8_lossy(&saved.stderr).contains("'value backup'"), "{saved:?}");

    // The request may be repeated, although the remaining lifetimes shrink.
    let lines = String::from_utf8(saved.stdout)?;
    let small: Vec<&str> = lines.lines().filter(|line| !line.contains("b3:")).collect();
    let replace = app.begin("revoked/*")?;
    for (body, status) in [(&lines, 404), (&small.join("\n"), 200), (&small.join("\n"), 200)] {
        let mut response = app.send("PUT", &replace, body.as_bytes(), &[("content-type", "application/x-ndjson")])?;
        ensure!(response.status() == status, "{}", response.body_mut().read_to_string()?);
    }
    let brief = small.iter().find(|line| line.contains("revoked/brief")).context("no brief value")?;
    let pretty = small.iter().find(|line| line.contains("revoked/pretty")).context("no pretty value")?;
    let headers = [("content-type", "application/x-ndjson"), ("idempotency-key", "1")];
    for (method, path, body, cause) in
        [("PUT", &*app.begin("revoked/*")?, brief, "passed its end"), ("POST", "/values", pretty, "Idempotency-Key")]
    {
        let mut response = app.send(method, path, body.as_bytes(), &headers)?;
        let text = response.body_mut().read_to_string()?;
        ensure!(response.status() == 400 && text.contains(cause), "{text}");
    }
    check_ends(&before, &app.list("revoked/*")?)
}
