//! What a daemon must not leave behind: files on disk (I-8, G-7), core dumps (N1), and secrets or payloads in
//! output and memory (N2).

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::LazyLock;
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use overlay_protocol::config::Profile;
use overlay_protocol::control::Operation;
use overlay_protocol::frame::Flags;
use overlay_protocol::record::Publish;
use overlay_protocol::transport::Transport;
use overlay_tests::daemon::Daemon;
use overlay_tests::files::replace;
use overlay_tests::oap::{LocalClient, request};
use overlay_tests::profile::amnesia;
use overlay_tests::status::status;
use overlay_tests::subscriber::Subscriber;
use overlay_tests::trust::{Authority, NODE, forge};
use overlay_tests::write_watcher::{WriteWatcher, changed_since};
use overlay_tests::{http, on_both_profiles, programs, wait};
use rustix::process::Signal;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::pki_types::pem::PemObject;

/// Part of every payload.
/// Made at run time: a constant is also in the files of cargo, which may be building in a temporary folder.
static CANARY: LazyLock<String> = LazyLock::new(|| format!("canary-of-a-payload-{}", std::process::id()));
const TOPIC: &str = "canary.topic-77aa";
const NEEDS_ROOT: &str = "only root may inspect a process without core dumps: run these tests as root";

on_both_profiles!(
    #[ignore = "needs a machine that writes core dumps: tests/run processes"]
    n1_a_crash_leaves_no_core_dump,
    n2_output_contains_no_secret,
    #[ignore = "needs root: tests/run amnesia"]
    n2_memory_contains_no_replaced_key,
    #[ignore = "needs root: tests/run amnesia"]
    n2_nothing_is_written_to_disk,
);

/// Starts a daemon that listens for every transport.
fn start(profile: Profile) -> Result<Daemon> {
    Daemon::start(profile, |config| {
        config.overlay.listen_quic = Some(config.overlay.listen);
        config.tor.listen = Some(config.overlay.listen);
    })
}

/// Makes a daemon do everything that a client can cause: messages over every transport, rejections, and
/// reloads of configuration and keys. Returns the secrets and payloads involved.
fn exercise(daemon: &Daemon) -> Result<Vec<Vec<u8>>> {
    let config = daemon.folder().join("overlay.toml");
    let text = fs::read_to_string(&config)?;
    ensure!(text.contains("log_level = \"info\""), "{text}");
    replace(&config, text.replace("log_level = \"info\"", "log_level = \"trace\""))?;
    wait::until_true("the log level to change", || Ok(daemon.metric("overlay_config_reloads_total")? > 0.0))?;

    let token = daemon.local_token()?;
    let forged = forge(&token);
    publish_locally(daemon, &token, &forged)?;

    let remote = daemon.token(NODE)?;
    let publish = Operation::publish(TOPIC.parse()?);
    for (_, transport) in Transport::ALL {
        let (mut client, _) = daemon.tls_options(NODE)?.open_session_over(transport, daemon.listener(transport)?)?;
        ensure!(client.start(3, &publish, remote.clone())? == 200, "over {transport:?}");
        ensure!(client.start(5, &publish, token.clone())? == 401, "a local token over {transport:?}");
    }

    let old_key = fs::read(daemon.folder().join("tls.key"))?;
    let new_key = replace_certificate(daemon)?;
    let peer_token = fs::read(daemon.folder().join("peer"))?;
    let mut secrets = vec![CANARY.as_bytes().to_vec(), token.to_vec(), forged.to_vec(), remote.to_vec(), peer_token];
    // Whoever quotes part of a PEM file quotes one of its lines.
    for key in [&old_key, &new_key] {
        secrets.extend(key.split(|byte| *byte == b'\n').filter(|line| line.len() > 40).map(<[u8]>::to_vec));
    }
    // The signature is the secret part of a token.
    let signature = |token: &Bytes| token.rsplit(|byte| *byte == b'.').next().map(<[u8]>::to_vec);
    secrets.extend([token, remote].iter().filter_map(signature));
    Ok(secrets)
}

/// Publishes a large and a small message over the Unix socket, and causes rejections.
fn publish_locally(daemon: &Daemon, token: &Bytes, forged: &Bytes) -> Result<()> {
    let large = CANARY.repeat(20_000);
    let token_file = daemon.folder().join("client");
    fs::write(&token_file, token)?;
    let command = |arguments: &[&str]| {
        let mut command = programs::daemon()?;
        command.args(arguments).arg("--socket").arg(daemon.socket()).arg("--token-file").arg(&token_file);
        anyhow::Ok(command)
    };
    let subscriber = Subscriber::start(command(&["sub", TOPIC, "--count", "2", "--output", "raw"])?)?;
    let mut publisher = command(&["pub", TOPIC])?.stdin(Stdio::piped()).spawn()?;
    publisher.stdin.take().context("a pipe")?.write_all(large.as_bytes())?;
    ensure!(publisher.wait()?.success(), "pub of {} bytes", large.len());

    let mut client = LocalClient::local(&daemon.socket())?;
    let publish = Operation::publish(TOPIC.parse()?);
    let subscribe = Operation::subscribe(vec![TOPIC.parse()?]);
    ensure!(client.start(3, &publish, token.clone())? == 200);
    client.send(&request(3, Flags::APP_E2E, Publish::message(Bytes::from_static(CANARY.as_bytes())).encode()))?;
    ensure!(client.receive_code()? == 200, "a message");
    client.send(&request(3, Flags::default(), Publish::begin(2 << 20, [0; 32]).encode()))?;
    ensure!(client.receive_code()? == 413, "a message of 2 MiB");
    ensure!(client.start(5, &publish, forged.clone())? == 401, "a forged token");
    ensure!(client.start(7, &subscribe, token.clone())? == 200);
    client.stream.write_all(CANARY.as_bytes())?; // not a frame
    let received = subscriber.finish()?;
    // A line break follows each message.
    ensure!(received.len() == large.len() + CANARY.len() + 2, "{} bytes were delivered", received.len());
    Ok(())
}

/// Replaces the certificate and key of a daemon, waits until it uses them, and returns the new key in PEM.
fn replace_certificate(daemon: &Daemon) -> Result<Vec<u8>> {
    let (certificate, key) = daemon.authority.leaf_pem(NODE)?;
    let reloads = key_reloads(daemon)?;
    replace(&daemon.folder().join("tls.crt"), certificate)?;
    replace(&daemon.folder().join("tls.key"), &key)?;
    wait::until_true("the new key to be used", || Ok(key_reloads(daemon)? > reloads))?;
    Ok(key.into_bytes())
}

fn key_reloads(daemon: &Daemon) -> Result<f64> {
    http::sample(&daemon.metrics()?, "overlay_key_reloads_total", "result=\"ok\"")
}

fn contains(text: &[u8], part: &[u8]) -> bool {
    memchr::memmem::find(text, part).is_some()
}

fn files_in(folder: &Path) -> Result<BTreeSet<PathBuf>> {
    Ok(fs::read_dir(folder)?.map(|entry| entry.map(|entry| entry.path())).collect::<Result<_, _>>()?)
}

/// Bytes that the process caused to be written to disk (`write_bytes` in proc(5)).
fn bytes_written(daemon: &Daemon) -> Result<u64> {
    let io = fs::read_to_string(format!("/proc/{}/io", daemon.process.id())).context(NEEDS_ROOT)?;
    let line = io.lines().find_map(|line| line.strip_prefix("write_bytes: ")).context("no write_bytes")?;
    Ok(line.parse()?)
}

/// Files that the process has open for writing.
fn open_for_writing(daemon: &Daemon) -> Result<BTreeSet<PathBuf>> {
    let process = PathBuf::from(format!("/proc/{}", daemon.process.id()));
    let mut open = BTreeSet::new();
    for entry in fs::read_dir(process.join("fd"))? {
        let descriptor = entry?.file_name();
        let Ok(path) = fs::read_link(process.join("fd").join(&descriptor)) else { continue };
        let info = fs::read_to_string(process.join("fdinfo").join(&descriptor)).unwrap_or_default();
        let flags = info.lines().find_map(|line| line.strip_prefix("flags:\t")).unwrap_or("0");
        let is_writable = u32::from_str_radix(flags, 8)? & 0o3 != 0;
        if is_writable && path.is_absolute() && !path.starts_with("/dev/null") {
            open.insert(path);
        }
    }
    Ok(open)
}

/// G-7, I-8, N2: the daemon writes to its log only. No other file system write is observed, the kernel counts
/// no byte written to disk, its folders hold no new file, and no file that changed meanwhile contains a secret.
/// G-5: both profiles, though only amnesia makes the kernel enforce it.
fn n2_nothing_is_written_to_disk(profile: Profile) -> Result<()> {
    // The system writes the access time of a new program when it is first read.
    programs::daemon()?.arg("--version").output()?;
    let start_time = SystemTime::now();
    let watcher = WriteWatcher::start()?;
    let mut daemon = start(profile)?;
    let mut expected = files_in(daemon.folder())?;
    let secrets = exercise(&daemon)?;
    expected.insert(daemon.folder().join("client")); // written by this test
    let amnesia = amnesia(profile);
    let confined = u8::from(profile == Profile::Micronode);
    let confined = format!("overlay_confined{{measure=\"landlock\",amnesia=\"{amnesia}\"}} {confined}\n");
    ensure!(daemon.metrics()?.contains(&confined), "not {confined}");
    let log = BTreeSet::from([daemon.folder().join("log")]);
    assert_eq!(bytes_written(&daemon)?, 0);
    assert_eq!(open_for_writing(&daemon)?, log);
    daemon.process.signal(Signal::TERM);
    ensure!(daemon.process.wait()?.success(), "{}", daemon.process.log_tail());
    assert_eq!(watcher.finish(daemon.process.id())?, log);
    expected.remove(&daemon.socket());
    assert_eq!(files_in(daemon.folder())?, expected);
    assert_eq!(files_in(daemon.home())?, BTreeSet::new());
    for path in changed_since(start_time, daemon.folder()) {
        let Ok(text) = fs::read(&path) else { continue };
        ensure!(!secrets.iter().any(|secret| contains(&text, secret)), "{} contains a secret", path.display());
    }
    Ok(())
}

/// N2: neither the log at any level nor the admin server nor `status` show tokens, keys or payloads. Only
/// `status` shows topics.
fn n2_output_contains_no_secret(profile: Profile) -> Result<()> {
    let mut daemon = start(profile)?;
    let secrets = exercise(&daemon)?;
    let status = status(&daemon.socket(), Some(&daemon.folder().join("client")), "json")?;
    let mut outputs = vec![("status", status)];
    for path in ["/metrics", "/readyz", "/version", "/healthz"] {
        outputs.push((path, http::get(daemon.admin, path)?.body));
    }
    daemon.assert_alive()?;
    daemon.process.stop()?;
    let log = daemon.process.log();
    ensure!(log.contains("listening"), "the log is empty");
    outputs.push(("log", log));
    for (name, text) in &outputs {
        let found = secrets.iter().find(|secret| contains(text.as_bytes(), secret));
        ensure!(found.is_none(), "{name} contains {:?}", found.map(|secret| String::from_utf8_lossy(secret)));
        ensure!(*name == "status" || !text.contains(TOPIC), "{name} contains a topic");
    }
    Ok(())
}

/// N1: although it may leave a core dump, a daemon that aborts or accesses invalid memory leaves none. Another
/// program does.
fn n1_a_crash_leaves_no_core_dump(profile: Profile) -> Result<()> {
    const UNLIMITED: &str = "--core=unlimited:unlimited";
    for (signal, name) in [(Signal::ABORT, "ABRT"), (Signal::SEGV, "SEGV")] {
        let mut daemon = Daemon::start_limited(profile, &[UNLIMITED], |_| {})?;
        let limits = fs::read_to_string(format!("/proc/{}/limits", daemon.process.id()))?;
        let core = limits.lines().find(|line| line.starts_with("Max core file size")).context("no core limit")?;
        assert_eq!(core.split_whitespace().skip(4).take(2).collect::<Vec<_>>(), ["0", "0"]);
        // Rust's runtime handles the first SIGSEGV, in case it is a stack overflow.
        wait::until_true("the daemon to crash", || {
            daemon.process.signal(signal);
            Ok(daemon.process.check().is_err())
        })?;
        let status = daemon.process.wait()?;
        assert_eq!((status.signal(), status.core_dumped()), (Some(signal.as_raw()), false), "{name}");
        assert_eq!(files_in(daemon.home())?, BTreeSet::new(), "{name}");

        let folder = tempfile::tempdir()?;
        let crash = ["--", "sh", "-c", &format!("kill -{name} $$")];
        let other = programs::command("prlimit").arg(UNLIMITED).args(crash).current_dir(folder.path()).status()?;
        ensure!(other.core_dumped(), "this machine writes no core dumps: the test would prove nothing");
    }
    Ok(())
}

/// The writable memory of a process, by region. Regions that the kernel does not expose are missing.
fn memory(daemon: &Daemon) -> Result<Vec<Vec<u8>>> {
    let process = PathBuf::from(format!("/proc/{}", daemon.process.id()));
    let maps = fs::read_to_string(process.join("maps"))?;
    let memory = File::open(process.join("mem")).context(NEEDS_ROOT)?;
    let mut regions = Vec::new();
    for line in maps.lines().filter(|line| line.split(' ').nth(1).is_some_and(|mode| mode.starts_with("rw"))) {
        let (from, to) = line.split(' ').next().and_then(|range| range.split_once('-')).context("a range")?;
        let from = u64::from_str_radix(from, 16)?;
        let to = u64::from_str_radix(to, 16)?;
        let mut region = vec![0; usize::try_from(to - from)?];
        if memory.read_exact_at(&mut region, from).is_ok() {
            regions.push(region);
        }
    }
    Ok(regions)
}

/// The 32 secret bytes of an Ed25519 key in PEM.
fn seed(pem: &[u8]) -> Result<Vec<u8>> {
    let key = PrivatePkcs8KeyDer::from_pem_slice(pem)?;
    let der = key.secret_pkcs8_der();
    ensure!(der.len() == 48, "not PKCS #8 version 1");
    Ok(der[16..].to_vec())
}

/// N2, I-8: after a key and a token for peers were replaced, the memory of the daemon contains neither, nor the
/// text of any key file, though sessions that began with the old key go on. The key in use is there.
fn n2_memory_contains_no_replaced_key(profile: Profile) -> Result<()> {
    let daemon = start(profile)?;
    let old_key = fs::read(daemon.folder().join("tls.key"))?;
    // Unlike the tokens that `exercise` uses.
    let mut claims = Authority::claims(NODE)?;
    claims.exp += 1;
    let old_token = daemon.authority.token(&claims)?.to_vec();
    let peer_file = daemon.folder().join("peer");
    for token in [old_token.clone(), fs::read(&peer_file)?] {
        let reloads = key_reloads(&daemon)?;
        replace(&peer_file, token)?;
        wait::until_true("the token to be used", || Ok(key_reloads(&daemon)? > reloads))?;
    }
    let mut sessions = Vec::new();
    for (_, transport) in Transport::ALL {
        let options = daemon.tls_options(NODE)?;
        let address = daemon.listener(transport)?;
        sessions.push(options.open_session_over(transport, address)?.0);
    }
    exercise(&daemon)?;
    let new_key = fs::read(daemon.folder().join("tls.key"))?;
    let text_of = |pem: &[u8]| pem.split(|byte| *byte == b'\n').nth(1).map(<[u8]>::to_vec).context("a line of PEM");
    let is_in_memory = |part: &[u8]| anyhow::Ok(memory(&daemon)?.iter().any(|region| contains(region, part)));
    ensure!(is_in_memory(&seed(&new_key)?)?, "the key in use is not found: the test would prove nothing");
    for (what, secret) in [
        ("the old key", seed(&old_key)?),
        ("the text of the old key", text_of(&old_key)?),
        ("the text of the new key", text_of(&new_key)?),
        ("the old token for peers", old_token),
    ] {
        wait::until_true(&format!("{what} to leave memory"), || Ok(!is_in_memory(&secret)?))?;
    }
    let publish = Operation::publish(TOPIC.parse()?);
    for session in &mut sessions {
        ensure!(session.start(3, &publish, daemon.token(NODE)?)? == 200, "an old session ended");
    }
    Ok(())
}
