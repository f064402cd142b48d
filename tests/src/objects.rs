//! Objects as a user handles them: files, and the commands `put` and `get`.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use overlay_client::ObjectName;

use crate::programs;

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
