//! Objects as a user handles them: files, and the commands `put` and `get`.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use bytes::{Buf, Bytes};
use overlay_client::{ObjectName, TenantId};
use overlay_protocol::control::json;
use overlay_protocol::frame::{AppProto, Flags, Frame};
use overlay_protocol::values::model::entry::{Entry, Kind};
use overlay_protocol::values::model::wire::Batch;
use overlay_protocol::values::records::client_record::{Request, Scope};
use overlay_protocol::values::records::write_record::{Commit, Intent};
use serde_json::Value;

use crate::local_mesh::Daemon;
use crate::oap::LocalClient;
use crate::programs;
use crate::wait::{self, Poll};

/// Writes a file whose bytes look random and differ for each size. Returns its name as an object.
pub fn write_file(path: &Path, size: u64) -> Result<ObjectName> {
    let bytes = blake3::Hasher::new().update(&size.to_be_bytes()).finalize_xof();
    io::copy(&mut bytes.take(size), &mut File::create(path)?)?;
    name_of(File::open(path)?)
}

/// The name of some bytes.
pub fn name_of(bytes: impl Read) -> Result<ObjectName> {
    Ok(ObjectName(blake3::Hasher::new().update_reader(bytes)?.finalize().into()))
}

/// `overlay-daemon ARGUMENTS --socket SOCKET`.
pub fn command(socket: &Path, arguments: &[&str]) -> Result<Command> {
    let mut command = programs::daemon()?;
    command.args(arguments).arg("--socket").arg(socket).stdin(Stdio::null());
    Ok(command)
}

/// What a command prints, if it succeeds.
pub fn output(command: &mut Command) -> Result<String> {
    let output = command.output()?;
    ensure!(output.status.success(), "{}: {}", output.status, String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// Puts a new file of this size.
pub fn put(socket: &Path, size: u64) -> Result<ObjectName> {
    let file = tempfile::NamedTempFile::new()?;
    let name = write_file(file.path(), size)?;
    let printed = output(command(socket, &["put"])?.arg(file.path()))?;
    ensure!(printed == format!("{name}\n"), "put printed {printed:?}");
    Ok(name)
}

/// Calls `put` until it has stored an object that exactly two daemons have, and returns that object and those daemons.
/// `put` gets the number of the attempt, and must store another object each time.
///
/// A mesh that has just started sometimes leaves a cached copy at a third daemon, besides those of the two keepers.
pub fn put_at_two_daemons(
    daemons: &[Daemon],
    mut put: impl FnMut(u8) -> Result<ObjectName>,
) -> Result<(ObjectName, Vec<&Daemon>)> {
    let mut attempts = 0..=u8::MAX;
    wait::until("an object with exactly two copies", || {
        let name = put(attempts.next().context("no object has had exactly two copies")?)?;
        let holders = holders_of(name, daemons)?;
        Ok(match holders.len() {
            2 => Poll::Ready((name, holders)),
            copies => Poll::Pending(format!("{copies} copies")),
        })
    })
}

/// The daemons that keep or cache an object.
fn holders_of(name: ObjectName, daemons: &[Daemon]) -> Result<Vec<&Daemon>> {
    let mut holders = Vec::new();
    for daemon in daemons {
        let list = output(&mut command(&daemon.socket, &["list"])?)?;
        if list.contains(&name.to_string()) {
            holders.push(daemon);
        }
    }
    Ok(holders)
}

/// Gets an object, and checks its bytes.
pub fn get(socket: &Path, name: ObjectName) -> Result<()> {
    let mut get =
        command(socket, &["get", &name.to_string()])?.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let received = name_of(get.stdout.take().context("no output")?)?;
    let ended = get.wait_with_output()?;
    ensure!(
        ended.status.success() && received == name,
        "{}: {}",
        socket.display(),
        String::from_utf8_lossy(&ended.stderr)
    );
    Ok(())
}

/// Makes the mesh lose the content of a large value, without a crash of its keepers.
///
/// The object of a value can't be removed. So this deletes the key, removes the object, and writes the value again
/// without the upload that a real client begins with. It takes the token that lies beside the socket.
pub fn lose_content(socket: &Path, key: &str) -> Result<()> {
    let value: Value = serde_json::from_str(&output(&mut command(socket, &["value", "list", key, "-o", "json"])?)?)?;
    let name = value["object"].as_str().context("the value is not large")?;
    output(&mut command(socket, &["value", "delete", key])?)?;
    output(&mut command(socket, &["remove", name])?)?;

    let content = Entry::object_content(name.parse()?, value["size"].as_u64().context("no size")?);
    let content_type = value["content_type"].as_str().unwrap_or_default();
    commit(socket, &Entry::new(Kind::Object, key, content_type, &content, None).context("no valid entry")?)
}

/// Writes one entry in the protocol of values.
fn commit(socket: &Path, draft: &Entry) -> Result<()> {
    let frame = |flags, payload| Frame::new(Flags::REQ | flags, AppProto::VALUES, TenantId(0), 3, payload);
    let request = |payload| frame(Flags::REQ, payload);
    let token = Bytes::from(fs::read_to_string(socket.with_file_name("token"))?.trim().to_owned());
    let start = Request::Commit { id: 1, scope: Scope::Keys, receipt: false };
    let mut client = LocalClient::local(socket)?;
    client.send(&Frame { cap: token, ..frame(Flags::START, json(&start)) })?;

    let mut batch = Batch::default();
    batch.push(draft);
    client.send(&request(batch.encode(&[])))?;
    client.send(&request(Commit { intent: Intent::Ask, clock: 0 }.encode()))?;
    let clock = client.receive()?.context("no offer")?.payload.try_get_u64()?;
    client.send(&request(Commit { intent: Intent::Insist, clock }.encode()))?;
    ensure!(client.receive_code()? == 200, "the write is not confirmed");
    Ok(())
}
