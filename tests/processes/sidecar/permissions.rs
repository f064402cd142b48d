//! Open streams, when the token file of their pod is replaced.

use overlay_protocol::grant::Claims;
use overlay_protocol::identity::TopicFilter;
use overlay_tests::daemon::Daemon;
use overlay_tests::files::replace;
use overlay_tests::trust::{Authority, leaf_params};
use tempfile::TempDir;

use super::credentials::{CLIENT, start_client};
use super::*;

/// A daemon, and a folder with the credentials of a pod.
struct Pod {
    daemon: Daemon,
    folder: TempDir,
}

impl Pod {
    fn new() -> Result<Self> {
        let daemon = Daemon::start(profile::primary(), |_| {})?;
        let folder = tempfile::tempdir()?;
        let key = rcgen::KeyPair::generate()?;
        fs::write(folder.path().join("ca.crt"), daemon.authority.ca_pem())?;
        fs::write(folder.path().join("tls.crt"), daemon.authority.issue(&leaf_params(CLIENT)?, &key)?.pem())?;
        fs::write(folder.path().join("tls.key"), key.serialize_pem())?;
        Ok(Self { daemon, folder })
    }

    /// A token that may write everything, and receive these topics and keys.
    fn token(&self, names: &[&str]) -> Result<String> {
        let names: Vec<TopicFilter> = names.iter().map(|name| name.parse()).collect::<Result<_, _>>()?;
        let mut claims = Authority::claims(CLIENT)?;
        claims.values.read.clone_from(&names);
        let token = self.daemon.authority.token(&Claims { subscribe: names, ..claims })?;
        Ok(String::from_utf8(token.to_vec())?)
    }

    /// Gives the pod a new token, and returns that.
    fn grant(&self, names: &[&str]) -> Result<String> {
        let token = self.token(names)?;
        replace(&self.folder.path().join("token"), token.clone())?;
        Ok(token)
    }

    fn start(&self, name: &str, line: &str) -> Result<Process> {
        start_client(&self.daemon, self.folder.path(), name, line)
    }

    /// Publishes a word on a topic, and makes it the value of the same name.
    fn send(&self, name: &str, word: &str) -> Result<()> {
        for command in ["pub", "value set"] {
            let mut writer = self.start("writer", &format!("{command} {name} {word}"))?;
            ensure!(writer.wait()?.success(), "{}", writer.log());
        }
        Ok(())
    }
}

type Lines = Box<dyn Iterator<Item = std::io::Result<String>>>;

/// A subscription to a topic, and a watch of the key with the same name.
fn open_streams(sidecar: &Sidecar, token: &str, name: &str) -> Result<[Lines; 2]> {
    let open = |path: String| -> Result<Lines> {
        let headers = [("authorization", &*format!("Bearer {token}")), ("accept", "application/x-ndjson")];
        let response = sidecar.send("GET", &format!("{path}&heartbeat=1s"), "", &headers)?;
        ensure!(response.status() == 200, "{response:?}");
        Ok(Box::new(BufReader::new(response.into_body().into_reader()).lines()))
    };
    Ok([open(format!("/messages?topic={name}"))?, open(format!("/values?watch&key={name}"))?])
}

/// Reads up to the first line that has this text.
fn find(lines: &mut Lines, part: &str) -> Result<String> {
    for line in lines {
        let line = line?;
        if line.contains(part) {
            return Ok(line);
        }
    }
    anyhow::bail!("the response has ended without {part}")
}

#[test]
fn a_withdrawn_permission_ends_only_the_streams_of_the_pod_that_need_it() -> Result<()> {
    let pod = Pod::new()?;
    let first = pod.grant(&["news", "payroll"])?;
    let sidecar = Sidecar::of(pod.start("sidecar", "sidecar --listen 127.0.0.1:0 --octet-stream text")?)?;
    let mut withdrawn = open_streams(&sidecar, &first, "payroll")?;
    let mut still_allowed = open_streams(&sidecar, &first, "news")?;
    let mut of_another_token = open_streams(&sidecar, &pod.token(&["payroll"])?, "payroll")?;

    pod.grant(&["news"])?;
    pod.send("news", "meanwhile")?;
    for lines in &mut still_allowed {
        find(lines, "meanwhile")?;
    }
    for (lines, field) in withdrawn.iter_mut().zip(["subscribe", "values.read"]) {
        let error = find(lines, r#""status":403"#)?;
        ensure!(error.contains("payroll") && error.contains(field), "{error}");
        ensure!(!matches!(lines.next(), Some(Ok(_))), "the response goes on");
    }
    let headers = [("authorization", &*format!("Bearer {first}")), ("prefer", "wait=1")];
    for stream in ["/messages?topic=payroll", "/values/payroll"] {
        assert_eq!(sidecar.send("GET", stream, "", &headers)?.status(), 403, "{stream}");
    }

    for (name, streams) in [("news", &mut still_allowed), ("payroll", &mut of_another_token)] {
        pod.send(name, "afterwards")?;
        for lines in streams {
            find(lines, "afterwards")?;
        }
    }
    Ok(())
}

#[test]
fn a_command_ends_when_its_token_file_has_lost_the_permission_that_it_needs() -> Result<()> {
    let pod = Pod::new()?;
    pod.grant(&["news", "payroll"])?;
    let start = |name: &str| -> Result<[Process; 2]> {
        pod.send(name, "before")?;
        let subscriber = pod.start(&format!("subscriber of {name}"), &format!("sub {name} --since 1h"))?;
        let watcher = pod.start(&format!("watcher of {name}"), &format!("value watch {name}"))?;
        wait::until_text("before", || Ok(subscriber.log()))?;
        wait::until_text(r#""synced""#, || Ok(watcher.log()))?;
        Ok([subscriber, watcher])
    };
    let mut withdrawn = start("payroll")?;
    let [subscriber, watcher] = start("news")?;

    pod.grant(&["news"])?;
    // The subscriber notices the new token at one of these messages, and begins its stream again.
    let mut sent = 0;
    wait::until_true("the other commands to end", || {
        ensure!(pod.start("writer", "pub news meanwhile")?.wait()?.success());
        sent += 1;
        Ok(withdrawn.iter_mut().all(|command| command.check().is_err()))
    })?;
    for command in &mut withdrawn {
        ensure!(!command.wait()?.success() && command.log().contains("does not allow"), "{}", command.log());
    }
    pod.send("news", "afterwards")?;
    wait::until_text("afterwards", || Ok(subscriber.log()))?;
    assert_eq!(subscriber.log().matches("meanwhile").count(), sent);
    wait::until("the watcher to get the second value", || {
        let log = watcher.log();
        Ok(if log.matches(r#""type":"set""#).count() == 2 { Poll::Ready(()) } else { Poll::Pending(log) })
    })
}
