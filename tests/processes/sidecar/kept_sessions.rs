//! Requests for objects and large values use the sessions of earlier requests.

use overlay_client::ObjectName;
use overlay_tests::{http, status};
use rustix::process::Signal;

use super::*;

impl Target {
    /// Returns the body of an answer that has the `expected` status.
    fn expect(&self, expected: u16, method: &str, path: &str, body: &str) -> Result<String> {
        let mut response = self.sidecar.send(method, path, body, &[("authorization", &self.token()?)])?;
        let answer = response.body_mut().read_to_string()?;
        ensure!(response.status() == expected, "{method} {path}: {}: {answer}", response.status());
        Ok(answer)
    }

    fn opened_sessions(&self) -> Result<f64> {
        http::metric_sum(&self.daemon.metrics()?, "session_open_total").context("no such metric")
    }

    /// Returns the path of the new object.
    fn put_and_get(&self, content: &str) -> Result<String> {
        let path = format!("/objects/{}", ObjectName::of(content.as_bytes()));
        self.expect(201, "PUT", "/objects", content)?;
        ensure!(self.expect(200, "GET", &path, "")? == content);
        Ok(path)
    }
}

#[test]
fn requests_for_objects_and_large_values_share_one_session() -> Result<()> {
    let target = Target::start(profile::primary())?;
    // The first read of a value begins the feed of the sidecar's copy.
    target.expect(200, "PUT", "/values/large", "small")?;
    target.expect(200, "GET", "/values/large", "")?;
    let before = target.opened_sessions()?;
    for round in 0..10 {
        let content = round.to_string().repeat(66_000);
        target.expect(200, "PUT", "/values/large", &content)?;
        ensure!(target.expect(200, "GET", "/values/large", "")? == content);
        let object = target.put_and_get(&content[..round * 7_000])?;
        target.expect(200, "HEAD", &object, "")?;
        target.expect(404, "GET", &format!("/objects/{}", ObjectName::of(b"absent")), "")?;
    }
    let sessions = target.opened_sessions()? - before;
    ensure!(sessions <= 2.0, "70 requests have opened {sessions} sessions");
    Ok(())
}

#[test]
fn a_kept_session_has_no_rights_of_an_earlier_token() -> Result<()> {
    let target = Target::start(profile::primary())?;
    let object = target.put_and_get("content")?;
    let narrow = target.create_token(&["--read", "other"])?;
    // A sidecar that has just started also opens sessions for itself.
    wait::until_true("a refusal in a kept session", || {
        target.expect(200, "HEAD", &object, "")?;
        let before = target.opened_sessions()?;
        let refused = target.sidecar.send("GET", &object, "", &[("authorization", &narrow)])?;
        ensure!(refused.status() == 403, "{refused:?}");
        let is_reused = target.opened_sessions()? <= before;
        // Only the daemon's refusal closes the session, so the next request needs a new one.
        target.expect(200, "HEAD", &object, "")?;
        Ok(is_reused && target.opened_sessions()? > before)
    })?;
    ensure!(target.expect(200, "GET", &object, "")? == "content");
    Ok(())
}

/// A drain waits only for open streams.
#[test]
fn a_kept_session_has_no_stream_and_its_end_fails_no_request() -> Result<()> {
    let target = Target::start(profile::primary())?;
    let without_streams = || {
        let report = status::report(&target.daemon.socket, None)?;
        let sessions = report["sessions"].as_array().context("no sessions")?;
        anyhow::Ok(sessions.iter().filter(|session| session["streams"] == 0).count())
    };
    let others = without_streams()?;
    for signal in [Signal::TERM, Signal::KILL] {
        target.put_and_get(&"a".repeat(200_000))?;
        wait::until_true("a session that has ended its download", || Ok(without_streams()? == others + 1))?;
        target.mesh.restart_daemon(&target.daemon, signal)?;
    }
    target.put_and_get("content").map(drop)
}
