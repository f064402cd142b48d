//! The sidecar's budget. The sidecar sees a memory limit that nobody enforces, so these tests judge only its answers.

use std::io::ErrorKind;

use overlay_tests::daemon::raise_open_files_limit;
use overlay_tests::http;
use overlay_tests::process::proc_field;

use super::*;

/// Where a container finds its limit below `/sys/fs/cgroup`.
const VERSION_1: &str = "memory/memory.limit_in_bytes";
const VERSION_2: &str = "memory.max";

/// A daemon, and a sidecar that finds a limit of `mib` in `file`.
fn start(file: &str, mib: u64) -> Result<Target> {
    raise_open_files_limit()?;
    let mesh = Mesh::start(&one_mesh("one", profile::primary(), "replicas: 1"))?;
    let daemon = mesh.ready()?.remove(0);
    let cgroup = mesh.folder().join("cgroup");
    fs::create_dir_all(cgroup.join("memory"))?;
    fs::write(cgroup.join(file), (mib << 20).to_string())?;
    let program = programs::built("overlay-daemon")?;
    let process = Process::start("a sidecar", Path::new("unshare"), &mesh.folder().join("sidecar"), |command| {
        command
            .args(["-rm", "sh", "-c", r#"mount --bind "$0" /sys/fs/cgroup && exec "$@""#])
            .arg(&cgroup)
            .arg(&program);
        command.args(["sidecar", "--listen", "127.0.0.1:0", "--socket"]).arg(&daemon.socket);
        command.env("OVERLAY_METRICS_LISTEN", "127.0.0.1:0");
    })?;
    Ok(Target { sidecar: Sidecar::of(process)?, mesh, daemon })
}

/// Changes a file of the sidecar's cgroup.
fn write_cgroup(target: &Target, file: &str, text: &str) -> Result<()> {
    overlay_tests::files::replace(&target.mesh.folder().join("cgroup").join(file), text)
}

fn metric(target: &Target, name: &str) -> Result<f64> {
    let text = http::get(target.sidecar.metrics_address()?, "/metrics")?.body;
    http::metric_sum(&text, &format!("overlay_sidecar_{name}")).with_context(|| format!("no metric {name}"))
}

/// Sends the head of a request, and reads only the status of its answer. Each of `headers` ends with a line break.
fn begin(target: &Target, request: &str, headers: &str) -> Result<(u16, TcpStream)> {
    let mut stream = RawRequest::connect(&target.sidecar)?.0;
    let token = target.token()?;
    let head = format!("{request} HTTP/1.1\r\nhost: a\r\nconnection: close\r\nauthorization: {token}\r\n{headers}\r\n");
    stream.write_all(head.as_bytes())?;
    let mut status = [0; 12];
    stream.read_exact(&mut status)?;
    Ok((str::from_utf8(&status[9..])?.parse()?, stream))
}

/// Repeats a request until the budget refuses it, and returns the connections of those that got `status`.
fn exhaust(target: &Target, request: &str, headers: &str, status: u16, at_most: usize) -> Result<Vec<TcpStream>> {
    let mut admitted = Vec::new();
    while admitted.len() <= at_most {
        let (answer, mut stream) = begin(target, request, headers)?;
        if answer != status {
            let mut text = String::new();
            stream.read_to_string(&mut text)?;
            let names_the_cause = text.contains("memory budget of 12 MiB is used up");
            ensure!(answer == 503 && names_the_cause && text.contains("retry-after: 1"), "{answer}{text}");
            return Ok(admitted);
        }
        admitted.push(stream);
    }
    anyhow::bail!("{} requests were admitted", admitted.len())
}

/// Sets `count` keys under `k/`, each to a string of `bytes`.
fn fill(target: &Target, count: usize, bytes: usize) -> Result<()> {
    let values: Value = (0..count).map(|key| (format!("k/{key}"), "v".repeat(bytes))).collect();
    let mut answer =
        target.sidecar.send("POST", "/values", &values.to_string(), &[("authorization", &target.token()?)])?;
    ensure!(answer.status() == 200, "{}", answer.body_mut().read_to_string()?);
    Ok(())
}

fn list(target: &Target) -> Result<Response<Body>> {
    let answer = target.sidecar.send("GET", "/values?key=k/*", "", &[("authorization", &target.token()?)])?;
    ensure!(answer.status() == 200, "{answer:?}");
    Ok(answer)
}

fn count_values(mut list: Response<Body>) -> Result<usize> {
    Ok(list.body_mut().read_json::<Value>()?["values"].as_array().context("no values")?.len())
}

/// Each huge page would take a sixteenth of a small sidecar's memory.
#[test]
fn daemons_and_sidecars_take_no_huge_pages() -> Result<()> {
    let target = Target::start(profile::primary())?;
    let daemon = target.mesh.process_of(&target.daemon)?.as_raw_pid().cast_unsigned();
    // With this, jemalloc's metadata gets huge pages before `main`, as it does where the kernel's setting is `always`.
    let log = target.mesh.folder().join("huge");
    let huge = Sidecar::with_variables(&target.daemon.socket, &log, &[("MALLOC_CONF", "metadata_thp:always")])?;
    for process in [daemon, target.sidecar.process.id(), huge.process.id()] {
        assert_eq!(proc_field(&format!("/proc/{process}/status"), "THP_enabled:")?, 0);
        assert_eq!(proc_field(&format!("/proc/{process}/smaps_rollup"), "AnonHugePages:")?, 0);
    }
    Ok(())
}

#[test]
#[ignore = "needs the right to create namespaces: tests/run processes"]
fn a_full_budget_evicts_copies_and_refuses_subscriptions_while_the_others_go_on() -> Result<()> {
    let target = start(VERSION_2, 18)?;
    // Its feed has both topics, so the number of subscriptions that fit does not depend on when a second feed ends.
    let mut bystander = target.subscribe("topic=news&topic=other", &[])?;
    fill(&target, 20, 50_000)?;
    assert_eq!(count_values(list(&target)?)?, 20);
    ensure!(metric(&target, "copy_bytes")? > 1e6);

    let subscriptions = exhaust(&target, "GET /messages?topic=other", "", 200, 700)?;
    ensure!(subscriptions.len() > 300, "only {} subscriptions fit", subscriptions.len());
    assert_eq!(metric(&target, "copy_bytes")?, 0.0);
    assert_eq!(metric(&target, "memory_refusals_total")?, 1.0);
    assert_eq!(metric(&target, "memory_budget_bytes")? as u64 >> 20, 12);

    assert_eq!(target.sidecar.send("GET", "/healthz", "", &[])?.status(), 200);
    assert_eq!(
        target.publish("news", "hello", &[("content-type", "text/plain"), ("idempotency-key", "1")])?.status(),
        200
    );
    ensure!(bystander.any(|line| line.is_ok_and(|line| line.contains(r#""data":"hello""#))));
    assert_eq!(metric(&target, "memory_disconnects_total")?, 0.0);

    drop(subscriptions);
    // The bystander's feed keeps 2 MB.
    wait::until_true("the memory to be free", || Ok(metric(&target, "memory_bytes")? < 4e6))?;
    target.subscribe("topic=other", &[]).map(drop)
}

#[test]
#[ignore = "needs the right to create namespaces: tests/run processes"]
fn sessions_count_their_sockets_and_buffers() -> Result<()> {
    let target = start(VERSION_2, 18)?;
    let sessions = exhaust(&target, "GET /session", "upgrade: oap/1\r\n", 101, 15)?;
    ensure!(sessions.len() >= 12, "only {} sessions fit", sessions.len());
    Ok(())
}

#[test]
#[ignore = "needs the right to create namespaces: tests/run processes"]
fn uploads_beyond_the_budget_get_503_and_the_others_end() -> Result<()> {
    let target = start(VERSION_1, 18)?;
    let headers = "expect: 100-continue\r\ncontent-length: 1000000\r\n";
    let mut uploads = exhaust(&target, "POST /topics/news", headers, 100, 11)?;
    ensure!(uploads.len() >= 9, "only {} uploads fit", uploads.len());
    let mut first = uploads.remove(0);
    first.write_all(&vec![0; 1_000_000])?;
    let mut answer = String::new();
    first.read_to_string(&mut answer)?;
    ensure!(answer.contains("HTTP/1.1 200 "), "{answer}");
    Ok(())
}

/// The buffer for such a body has the largest size from the start, which is more than the whole budget.
#[test]
#[ignore = "needs the right to create namespaces: tests/run processes"]
fn values_without_a_length_end_no_subscription() -> Result<()> {
    let target = start(VERSION_2, 18)?;
    let mut bystander = target.subscribe("topic=news", &[])?;
    let (status, _stream) = begin(&target, "POST /values", "expect: 100-continue\r\ntransfer-encoding: chunked\r\n")?;
    assert_eq!(status, 100);
    // A scrape reads the allocator's figure at the latest when the sidecar reads its limit.
    write_cgroup(&target, VERSION_2, "20971520")?;
    wait::until_true("the new budget", || Ok(metric(&target, "memory_budget_bytes")? == f64::from(14 << 20)))?;
    assert_eq!(target.publish("news", "hello", &[("content-type", "text/plain")])?.status(), 200);
    ensure!(bystander.any(|line| line.is_ok_and(|line| line.contains(r#""data":"hello""#))));
    Ok(())
}

#[test]
#[ignore = "needs the right to create namespaces: tests/run processes"]
fn a_lowered_limit_ends_the_newest_subscriptions_and_the_log_says_when_that_is_over() -> Result<()> {
    let target = start(VERSION_2, 128)?;
    let mut bystander = target.subscribe("topic=news", &[])?;
    let mut crowd = (0..600).map(|_| begin(&target, "GET /messages?topic=news", "")).collect::<Result<Vec<_>>>()?;
    ensure!(crowd.iter().all(|(status, _)| *status == 200));
    // The feed's large receive buffer stays, and takes 6 MiB of this budget of 14 MiB.
    write_cgroup(&target, VERSION_2, "20971520")?;
    wait::until_true("the new budget", || Ok(metric(&target, "memory_budget_bytes")? == f64::from(14 << 20)))?;
    assert_eq!(target.publish("news", "hello", &[("content-type", "text/plain")])?.status(), 200);
    ensure!(bystander.any(|line| line.is_ok_and(|line| line.contains(r#""data":"hello""#))));
    let ended = metric(&target, "memory_disconnects_total")?;
    ensure!((1.0..600.0).contains(&ended), "{ended} subscriptions were ended");

    let newest = &mut crowd.last_mut().context("no subscription")?.1;
    assert_eq!(newest.read_to_end(&mut Vec::new()).map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset));

    let log = || Ok(target.sidecar.process.log());
    wait::until_text("open responses are ended (1 so far): raise its memory limit (spec.sidecar.resources", log)?;
    drop(crowd);
    wait::until_text("the memory budget has room again", log)
}

#[test]
#[ignore = "needs the right to create namespaces: tests/run processes"]
fn unread_lists_share_their_values_and_keep_those_of_their_moment() -> Result<()> {
    let target = start(VERSION_2, 32)?;
    fill(&target, 2_000, 1_000)?;
    // Together they are three times as large as the budget.
    let mut lists = (0..40).map(|_| list(&target)).collect::<Result<Vec<_>>>()?;
    ensure!(metric(&target, "memory_bytes")? > 5e6, "the lists have ended, or nothing counts for them");
    let deleted = target.sidecar.send("DELETE", "/values?prefix=k/*", "", &[("authorization", &target.token()?)])?;
    assert_eq!(deleted.status(), 204);
    assert_eq!(count_values(list(&target)?)?, 0);
    assert_eq!(count_values(lists.remove(39))?, 2_000);
    Ok(())
}

#[test]
#[ignore = "needs the right to create namespaces: tests/run processes"]
fn subscribers_that_hold_more_than_the_budget_are_disconnected_and_one_that_reads_is_not() -> Result<()> {
    let target = start(VERSION_2, 18)?;
    let mut bystander = target.subscribe("topic=news", &[])?;
    let publisher = Sidecar::start(&target.mesh, &target.daemon, "publisher")?;
    let token = target.token()?;
    let headers = [("authorization", token.as_str()), ("content-type", "text/plain")];
    let topics = 16;
    let subscribe = |topic| begin(&target, &format!("GET /messages?topic=large.{topic}"), "");
    let unread = (0..topics).map(subscribe).collect::<Result<Vec<_>>>()?;
    ensure!(unread.iter().all(|(status, _)| *status == 200));

    // Each subscriber stalls within a message of its own.
    for topic in 0..topics {
        let path = format!("/topics/large.{topic}");
        assert_eq!(publisher.send("POST", &path, &"x".repeat(1_000_000), &headers)?.status(), 200);
    }
    wait::until_true("a disconnect", || Ok(metric(&target, "memory_disconnects_total")? > 0.0))?;
    wait::until_text("is exceeded, so open responses are ended", || Ok(target.sidecar.process.log()))?;
    assert_eq!(publisher.send("POST", "/topics/news", "hello", &headers)?.status(), 200);
    ensure!(bystander.any(|line| line.is_ok_and(|line| line.contains(r#""data":"hello""#))));
    Ok(())
}

#[test]
#[ignore = "needs the right to create namespaces: tests/run processes"]
fn the_budget_follows_the_limit_in_both_directions() -> Result<()> {
    let target = start(VERSION_2, 128)?;
    for (limit, budget_mib) in [("20971520", 14), ("83886080", 68), ("max", 0)] {
        write_cgroup(&target, VERSION_2, limit)?;
        wait::until_true("the new budget", || {
            Ok(metric(&target, "memory_budget_bytes")? == f64::from(budget_mib << 20))
        })?;
    }
    wait::until_text("the memory budget is 68 MiB, for a limit of 80 MiB", || Ok(target.sidecar.process.log()))
}

#[test]
#[ignore = "needs the right to create namespaces: tests/run processes"]
fn sockets_beyond_the_count_use_up_the_budget_unless_the_cgroup_has_other_programs() -> Result<()> {
    const SOCKETS: f64 = (200 << 20) as f64;
    let target = start(VERSION_2, 128)?;
    let status = || Ok::<_, anyhow::Error>(begin(&target, "GET /messages?topic=news", "")?.0);
    write_cgroup(&target, "cgroup.procs", "1\n2\n")?;
    write_cgroup(&target, "memory.stat", &format!("file 999999999\nsock {SOCKETS}\n"))?;
    // The sidecar measures at least as often as it reads its limit.
    write_cgroup(&target, VERSION_2, "67108864")?;
    wait::until_true("the new budget", || Ok(metric(&target, "memory_budget_bytes")? < 1e8))?;
    assert_eq!(status()?, 200);

    write_cgroup(&target, "cgroup.procs", "1\n")?;
    wait::until_true("a refusal", || Ok(status()? == 503))?;
    let uncounted = metric(&target, "memory_uncounted_bytes")?;
    ensure!((SOCKETS - 8e6..SOCKETS + 2e7).contains(&uncounted), "{uncounted} bytes are uncounted");

    write_cgroup(&target, "memory.stat", "file 999999999\nsock 0\n")?;
    wait::until_true("a subscription to be admitted", || Ok(status()? == 200))
}
