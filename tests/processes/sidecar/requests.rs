//! Requests that the sidecar refuses, and what it says about them.

use overlay_tests::http;

use super::*;

/// Sends all of a request before it reads, as simple clients do. Returns head and body of the answer.
fn exchange(sidecar: &Sidecar, head: &str, body_bytes: usize) -> Result<(String, Value)> {
    let mut stream = TcpStream::connect(sidecar.address)?;
    stream.set_read_timeout(Some(wait::DEADLINE))?;
    stream.write_all(format!("{head}\r\nhost: a\r\ncontent-length: {body_bytes}\r\n\r\n").as_bytes())?;
    stream.write_all(&vec![b'x'; body_bytes])?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let (head, body) = answer.split_once("\r\n\r\n").context("no answer")?;
    Ok((head.to_owned(), body.parse().with_context(|| answer.clone())?))
}

#[test]
fn an_early_answer_arrives_with_its_reason_and_closes_the_connection() -> Result<()> {
    let target = Target::start(profile::primary())?;
    let token = format!("HTTP/1.1\r\nauthorization: {}", target.token()?);
    for (request, status, reason) in [
        (format!("POST /topics/a {token}"), 413, "1 MiB"),
        (format!("POST /messages {token}"), 413, "subscription have at most 1 MiB"),
        (format!("POST /topics/%ff {token}"), 400, "UTF-8"),
        (format!("POST /other {token}"), 404, "/topics/"),
        (format!("PUT /topics/a {token}"), 405, "POST"),
        ("POST /topics/a HTTP/1.1".to_owned(), 401, "no token"),
        (format!("POST /topics/a b {token}"), 400, "HTTP/1.1"),
        (format!("POST /topics/a {token}{}", "\r\nx: y".repeat(100)), 431, "100 headers"),
        (format!("GET /messages?{} {token}", "topic=a&".repeat(100_000)), 431, "POST"),
    ] {
        let (head, problem) = exchange(&target.sidecar, &request, 20 << 20)?;
        ensure!(problem["status"] == status && problem["detail"].to_string().contains(reason), "{problem}");
        ensure!(head.contains("connection: close") && head.contains("Bearer realm=") == (status == 401), "{head}");
    }
    for payload in ["", "hello"] {
        let accepted = target.publish("a", payload, &[])?;
        ensure!(accepted.status() == 200 && !accepted.headers().contains_key("connection"), "{accepted:?}");
    }
    Ok(())
}

/// The client sends no body. A sidecar that began to read one would first answer with 100.
#[test]
fn a_length_beyond_the_limit_is_refused_before_the_body() -> Result<()> {
    let target = Target::start(profile::primary())?;
    let token = target.token()?;
    let mut answers = Vec::new();
    for (request, length) in [
        ("POST /topics/a", (1_u64 << 20) + 1),
        ("POST /topics/a", 1 << 40),
        ("POST /messages", (1 << 20) + 1),
        ("POST /values", (16 << 20) + 1),
        ("PUT /values/a", 1 << 40),
        ("PUT /objects", 1 << 40),
    ] {
        let mut stream = TcpStream::connect(target.sidecar.address)?;
        stream.set_read_timeout(Some(wait::DEADLINE))?;
        let headers = format!("host: a\r\nauthorization: {token}\r\nexpect: 100-continue\r\ncontent-length: {length}");
        stream.write_all(format!("{request} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes())?;
        let mut status = [0; "HTTP/1.1 413".len()];
        stream.read_exact(&mut status)?;
        answers.push((request, String::from_utf8(status.to_vec())?));
    }
    ensure!(answers.iter().all(|(_, status)| status == "HTTP/1.1 413"), "{answers:?}");
    let largest = target.publish("a", &"x".repeat(1 << 20), &[])?;
    ensure!(largest.status() == 200, "{largest:?}");
    Ok(())
}

#[test]
fn the_answer_to_a_local_token_names_the_option_that_works() -> Result<()> {
    let manifest = one_mesh("mesh", profile::primary(), r#"replicas: 1, sidecar: {publish: ["*"]}"#);
    let mesh = Mesh::start(&manifest)?;
    let ready = mesh.event("ready")?;
    let address = ready["sidecars"][0]["url"].as_str().context("no sidecar")?.trim_start_matches("http://").parse()?;
    let socket = mesh.ready()?.remove(0).socket;
    let file = mesh.folder().join("token.yaml");
    fs::write(&file, manifest)?;
    for (options, status) in [(&[][..], 401), (&["--sidecar"], 200)] {
        let mut create = programs::operator()?;
        create.args(["token", "create", "--publish", "a", "--file"]).arg(&file).args(options);
        let token = create.env("XDG_RUNTIME_DIR", socket.ancestors().nth(3).context("no folder")?).output()?.stdout;
        let answer = http::post(address, "/topics/a", str::from_utf8(&token)?.trim(), "hello")?;
        ensure!(answer.status == status && answer.body.contains("--sidecar") == (status == 401), "{answer:?}");
    }
    Ok(())
}

#[test]
fn missing_credentials_are_logged() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let line = "sidecar --listen 127.0.0.1:0 --certificate tls.crt --key tls.key --ca ca.crt --identity";
    let mesh = std::net::TcpListener::bind("127.0.0.1:0")?;
    let program = programs::built("overlay-daemon")?;
    let address = mesh.local_addr()?.to_string();
    let mut sidecar = Process::start("sidecar", &program, &folder.path().join("log"), |command| {
        command.args(line.split(' ')).args([overlay_tests::trust::NODE, "--connect", &address]).current_dir(&folder);
    })?;
    wait::until("a warning", || {
        sidecar.check()?;
        let log = sidecar.log();
        Ok(if ["tls.crt", "tls.key", "ca.crt"].iter().all(|file| log.contains(file)) {
            Poll::Ready(())
        } else {
            Poll::Pending(log)
        })
    })
}
