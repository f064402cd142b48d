//! The sessions of the previous release's `value` commands: today's daemon answers their client, and today's client
//! works with their daemon.

use std::fs;
use std::io::Write;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use bytes::{Buf, Bytes};
use overlay_protocol::frame::{AppProto, Flags, Frame};
use overlay_tests::local_mesh::{Mesh, runtime_folder};
use overlay_tests::oap::{Client, LocalClient};
use overlay_tests::programs::{self, of_previous_release};
use overlay_tests::wait::{self, DEADLINE, Poll};
use serde_json::Value;

use super::frames;
use super::value_answers::ensure_same_lines;

/// The beginning of the commit with which a client answers an offer. The offered clock follows.
const INSIST: &[u8] = &[0, 0, 0, 0, 2];

/// An entry of `commands.json`.
#[derive(serde::Deserialize)]
struct Session {
    name: String,
    arguments: Vec<String>,
    stdin: String,
    stdout: String,
    code: i32,
}

/// The frames of one direction of a session.
struct Recording {
    hello: Frame,
    /// Those of its one stream about values.
    stream: Vec<Frame>,
}

impl Recording {
    fn read(file: &Path) -> Result<Self> {
        let mut stream = frames(file)?;
        let hello = stream.remove(0);
        stream.retain(|frame| frame.app == AppProto::VALUES);
        ensure!(!stream.is_empty(), "{}", file.display());
        Ok(Self { hello, stream })
    }
}

impl Session {
    fn all(file: &Path) -> Result<Vec<Self>> {
        let sessions: Vec<Self> = serde_json::from_slice(&fs::read(file)?)?;
        ensure!(sessions.len() >= 10, "{}", file.display());
        Ok(sessions)
    }

    /// What it sent and what it received. `file` is `commands.json`.
    fn recordings(&self, file: &Path) -> Result<(Recording, Recording)> {
        let read = |extension| Recording::read(&file.with_file_name(&self.name).with_extension(extension));
        Ok((read("sent")?, read("received")?))
    }
}

fn next_about_values(client: &mut LocalClient) -> Result<Frame> {
    loop {
        let frame = client.receive()?.context("the connection has ended")?;
        if frame.app == AppProto::VALUES {
            return Ok(frame);
        }
    }
}

#[test]
fn recorded_clients_write_read_and_watch_values() -> Result<()> {
    let file = of_previous_release("values/commands.json");
    let mesh = Mesh::start_file(&file.with_file_name("mesh.yaml"))?;
    let daemon = mesh.ready()?.swap_remove(0);
    for session in Session::all(&file)? {
        let (sent, received) = session.recordings(&file)?;
        let mut client = connect(&daemon.socket)?;
        client.send(&sent.hello)?;
        ensure!(client.receive_code()? == 200);
        let mut requests = sent.stream;
        requests[0].cap = daemon.token()?;
        let is_write = operation(&requests[0])?["op"] == "commit";
        let mut today = Answers::default();
        for mut request in requests {
            if request.payload.starts_with(INSIST) {
                let mut offer = next_about_values(&mut client)?;
                today.add(&offer, is_write)?;
                request.payload = [INSIST, &take(&mut offer.payload, 8)?].concat().into();
            }
            client.send(&request)?;
        }

        let mut before = Answers::default();
        for frame in &received.stream {
            before.add(frame, is_write)?;
        }
        while !today.is_finished {
            today.add(&next_about_values(&mut client)?, is_write).context(session.name.clone())?;
        }
        ensure!(today == before, "{}: {today:?}, not {before:?}", session.name);
    }
    Ok(())
}

fn connect(socket: &Path) -> Result<LocalClient> {
    let stream = std::os::unix::net::UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(DEADLINE))?;
    Ok(Client::new(stream))
}

/// The payload of a START, without the random number of a write.
fn operation(start: &Frame) -> Result<Value> {
    let mut operation: Value = serde_json::from_slice(&start.payload)?;
    if let Some(id) = operation.get_mut("id") {
        *id = id.is_u64().into();
    }
    Ok(operation)
}

/// What the answers on one stream say, without times and versions. They are read here by their documented layout, and
/// not by today's code.
#[derive(Debug, Default, PartialEq)]
struct Answers {
    code: u16,
    /// The stream has ended, or a watch has everything.
    is_finished: bool,
    stamp_bytes: usize,
    /// `is_full` and `cause` of the last standing.
    state: Option<Bytes>,
    /// Its sources, each with whether it is filled.
    sources: Vec<(Bytes, bool)>,
    /// Why each source is unknown.
    reasons: Vec<u8>,
    /// The entries, each without its stamp.
    entries: Vec<Bytes>,
}

impl Answers {
    fn add(&mut self, frame: &Frame, is_write: bool) -> Result<()> {
        const STAMP_BYTES: usize = 24;
        ensure!(matches!(frame.code, 200 | 206), "{frame:?}");
        self.code = frame.code;
        self.is_finished = frame.flags.has(Flags::END);
        if is_write {
            self.stamp_bytes += frame.payload.len();
            return Ok(());
        }
        let mut update = frame.payload.clone();
        let flags = update.try_get_u8()?;
        ensure!(flags < 4, "unknown flags: {flags}");
        self.is_finished |= flags & 1 != 0;
        if flags & 2 != 0 {
            self.add_standing(&mut update)?;
        }
        while !update.is_empty() {
            let length = update.try_get_u32()? as usize;
            let mut entry = take(&mut update, length)?;
            take(&mut entry, STAMP_BYTES)?;
            self.entries.push(entry);
        }
        Ok(())
    }

    fn add_standing(&mut self, update: &mut Bytes) -> Result<()> {
        const TIMES_BYTES: usize = 4 * 8;
        let state = take(update, 2)?;
        let has_reasons = state[0] & 2 != 0;
        self.state = Some(state);
        take(update, TIMES_BYTES)?;
        self.sources.clear();
        self.reasons.clear();
        for _ in 0..update.try_get_u8()? {
            let is_filled = update.try_get_u64()? > 0;
            let length = update.try_get_u8()?.into();
            self.sources.push((take(update, length)?, is_filled));
            if has_reasons {
                self.reasons.push(update.try_get_u8()?);
            }
        }
        Ok(())
    }
}

fn take(from: &mut Bytes, length: usize) -> Result<Bytes> {
    ensure!(length <= from.len(), "a record is too short");
    Ok(from.split_to(length))
}

#[test]
fn commands_about_values_work_with_recorded_daemons() -> Result<()> {
    let file = of_previous_release("values/commands.json");
    let folder = runtime_folder()?;
    let socket = folder.path().join("recorded.sock");
    let listener = UnixListener::bind(&socket)?;
    listener.set_nonblocking(true)?;
    for session in Session::all(&file)? {
        let place = session.name.clone();
        let mut command = programs::daemon()?;
        command.arg("value").args(&session.arguments).args(["--timeout", "2m", "--socket"]).arg(&socket);
        command.arg("--token-file").arg(of_previous_release("token"));
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        child.stdin.take().context("no input")?.write_all(session.stdin.as_bytes())?;

        let (sent, received) = session.recordings(&file)?;
        let connection = play_daemon(&listener, &sent, &received);
        if connection.is_err() {
            child.kill()?;
        }
        let output = child.wait_with_output()?;
        connection.context(place.clone())?;
        ensure!(output.status.code() == Some(session.code), "{place}: {}", output.status);
        ensure_same_lines(&session.stdout, &String::from_utf8(output.stdout)?).context(place)?;
    }
    Ok(())
}

/// Answers HELLO on each connection, until one starts a stream. Returns that one, and its START.
fn accept_stream(listener: &UnixListener, hello_reply: &Frame) -> Result<(LocalClient, Frame)> {
    wait::until("the command to start a stream", || {
        let Ok((stream, _)) = listener.accept() else { return Ok(Poll::Pending("no connection".to_owned())) };
        stream.set_read_timeout(Some(DEADLINE))?;
        let mut client = Client::new(stream);
        let hello = client.receive()?.context("no HELLO")?;
        client.send(&Frame { corr_id: hello.corr_id, ..hello_reply.clone() })?;
        Ok(match next_about_values(&mut client) {
            Ok(start) => Poll::Ready((client, start)),
            Err(error) => Poll::Pending(error.to_string()),
        })
    })
}

/// Answers a command as the recorded daemon did, if it sends what that daemon got. Returns the open connection.
fn play_daemon(listener: &UnixListener, sent: &Recording, received: &Recording) -> Result<LocalClient> {
    let (mut client, start) = accept_stream(listener, &received.hello)?;
    ensure!(operation(&start)? == operation(&sent.stream[0])?, "{start:?}");
    let mut answers = received.stream.iter().map(|answer| Frame { corr_id: start.corr_id, ..answer.clone() });
    // A client may end its stream once it has the answer.
    for expected in sent.stream[1..].iter().filter(|frame| !frame.flags.has(Flags::END)) {
        if expected.payload.starts_with(INSIST) {
            client.send(&answers.next().context("no offer")?)?;
        }
        let frame = next_about_values(&mut client)?;
        ensure!(frame.flags == expected.flags && frame.payload == expected.payload, "{frame:?}, not {expected:?}");
    }
    for answer in answers {
        client.send(&answer)?;
    }
    Ok(client)
}
