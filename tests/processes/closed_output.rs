//! Commands whose output nobody reads to its end: `head` leaves after a few lines, and a log collector may crash.

use std::fs;
use std::io::pipe;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use overlay_tests::local_mesh::{Mesh, one_mesh, runtime_folder};
use overlay_tests::ports::free_ports;
use overlay_tests::process::Process;
use overlay_tests::wait::{self, Poll};
use overlay_tests::{http, profile, programs};

/// A pipe whose reader has left.
fn closed() -> Result<Stdio> {
    let (_reader, writer) = pipe()?;
    Ok(writer.into())
}

#[test]
fn all_lines_are_published_if_nobody_reads_their_ids() -> Result<()> {
    const LINES: usize = 300;
    let mesh = Mesh::start(&one_mesh("mesh", profile::primary(), "replicas: 1"))?;
    let daemon = mesh.ready()?.into_iter().next().context("a daemon")?;
    let file = mesh.folder().join("lines");
    fs::write(&file, (1..=LINES).map(|line| format!("{line}\n")).collect::<String>())?;
    let command = |name: &str| -> Result<Command> {
        let mut command = programs::daemon()?;
        command.args([name, "numbers", "--socket"]).arg(&daemon.socket).stdin(Stdio::null());
        Ok(command)
    };
    let status =
        command("pub")?.args(["--lines", "--timeout", "5m", "--file"]).arg(&file).stdout(closed()?).status()?;
    ensure!(status.success(), "{status}");
    let all = command("sub")?.args(["--since", "1h", "--count", &LINES.to_string(), "--timeout", "5m"]).output()?;
    ensure!(all.status.success() && all.stdout == fs::read(&file)?, "{}", String::from_utf8_lossy(&all.stderr));

    // A disk without room for the ids is an error, at the end.
    let full = fs::File::options().write(true).open("/dev/full")?;
    let output = command("pub")?.args(["--lines", "--timeout", "5m", "--file"]).arg(&file).stdout(full).output()?;
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.code() == Some(1) && error.contains("cannot write to standard output"), "{error}");
    Ok(())
}

/// The exit code says what a command has found, and not who has read it.
#[test]
fn exit_codes_do_not_depend_on_the_reader() -> Result<()> {
    let folder = runtime_folder()?;
    let path = |name: &str| folder.path().join(name).display().to_string();
    fs::write(path("mesh.yaml"), one_mesh("mesh", profile::primary(), "replicas: 1"))?;
    let toml = "[overlay]\nlisten = \"127.0.0.1:9500\"\n[tls]\ncertificate = \"c\"\nkey = \"k\"\nca = \"a\"\n\
                [token]\nkeys = \"t\"\nfile = \"p\"\n[unix]\nsocket = \"s\"\n";
    fs::write(path("overlay.toml"), toml)?;
    let config = path("overlay.toml");
    let manifest = path("mesh.yaml");
    let missing = path("missing");
    for (program, arguments, code) in [
        ("overlay-daemon", &["check", "--config", &config][..], 0),
        ("overlay-daemon", &["check", "--config", &config, "--files"], 1),
        ("overlay-daemon", &["token", "inspect", &missing], 1),
        ("overlay-operator", &["local", &manifest, "--dry-run"], 0),
        ("overlay-operator", &["local", &missing], 1),
        ("overlay-operator", &["token", "keys", &missing], 1),
        // The script behind it must not go on without a mesh.
        ("overlay-operator", &["local", &manifest, "--exit-when-ready", "--output", "plain"], 1),
    ] {
        let mut command = programs::command(programs::built(program)?);
        command.args(arguments).env("XDG_RUNTIME_DIR", folder.path()).current_dir(folder.path());
        let status = command.stdin(Stdio::null()).stdout(closed()?).stderr(closed()?).status()?;
        ensure!(status.code() == Some(code), "{program} {arguments:?}: {status}");
    }
    Ok(())
}

#[test]
fn the_operator_runs_on_when_nobody_reads_its_log() -> Result<()> {
    run_operator_with(closed()?)?;
    let (_reader, blocked) = crate::blocked_log::blocked()?;
    run_operator_with(blocked)
}

/// The API server is a listener of this test that never answers.
fn run_operator_with(output: Stdio) -> Result<()> {
    let folder = runtime_folder()?;
    let api = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let kubeconfig = folder.path().join("kubeconfig");
    let text = format!(
        "apiVersion: v1\nkind: Config\ncurrent-context: test\nusers: [{{name: test, user: {{}}}}]\n\
         clusters: [{{name: test, cluster: {{server: 'http://{}'}}}}]\n\
         contexts: [{{name: test, context: {{cluster: test, user: test}}}}]\n",
        api.local_addr()?
    );
    fs::write(&kubeconfig, text)?;
    let [port] = free_ports()?;
    let program = programs::built("overlay-operator")?;
    let log = folder.path().join("log");
    let mut operator = Process::start("overlay-operator", &program, Path::new(&log), |command| {
        command.args(["run", "--admin-addr", &format!("127.0.0.1:{port}")]).stderr(output);
        command.env("KUBECONFIG", &kubeconfig);
    })?;
    wait::until("the operator's HTTP server", || {
        operator.check()?;
        let answer = http::get((Ipv4Addr::LOCALHOST, port).into(), "/healthz");
        Ok(answer.map_or_else(|error| Poll::Pending(error.to_string()), |_| Poll::Ready(())))
    })?;
    let status = operator.stop()?;
    ensure!(status.success(), "{status} after SIGTERM");
    Ok(())
}

#[test]
fn a_sidecar_counts_the_lines_that_nobody_can_read() -> Result<()> {
    let folder = runtime_folder()?;
    let [port] = free_ports()?;
    let output = closed()?;
    let _sidecar =
        Process::start("sidecar", &programs::built("overlay-daemon")?, &folder.path().join("log"), |command| {
            command.args(["sidecar", "--listen", "127.0.0.1:0", "--metrics-listen", &format!("127.0.0.1:{port}")]);
            command.arg("--socket").arg(folder.path().join("missing")).stderr(output);
        })?;
    wait::until_true("the lines with both addresses and the missing socket to be counted", || {
        let metrics = http::get((Ipv4Addr::LOCALHOST, port).into(), "/metrics");
        Ok(metrics.is_ok_and(|metrics| metrics.body.contains("\noverlay_sidecar_log_dropped_total 3\n")))
    })
}
