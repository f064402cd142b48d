//! Subscriptions that share sessions with the mesh, and how they begin and end.

use overlay_protocol::grant::Claims;
use overlay_tests::daemon::{Daemon, raise_open_files_limit};
use overlay_tests::status;
use overlay_tests::trust::Authority;

use super::*;

/// A daemon that keeps messages for longer than a test takes, and a sidecar for it.
struct Setup {
    sidecar: Sidecar,
    daemon: Daemon,
    token: String,
}

impl Setup {
    fn start() -> Result<Self> {
        raise_open_files_limit()?;
        let daemon = Daemon::start(profile::secondary(), |config| config.gossip.dedupe_window_ms = 600_000)?;
        let sidecar = Sidecar::at(&daemon.socket(), &daemon.folder().join("sidecar"))?;
        let token = format!("Bearer {}", str::from_utf8(&daemon.local_token()?)?);
        Ok(Self { sidecar, daemon, token })
    }

    fn use_token(&mut self, claims: &Claims) -> Result<()> {
        self.token = format!("Bearer {}", str::from_utf8(&self.daemon.authority.token(claims)?)?);
        Ok(())
    }

    fn post(&self, path: &str, body: &str) -> Result<Response<Body>> {
        self.sidecar.send("POST", path, body, &[("authorization", &self.token), ("accept", "application/x-ndjson")])
    }

    fn publish(&self, topic: &str, payload: &str) -> Result<()> {
        let answer: Value = self.post(&format!("/topics/{topic}"), payload)?.body_mut().read_json()?;
        ensure!(answer["id"].is_string(), "{answer}");
        Ok(())
    }

    fn subscribe(&self, form: &str) -> Result<Lines> {
        let response = self.post("/messages", form)?;
        let position = response.headers().get("overlay-position").with_context(|| format!("{response:?}"))?;
        Ok(Lines { position: position.to_str()?.to_owned(), body: BufReader::new(response.into_body().into_reader()) })
    }

    /// Waits until the sidecar has one session for subscriptions, beside the one for publishing.
    fn wait_until_shared(&self) -> Result<()> {
        let token = self.daemon.folder().join("admin-token");
        fs::write(&token, self.daemon.local_token()?)?;
        wait::until("one session for all subscriptions", || {
            self.publish("unread", "")?;
            let report = status::report(&self.daemon.socket(), Some(&token))?;
            let sessions =
                report["sessions"].as_array().into_iter().flatten().filter(|one| one["streams"] != 0).count();
            Ok(if sessions == 2 { Poll::Ready(()) } else { Poll::Pending(format!("{sessions} sessions")) })
        })
    }
}

/// A subscription with lines of JSON.
struct Lines {
    body: BufReader<ureq::BodyReader<'static>>,
    position: String,
}

impl Lines {
    fn next(&mut self) -> Result<Value> {
        let mut line = String::new();
        self.body.read_line(&mut line)?;
        let event: Value = line.parse()?;
        event["overlayposition"].as_str().context("no position")?.clone_into(&mut self.position);
        Ok(event)
    }

    fn expect(&mut self, data: &str) -> Result<()> {
        let event = self.next()?;
        ensure!(event["data"] == data, "expected {data:.20}: {:.400}", event.to_string());
        Ok(())
    }
}

fn many_topics() -> String {
    (0..10_000).map(|number| format!("topic=user.{number}&")).collect()
}

#[test]
fn one_connection_has_10_000_topics() -> Result<()> {
    let setup = Setup::start()?;
    let mut lines = setup.subscribe(&many_topics())?;
    for topic in ["user.0", "user.5000", "user.9999"] {
        setup.publish("user.10000", "not asked for")?;
        setup.publish(topic, topic)?;
        lines.expect(topic)?;
    }
    setup.wait_until_shared()
}

#[test]
#[ignore = "takes long: tests/run processes"]
fn two_thousand_connections_share_a_session_and_resume_together() -> Result<()> {
    let mut setup = Setup::start()?;
    let form = |number: usize, after: &str| format!("topic=user.all&topic=user.{number}&after={after}");
    let mut all = (0..2_000).map(|number| setup.subscribe(&form(number, ""))).collect::<Result<Vec<_>>>()?;
    setup.publish("user.7", "own")?;
    all[7].expect("own")?;
    for message in ["before they share", "after"] {
        setup.publish("user.all", message)?;
        all.iter_mut().try_for_each(|lines| lines.expect(message))?;
        setup.wait_until_shared()?;
    }
    setup.sidecar = Sidecar::at(&setup.daemon.socket(), &setup.daemon.folder().join("next-sidecar"))?;
    setup.publish("user.all", "meanwhile")?;
    for (number, lines) in all.iter_mut().enumerate() {
        *lines = setup.subscribe(&form(number, &lines.position))?;
        lines.expect("meanwhile")?;
    }
    setup.wait_until_shared()?;
    setup.publish("user.all", "last")?;
    all.iter_mut().try_for_each(|lines| lines.expect("last"))
}

/// The messages take more than the sidecar and the sockets hold.
#[test]
#[ignore = "takes long: tests/run processes"]
fn a_slow_subscriber_delays_nobody_and_gets_everything() -> Result<()> {
    let setup = Setup::start()?;
    let mut fast = setup.subscribe("topic=a")?;
    let mut slow = setup.subscribe("topic=a")?;
    let mut messages = (0..100).map(|number| format!("{number}{}", "x".repeat(250_000)));
    for message in messages.clone() {
        setup.publish("a", &message)?;
        fast.expect(&message)?;
    }
    messages.try_for_each(|message| slow.expect(&message))?;
    setup.wait_until_shared()?;
    setup.publish("a", "last")?;
    fast.expect("last").and(slow.expect("last"))
}

#[test]
fn a_shared_session_grants_no_more_than_each_token() -> Result<()> {
    let mut setup = Setup::start()?;
    let _everything = setup.subscribe("topic=*")?;
    let claims = Claims { subscribe: vec!["user.*".parse()?], ..Authority::claims("local")? };
    setup.use_token(&claims)?;
    let mut allowed = setup.subscribe("topic=user.1")?;
    for form in ["topic=secret", "topic=*", &(many_topics() + "topic=secret")] {
        ensure!(setup.post("/messages", form)?.status() == 403);
    }
    setup.publish("user.1", "hello")?;
    allowed.expect("hello")?;
    setup.token = format!("Bearer {}", str::from_utf8(&Authority::new()?.token(&claims)?)?);
    for form in ["topic=user.1", &many_topics()] {
        ensure!(setup.post("/messages", form)?.status() == 401);
    }
    Ok(())
}

#[test]
fn a_subscription_waits_for_the_mesh_and_misses_nothing() -> Result<()> {
    let mut target = Target::start(profile::primary())?;
    let link = target.daemon.socket.with_file_name("link");
    target.sidecar = Sidecar::at(&link, &target.mesh.folder().join("early-sidecar"))?;
    let mut lines = target.subscribe("topic=a", &[("accept", "application/x-ndjson")])?;
    target.mesh.publish(&target.daemon, "a", &["[1]", "--content-type", "application/json", "--sender", "me"])?;
    std::os::unix::fs::symlink(&target.daemon.socket, link)?;
    let event: Value = lines.next().context("no event")??.parse()?;
    ensure!(event["data"] == json!([1]) && event["overlaysender"] == "me", "{event}");
    Ok(())
}

#[test]
fn lines_end_with_an_event_and_resume_before_their_first_message() -> Result<()> {
    let mut setup = Setup::start()?;
    let mut lines = setup.subscribe("topic=a")?;
    let first = lines.position.clone();
    ensure!(setup.sidecar.process.stop()?.success());
    let last = lines.next()?;
    ensure!(last["type"] == "io.rustyonions.overlay.error" && last["data"]["status"] == 503, "{last}");
    setup.sidecar = Sidecar::at(&setup.daemon.socket(), &setup.daemon.folder().join("next-sidecar"))?;
    setup.publish("a", "meanwhile")?;
    [first, lines.position]
        .iter()
        .try_for_each(|after| setup.subscribe(&format!("topic=a&after={after}"))?.expect("meanwhile"))
}
