//! While a machine sleeps, its monotonic clock stands still. So the sidecar wakes with a wall clock that has jumped ahead,
//! and with timers that are not due.

use rustix::process::Signal;

use super::*;

const SYNCED: &str = r#""synced""#;
const WATCH: &str = "/values?key=flag&watch&heartbeat=1s";

/// A sidecar with an open stream. Its machine has slept for 25 s, and its network is not back.
struct Woken {
    target: Target,
    stream: TcpStream,
}

impl Woken {
    /// The machine falls asleep once the response to `path` has `current` in it.
    fn after(path: &str, current: &str) -> Result<Self> {
        let mesh = Mesh::start(&one_mesh("one", profile::primary(), "replicas: 1"))?;
        let daemon = mesh.ready()?.remove(0);
        let library = mesh.folder().join("wall_clock.so");
        let source = programs::repository().join("tests/libraries/wall_clock.c");
        ensure!(programs::command("cc").args(["-shared", "-fPIC", "-o"]).arg(&library).arg(source).status()?.success());
        let offset = mesh.folder().join("wall-clock");
        fs::write(&offset, 0_i64.to_ne_bytes())?;
        let variables = [("LD_PRELOAD", &*library.to_string_lossy()), ("WALL_CLOCK_FILE", &*offset.to_string_lossy())];
        let sidecar = Sidecar::with_variables(&daemon.socket, &mesh.folder().join("sidecar"), &variables)?;
        let target = Target { sidecar, mesh, daemon };

        let mut stream = open(&target, path)?;
        read_until(&mut stream, current)?;
        rustix::process::kill_process(target.mesh.process_of(&target.daemon)?, Signal::STOP)?;
        let process = &target.sidecar.process;
        process.signal(Signal::STOP);
        wait::until_text("T (stopped)", || Ok(fs::read_to_string(format!("/proc/{}/status", process.id()))?))?;
        // This takes all that was sent before the sleep.
        stream.set_nonblocking(true)?;
        let _would_block = stream.read_to_end(&mut Vec::new());
        stream.set_nonblocking(false)?;
        fs::OpenOptions::new().write(true).open(&offset)?.write_all(&25_i64.to_ne_bytes())?;
        process.signal(Signal::CONT);
        Ok(Self { target, stream })
    }
}

impl Drop for Woken {
    fn drop(&mut self) {
        if let Ok(daemon) = self.target.mesh.process_of(&self.target.daemon) {
            let _ = rustix::process::kill_process(daemon, Signal::CONT);
        }
    }
}

fn open(target: &Target, path: &str) -> Result<TcpStream> {
    let mut stream = RawRequest::connect(&target.sidecar)?.0;
    write!(stream, "GET {path} HTTP/1.0\r\nauthorization: {}\r\n\r\n", target.token()?)?;
    Ok(stream)
}

/// Returns all that has come up to and with `text`.
fn read_until(stream: &mut TcpStream, text: &str) -> Result<String> {
    let mut received = Vec::new();
    while !received.ends_with(text.as_bytes()) {
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        received.extend(byte);
    }
    Ok(String::from_utf8(received)?)
}

#[test]
#[ignore = "needs cc: tests/run processes"]
fn an_open_watch_gets_no_heartbeat_before_its_doubt() -> Result<()> {
    let mut woken = Woken::after(WATCH, SYNCED)?;
    let received = read_until(&mut woken.stream, "unsynced")?;
    ensure!(!received.contains("heartbeat"), "{received}");
    Ok(())
}

#[test]
#[ignore = "needs cc: tests/run processes"]
fn a_new_watch_is_not_synced() -> Result<()> {
    let woken = Woken::after("/values?key=flag&watch", SYNCED)?;
    let received = read_until(&mut open(&woken.target, WATCH)?, "unsynced")?;
    ensure!(!received.contains(SYNCED), "{received}");
    Ok(())
}

#[test]
#[ignore = "needs cc: tests/run processes"]
fn a_sidecar_with_a_watch_or_a_subscription_is_not_ready() -> Result<()> {
    for (path, current) in [("/values?key=flag&watch", SYNCED), ("/messages?topic=news", "overlay-current: true")] {
        let woken = Woken::after(path, current)?;
        assert_eq!(woken.target.sidecar.send("GET", "/readyz", "", &[])?.status(), 503, "{path}");
    }
    Ok(())
}
