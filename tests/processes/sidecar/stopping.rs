//! What becomes of requests when the sidecar gets SIGTERM.

use std::os::unix::net::UnixListener;
use std::time::Duration;

use rustix::process::Signal;

use super::*;

/// How long the manual lets requests go on after SIGTERM.
const DRAIN: Duration = Duration::from_secs(3);

/// A machine that stalls may miss the drain, and then gets another try.
#[test]
fn a_request_that_has_begun_is_finished() -> Result<()> {
    wait::until_true("a request to be finished within the drain", || Ok(publish_during_stop()? == 200))
}

/// Returns the status of a request whose body comes after SIGTERM, and checks that the status is true.
fn publish_during_stop() -> Result<u16> {
    let mut target = Target::start(profile::primary())?;
    let subscriber = target.mesh.subscribe(&target.daemon, "news", 1)?;
    let mut request = RawRequest::begun(&target.sidecar, &target.token()?)?;
    let signalled_at = wait::now();
    target.sidecar.process.signal(Signal::TERM);
    wait::until_true("the sidecar to stop listening", || Ok(TcpStream::connect(target.sidecar.address).is_err()))?;
    request.send_body()?;
    let (status, answer) = request.answer()?;
    ensure!(status == 200 || signalled_at.elapsed() >= DRAIN, "the sidecar gave up before the drain ended: {answer}");

    target.mesh.publish(&target.daemon, "news", &["later"])?;
    let is_delivered = subscriber.finish()?.starts_with(b"x");
    ensure!(status == 504 || status == if is_delivered { 200 } else { 503 }, "{answer}");
    ensure!(target.sidecar.process.wait()?.success());
    Ok(status)
}

/// One waits for a daemon that never answers, and the other for its body.
#[test]
fn requests_that_outlast_the_drain_get_503() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let socket = folder.path().join("socket");
    let _silent = UnixListener::bind(&socket)?;
    let mut sidecar = Sidecar::at(&socket, &folder.path().join("log"))?;
    let mut complete = RawRequest::begun(&sidecar, "Bearer a.b.c")?;
    let incomplete = RawRequest::begun(&sidecar, "Bearer a.b.c")?;
    complete.send_body()?;
    sidecar.process.signal(Signal::TERM);
    for request in [complete, incomplete] {
        let (status, answer) = request.answer()?;
        ensure!(status == 503 && answer.contains("retry-after"), "{answer}");
    }
    ensure!(sidecar.process.wait()?.success());
    Ok(())
}
