//! Long-running programs whose standard error is full, as when a log collector hangs.

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Result, ensure};
use overlay_tests::daemon::Daemon;
use overlay_tests::local_mesh::{Mesh, one_mesh, runtime_folder};
use overlay_tests::ports::free_ports;
use overlay_tests::process::Process;
use overlay_tests::{files, http, profile, programs, wait};

/// The reader of an output that takes no further byte, and that output.
pub(crate) fn blocked() -> Result<(UnixStream, Stdio)> {
    let (reader, mut writer) = UnixStream::pair()?;
    writer.set_nonblocking(true)?;
    while writer.write(b"\n").is_ok() {}
    writer.set_nonblocking(false)?;
    reader.set_read_timeout(Some(wait::DEADLINE))?;
    Ok((reader, OwnedFd::from(writer).into()))
}

/// Starts a command line in `folder`. Also returns the reader of its blocked standard error.
fn start(folder: &Path, line: &str) -> Result<(Process, UnixStream)> {
    let (reader, stderr) = blocked()?;
    let words: Vec<&str> = line.split(' ').collect();
    let process = Process::start(line, &programs::built(words[0])?, &folder.join("output"), |command| {
        command.args(&words[1..]).current_dir(folder).env("XDG_RUNTIME_DIR", folder).stderr(stderr);
    })?;
    Ok((process, reader))
}

#[test]
fn a_daemon_and_a_sidecar_serve_and_keep_their_lines() -> Result<()> {
    let [admin, listen] = free_ports()?.map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    let mut stopped = Daemon::start(profile::primary(), |config| config.observability.metrics = admin)?;
    stopped.process.stop()?;
    let sidecar = format!("overlay-daemon sidecar --listen {listen} --socket {}", stopped.socket().display());
    for (line, address) in [("overlay-daemon run --config overlay.toml --peers peers.toml", admin), (&sidecar, listen)]
    {
        let (mut process, mut reader) = start(stopped.folder(), line)?;
        wait::until_true(line, || Ok(http::get(address, "/readyz").is_ok_and(|answer| answer.status == 200)))?;

        // It has ended its work before anybody reads.
        process.signal(rustix::process::Signal::TERM);
        wait::until_true("the port to close", || Ok(http::get(address, "/healthz").is_err()))?;
        let mut log = String::new();
        reader.read_to_string(&mut log)?;
        ensure!(log.contains("listening") && process.wait()?.success(), "{line}: {}", log.trim());
    }
    Ok(())
}

#[test]
fn a_source_and_a_follower_pass_changes_on() -> Result<()> {
    let mesh = Mesh::start(&one_mesh("mesh", profile::primary(), "replicas: 1"))?;
    let socket = mesh.ready()?.remove(0).socket;
    let folder = mesh.folder();
    let value = |words: &str| start(folder, &format!("overlay-daemon value {words} --socket {}", socket.display()));
    fs::write(folder.join("source"), "first")?;
    let _source = value("sync source conf --watch")?;
    let _follower = value("follow conf live/")?;
    for version in ["first", "second", "third"] {
        files::replace(&folder.join("source"), version)?;
        wait::until_true(version, || {
            Ok(fs::read_to_string(folder.join("live/conf")).is_ok_and(|text| text == version))
        })?;
    }
    Ok(())
}

#[test]
fn a_program_ends_although_its_log_is_never_read() -> Result<()> {
    let folder = runtime_folder()?;
    fs::write(folder.path().join("mesh.yaml"), one_mesh("mesh", profile::primary(), "replicas: 1"))?;
    let (mut local, _reader) = start(folder.path(), "overlay-operator local mesh.yaml --exit-when-ready")?;
    ensure!(local.wait()?.success(), "{}", local.log_tail());
    Ok(())
}
