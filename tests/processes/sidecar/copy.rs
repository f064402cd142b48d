//! Reads that the sidecar and the library answer from their copy.

use std::process::Stdio;

use overlay_client::{Client, Endpoint, TokenFile, ValueError};
use overlay_protocol::frame::{AppProto, Flags, Frame};
use overlay_protocol::identity::TenantId;
use overlay_tests::files::replace;
use overlay_tests::oap::LocalClient;
use overlay_tests::{http, local_mesh};
use rustix::process::{Signal, kill_process};

use super::*;

/// The status of a read, its header `Overlay-Current`, and its body.
type Got = (u16, String, String);

impl Target {
    fn with_source() -> Result<Self> {
        let spec = r#"replicas: 1, values: {sources: ["revoked/*"]}"#;
        let mesh = Mesh::start(&one_mesh("one", profile::primary(), spec))?;
        let daemon = mesh.ready()?.remove(0);
        let sidecar = Sidecar::start(&mesh, &daemon, "sidecar")?;
        let target = Self { sidecar, mesh, daemon };
        target.write("POST", "/values?complete=revoked/*", r#"{"revoked/a": 1}"#)?;
        target.write("PUT", "/values/flags/a", "on")?;
        target.write("PUT", "/values/secret", "hidden")?;
        Ok(target)
    }

    /// Returns the tag of what it has written.
    fn write(&self, method: &str, path: &str, body: &str) -> Result<String> {
        let response = self.sidecar.send(method, path, body, &[("authorization", &self.token()?)])?;
        ensure!(response.status().is_success(), "{method} {path}: {response:?}");
        Ok(response.headers().get("etag").map_or(Ok(""), |tag| tag.to_str())?.to_owned())
    }

    pub(super) fn create_token(&self, arguments: &[&str]) -> Result<String> {
        let mut command = programs::operator()?;
        command.args(["token", "create", "--file"]).arg(self.mesh.folder().join("mesh.yaml")).args(arguments);
        let output = command.env("XDG_RUNTIME_DIR", self.mesh.folder()).stdin(Stdio::null()).output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(format!("Bearer {}", String::from_utf8(output.stdout)?.trim()))
    }

    fn get_with(&self, token: &str, path: &str, headers: &[(&str, &str)]) -> Result<Got> {
        let mut response = self.sidecar.send("GET", path, "", &[headers, &[("authorization", token)]].concat())?;
        let current = response.headers().get("overlay-current").map_or(Ok(""), |it| it.to_str())?.to_owned();
        Ok((response.status().as_u16(), current, response.body_mut().read_to_string()?))
    }

    fn status(&self, token: &str, path: &str) -> Result<u16> {
        Ok(self.get_with(token, path, &[])?.0)
    }

    /// How many reads have needed a daemon.
    fn daemon_reads(&self) -> Result<f64> {
        let metrics = http::get(self.sidecar.metrics_address()?, "/metrics")?.body;
        http::sample(&metrics, "overlay_sidecar_value_reads_total", r#"source="daemon""#)
    }

    /// Reads until the copy answers.
    fn await_copy(&self, token: &str, path: impl Fn() -> String) -> Result<()> {
        wait::until_true("the copy to answer", || {
            let before = self.daemon_reads()?;
            self.status(token, &path())?;
            Ok(self.daemon_reads()? == before)
        })
    }

    /// Begins a long poll on a connection of its own.
    fn poll(&self, key: &str, tag: &str) -> Result<RawRequest> {
        let mut request = RawRequest::connect(&self.sidecar)?;
        let headers = format!("authorization: {}\r\nif-none-match: {tag}\r\nprefer: wait=600", self.token()?);
        write!(request.0, "GET /values/{key} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n{headers}\r\n\r\n")?;
        Ok(request)
    }
}

fn random_revocation() -> String {
    format!("/values/revoked/{}", fastrand::u64(..))
}

#[test]
#[ignore = "takes long: tests/run processes"]
fn reads_lists_polls_and_watches_share_one_stream() -> Result<()> {
    let target = Target::with_source()?;
    let token = target.token()?;
    let mut polls = Vec::new();
    for number in 0..150 {
        let key = format!("tenants/{number}");
        target.await_copy(&token, || format!("/values/{key}"))?;
        polls.push(target.poll(&key, "")?);
    }
    let _watch = target.sidecar.send("GET", "/values?key=secret&watch", "", &[("authorization", &token)])?;
    ensure!(target.get_with(&token, "/values?key=flags/*", &[])?.2.contains("flags/a"));
    ensure!(http::metric_sum(&target.daemon.metrics()?, "overlay_value_watchers") == Some(1.0));
    let metrics = http::get(target.sidecar.metrics_address()?, "/metrics")?.body;
    ensure!(http::metric_sum(&metrics, "overlay_sidecar_copy_entries") == Some(2.0), "{metrics}");

    target.write("PUT", "/values/tenants/149", "last")?;
    let (status, answer) = polls.pop().context("no poll")?.answer()?;
    ensure!(status == 200 && answer.ends_with("last"), "{answer}");
    Ok(())
}

#[test]
fn while_the_daemon_is_frozen_the_copy_answers_and_polls_say_that_it_is_not_current() -> Result<()> {
    let target = Target::with_source()?;
    let token = target.token()?;
    let unseen_token = target.create_token(&["--read", "*"])?;
    let tag = target.write("PUT", "/values/flags/a", "on")?;
    target.await_copy(&token, || "/values/flags/a".to_owned())?;
    for _ in 0..64 {
        ensure!(target.status(&token, &random_revocation())? == 404);
    }
    target.await_copy(&token, random_revocation)?;
    // It is too large for the sidecar to keep.
    target.write("PUT", "/values/large", &"x".repeat((1 << 20) + 1))?;
    target.await_copy(&token, || "/values/large".to_owned())?;
    let poll = target.poll("flags/a", &tag)?;

    let daemon = target.mesh.process_of(&target.daemon)?;
    kill_process(daemon, Signal::STOP)?;
    let (status, answer) = poll.answer()?;
    ensure!(status == 304 && answer.contains("overlay-current: false"), "{answer}");
    let poll = target.poll("flags/a", &tag)?;
    assert_eq!(target.get_with(&token, "/values/flags/a", &[])?, (200, "false".into(), "on".into()));
    assert_eq!(target.get_with(&token, "/values/revoked/a", &[])?, (200, "false".into(), "1".into()));
    ensure!(target.status(&token, &random_revocation())? == 503, "a key under a source counts as absent");
    ensure!(target.status(&unseen_token, "/values/flags/a")? == 503, "no daemon has seen this token");
    ensure!(target.sidecar.send("HEAD", "/values/large", "", &[("authorization", &token)])?.status() == 200);
    ensure!(target.get_with(&token, "/values/large", &[])?.2.contains("only daemons have the content"));
    let metrics = http::get(target.sidecar.metrics_address()?, "/metrics")?.body;
    ensure!(http::metric_sum(&metrics, "overlay_sidecar_value_reads_not_current_total") == Some(4.0), "{metrics}");
    ensure!(target.sidecar.send("GET", "/readyz", "", &[])?.status() == 200);

    kill_process(daemon, Signal::CONT)?;
    let (status, answer) = poll.answer()?;
    ensure!(status == 304 && answer.contains("overlay-current: true"), "{answer}");
    Ok(())
}

#[test]
fn after_the_mesh_has_forgotten_reads_and_polls_say_so_and_a_watch_drops_its_keys() -> Result<()> {
    let target = Target::with_source()?;
    let token = target.token()?;
    let headers = [("authorization", token.as_str()), ("accept", "application/x-ndjson")];
    let watch = target.sidecar.send("GET", "/values?key=flags/*&watch", "", &headers)?;
    target.await_copy(&token, || "/values/flags/a".to_owned())?;
    target.await_copy(&token, || "/values/revoked/a".to_owned())?;

    local_mesh::kill(target.mesh.process_of(&target.daemon)?)?;
    wait::until_true("the key to be absent", || Ok(target.status(&token, "/values/flags/a")? == 404))?;
    ensure!(target.status(&token, "/values/revoked/a")? == 503);
    let poll = target.poll("revoked/a", "\"old\"")?;
    target.write("POST", "/values?complete=revoked/*", "{}")?;
    ensure!(poll.answer()?.0 == 404, "the poll has missed that the fill lacks its key");

    target.write("PUT", "/values/flags/last", "")?;
    let mut removed = Vec::new();
    for line in BufReader::new(watch.into_body().into_reader()).lines() {
        let event: Value = serde_json::from_str(&line?)?;
        if event["type"] == "delete" {
            removed.push(event["key"].clone());
        }
        if event["key"] == "flags/last" {
            assert_eq!(removed, ["flags/a"]);
            return Ok(());
        }
    }
    anyhow::bail!("the watch has ended")
}

#[test]
fn a_token_reads_only_what_it_was_granted_and_only_while_a_daemon_accepts_it() -> Result<()> {
    let target = Target::with_source()?;
    let wide = target.create_token(&["--read", "*"])?;
    target.await_copy(&wide, || "/values?key=*".to_owned())?;

    // It has the same holder, so its copy takes over from the first.
    let narrow = target.create_token(&["--read", "flags/*", "--ttl", "25h"])?;
    target.await_copy(&narrow, || "/values/flags/a".to_owned())?;
    let later = target.create_token(&["--read", "*", "--ttl", "26h"])?;
    let (claims, _) = later.rsplit_once('.').context("no signature")?;
    let forged = format!("{claims}.{}", wide.rsplit('.').next().context("no signature")?);
    for path in ["/values/secret", "/values?key=secret", "/values?key=*&watch"] {
        ensure!(target.status(&narrow, path)? == 403, "{path}");
        ensure!(target.status(&forged, path)? == 401, "{path}");
    }

    let other_mesh = Target::start(profile::primary())?;
    replace(&target.daemon.file("trust/token-keys.json"), fs::read(other_mesh.daemon.file("trust/token-keys.json"))?)?;
    wait::until_true("the token to be refused", || Ok(target.status(&narrow, "/values/flags/a")? == 401))
}

#[test]
fn a_token_that_expires_while_the_daemon_is_frozen_reads_nothing() -> Result<()> {
    let target = Target::with_source()?;
    // A token that has expired before the copy has its key proves nothing: try a longer one.
    for ttl in ["3s", "12s", "48s"] {
        let token = target.create_token(&["--read", "*", "--ttl", ttl])?;
        if target.status(&token, "/values/flags/a")? == 200 {
            let daemon = target.mesh.process_of(&target.daemon)?;
            kill_process(daemon, Signal::STOP)?;
            let refused = wait::until_true("it to expire", || Ok(target.status(&token, "/values/flags/a")? == 503));
            kill_process(daemon, Signal::CONT)?;
            return refused;
        }
    }
    anyhow::bail!("no token has lasted for one read")
}

/// Opens a copy without the library, and sends each change after the answer to the last. Returns the last status.
fn change_keys(target: &Target, token: &str, changes: &[String]) -> Result<u16> {
    let mut client = LocalClient::local(&target.daemon.socket)?;
    let frame = |flags, payload: Vec<u8>| Frame::new(flags, AppProto::VALUES, TenantId(0), 3, payload.into());
    let cap = token.trim_start_matches("Bearer ").to_owned().into();
    client.send(&Frame { cap, ..frame(Flags::REQ | Flags::START, br#"{"op":"copy"}"#.to_vec()) })?;
    let mut status = client.receive_code()?;
    for lines in changes {
        if status == 206 {
            client.send(&frame(Flags::REQ, [&[0; 8], lines.as_bytes()].concat()))?;
            status = client.receive_code()?;
        }
    }
    Ok(status)
}

#[test]
fn a_daemon_checks_each_key_that_is_added_to_a_copy_and_bounds_them() -> Result<()> {
    let target = Target::with_source()?;
    let reader = target.create_token(&["--read", "flags/*"])?;
    let keys = |numbers: std::ops::Range<usize>| numbers.map(|number| format!("+flags/{number}\n")).collect::<String>();
    let in_parts = |parts: usize| Vec::from_iter((0..parts).map(|part| keys(part * 250..(part + 1) * 250)));
    for (changes, status) in [
        (vec!["+flags/a\n".to_owned(), "-flags/a\n+flags/*\n".to_owned()], 206),
        (vec!["+flags/a\n".to_owned(), "+secret\n".to_owned()], 403),
        (vec!["+*\n".to_owned()], 403),
        (vec!["flags/a\n".to_owned()], 400),
        (vec![keys(0..251)], 400),
        (in_parts(65), 206),
        (in_parts(66), 413),
    ] {
        assert_eq!(change_keys(&target, &reader, &changes)?, status, "{:.40}", changes.concat());
    }
    assert_eq!(change_keys(&target, &target.create_token(&["--write", "*"])?, &[])?, 403);
    Ok(())
}

#[test]
fn a_watch_works_although_the_daemon_has_no_room_for_the_names_of_its_copy() -> Result<()> {
    let mesh = Mesh::start(&one_mesh("one", profile::primary(), "replicas: 1, values: {memory: 1Mi}"))?;
    let daemon = mesh.ready()?.remove(0);
    let target = Target { sidecar: Sidecar::start(&mesh, &daemon, "sidecar")?, mesh, daemon };
    let token = target.token()?;
    let key = |number: usize| format!("{number:0250}");
    // Such a prefix takes 630 bytes, so the daemon refuses one of the last lists.
    for list in 0..56 {
        let prefixes = (list * 32..(list + 1) * 32).map(|number| format!("key={}*", key(number)));
        let path = format!("/values?{}", prefixes.collect::<Vec<_>>().join("&"));
        ensure!(target.status(&token, &path)? == 200, "list {list}");
    }
    let poll = target.poll(&key(7), "")?;
    target.write("PUT", &format!("/values/{}", key(7)), "first")?;
    ensure!(poll.answer()?.1.ends_with("first"));
    // The copy takes no further keys now, so this watch has a stream of its own.
    let _watch = target.sidecar.send("GET", "/values?key=other&watch", "", &[("authorization", &token)])?;
    wait::until_true("a second stream", || {
        Ok(http::metric_sum(&target.daemon.metrics()?, "overlay_value_watchers") == Some(2.0))
    })
}

#[tokio::test]
async fn the_library_reads_from_a_copy_if_it_is_asked_to_and_follows_its_token_file() -> Result<()> {
    let target = Target::with_source()?;
    let path = target.mesh.folder().join("reader-token");
    let grant = |keys| replace(&path, target.create_token(&["--read", keys])?.trim_start_matches("Bearer "));
    grant("*")?;
    let file = TokenFile { label: "token", path: path.clone() };
    let plain = Client::new(Endpoint::from(&*target.daemon.socket), file).values();
    let flag = "flags/a".parse()?;
    let secret = "secret".parse()?;
    plain.get(&flag).await?;
    plain.get(&flag).await?;
    ensure!((plain.copy_stats().reads_from_copy, plain.copy_stats().entries) == (0, 0));

    let values = plain.with_copy();
    let mut watch = values.watch(vec!["secret".parse()?]).await?;
    while !matches!(watch.next().await?, overlay_client::Change::State(_)) {}
    ensure!(values.get(&secret).await?.0.is_some() && values.copy_stats().reads_from_copy == 1);

    grant("flags/*")?;
    ensure!(matches!(values.get(&secret).await, Err(ValueError::Rejected(refusal)) if refusal.code == 403));
    ensure!(values.get(&flag).await?.0.is_some());
    let ended = loop {
        if let Err(error) = watch.next().await {
            break error;
        }
    };
    ensure!(matches!(&ended, ValueError::Rejected(refusal) if refusal.code == 403), "{ended}");
    Ok(())
}
