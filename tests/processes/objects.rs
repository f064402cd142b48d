//! Objects between real daemons: the commands, the library, and who may use them.

use std::fs;
use std::os::unix::fs::FileExt;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use overlay_client::{Client, Endpoint, FixedToken, ObjectError, ObjectName, Objects, PutOptions, TenantId, Token};
use overlay_protocol::config::Profile;
use overlay_protocol::grant::{Claims, ObjectRights, ValueRights};
use overlay_tests::daemon::Daemon;
use overlay_tests::local_mesh::{Mesh, one_mesh};
use overlay_tests::objects::{self, command, output};
use overlay_tests::trust::Authority;
use overlay_tests::{http, on_both_profiles, profile, status, wait};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

mod restarts;
mod partition;
mod disk;
mod choice;

on_both_profiles!(an_object_reaches_daemons_that_are_no_peers);

/// I-4. Macronodes use QUIC.
fn an_object_reaches_daemons_that_are_no_peers(profile: Profile) -> Result<()> {
    let quic = if profile == Profile::Macronode {
        ", transports: {quic: {enabled: true}}, peers: {transport: QUIC}"
    } else {
        ""
    };
    let mesh = Mesh::start(&one_mesh("ring", profile, &format!("replicas: 6, gossip: {{fanout: 2}}{quic}")))?;
    let daemons = mesh.ready()?;
    let transfers = || -> Result<usize> {
        let report = status::report(&daemons[3].socket, None)?;
        Ok(report["sessions"]
            .as_array()
            .context("no sessions")?
            .iter()
            .filter(|session| session["kind"] == "transfer")
            .count())
    };
    ensure!(transfers()? == 0, "a mesh without objects has no sessions for them");
    let name = objects::put(&daemons[0].socket, 3_000_001)?;
    daemons.iter().rev().try_for_each(|daemon| objects::get(&daemon.socket, name))?;
    wait::until_true("one session with each peer", || Ok(transfers()? == 2))?;
    output(&mut command(&daemons[3].socket, &["remove", &name.to_string()])?)?;
    daemons.iter().try_for_each(|daemon| {
        wait::until_true(
            "the removal",
            || Ok(http::metric_sum(&daemon.metrics()?, "overlay_object_bytes") == Some(0.0)),
        )
    })
}

#[test]
fn the_commands_deal_with_several_objects_and_explain_failures() -> Result<()> {
    let mesh = Mesh::start(&one_mesh("one", profile::primary(), "replicas: 1, cache: {memory: 1Mi}"))?;
    let socket = mesh.ready()?.remove(0).socket;
    let folder = tempfile::tempdir()?;
    let run = |line: &str| output(command(&socket, &Vec::from_iter(line.split(' ')))?.current_dir(&folder));
    let write = |file: &str, size| objects::write_file(&folder.path().join(file), size);
    let a = write("a", 600_000)?;
    let empty = write("empty", 0)?;
    let absent = write("b", 600_001)?;
    write("huge", 2 << 20)?;
    ensure!(run("put a empty - --content-type a/b")? == format!("{a}  a\n{empty}  empty\n{empty}  -\n"));
    let has = run(&format!("has {a}"))?;
    ensure!(has.starts_with(&format!("{a}  600000  20")) && has.ends_with("Z  a/b\n"), "{has}");
    let extended = run(&format!("extend {a} --ttl 1d12h"))?;
    ensure!(extended > has && extended == run(&format!("has {a}"))?, "{extended}");
    let list = run("list")?;
    let first: Vec<_> = list.lines().nth(1).context("no row")?.split_whitespace().collect();
    ensure!(first.contains(&"kept") && first.ends_with(&[&a.to_string(), "a/b"]), "{list}");
    ensure!(run("list -o json")?.lines().count() == 2);
    for (line, code, part) in [
        (&format!("extend {absent} --ttl 1h")[..], 1, "no daemon has the object"),
        (&format!("extend {a}"), 2, "--ttl"),
        ("put b", 1, "no room for the object"),
        ("put huge", 1, "1 MiB of cache.memory"),
        ("put missing empty", 1, "1 of 2 failed"),
        ("put -f .", 1, "tar chf -"),
        ("put a --ttl 31d", 2, "1s to 30d"),
        ("get a", 2, "'b3:'"),
        (&format!("get {a} {empty}"), 2, "--output-dir"),
        (&format!("get {absent} -o a"), 1, "no daemon has the object"),
        (&format!("get {a} -o /dev/full"), 1, "No space left"),
        (&format!("get {a} {absent} {empty} --output-dir out"), 1, "1 of 3 failed"),
    ] {
        let error = run(line).err().with_context(|| line.to_owned())?.to_string();
        ensure!(error.starts_with(&format!("exit status: {code}")) && error.contains(part), "{line}: {error}");
    }
    let out = folder.path().join("out");
    ensure!(fs::read_dir(&out)?.count() == 2, "an unfinished file is left");
    for file in [folder.path().join("a"), out.join(&a.to_string()[3..])] {
        ensure!(ObjectName::of(&fs::read(file)?) == a);
    }
    Ok(())
}

/// The file is rewritten for as long as `put` runs.
#[test]
fn a_file_that_changes_while_it_is_put_is_not_stored() -> Result<()> {
    let mesh = Mesh::start(&one_mesh("one", profile::primary(), "replicas: 1"))?;
    let socket = mesh.ready()?.remove(0).socket;
    let path = mesh.folder().join("checkpoint");
    fs::write(&path, vec![0; 8 << 20])?;
    let file = fs::File::options().write(true).open(&path)?;
    let mut put = command(&socket, &["put"])?.arg(&path).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let mut version = 0_u64;
    while put.try_wait()?.is_none() {
        version += 1;
        [0, (8 << 20) - 8].into_iter().try_for_each(|offset| file.write_all_at(&version.to_be_bytes(), offset))?;
    }
    let ended = put.wait_with_output()?;
    if ended.status.success() {
        // This thread did not run while the file was read.
        let bytes = command(&socket, &["get", String::from_utf8(ended.stdout)?.trim()])?.output()?.stdout;
        let [first, last] = [bytes.first_chunk(), bytes.last_chunk()].map(|end| end.copied().map(u64::from_be_bytes));
        ensure!(first.zip(last).is_some_and(|(first, last)| first.wrapping_sub(last) <= 1), "{first:?} to {last:?}");
        return Ok(());
    }
    let error = String::from_utf8_lossy(&ended.stderr);
    ensure!(ended.status.code() == Some(1) && error.contains("changed while it was read"), "{ended:?}");
    ensure!(status::report(&socket, None)?["objects"]["kept"] == 0);
    Ok(())
}

fn objects_of(daemon: &Daemon, claims: &Claims) -> Result<Objects> {
    let token = FixedToken::parse(&daemon.authority.token(claims)?).map_err(anyhow::Error::msg)?;
    Ok(Client::new(Endpoint::Unix(daemon.socket()), Token::Fixed(token)).with_tenant(claims.tenants[0]).objects())
}

fn code<T>(result: Result<T, ObjectError>) -> u16 {
    match result {
        Ok(_) => 200,
        Err(ObjectError::NotFound) => 404,
        Err(ObjectError::Rejected(rejection)) => rejection.code,
        Err(_) => 503,
    }
}

#[tokio::test]
async fn tokens_allow_get_and_put_by_tenant() -> Result<()> {
    let daemon = Daemon::start(profile::primary(), |config| config.overlay.tenants.push(TenantId(1)))?;
    // Whoever may write values may put their content too.
    let all = Claims { values: ValueRights::default(), ..Authority::claims("local")? };
    let name = objects_of(&daemon, &all)?.put(&b"secret"[..], PutOptions::default()).await?.name;
    for (tenant, get, put, want) in [
        (1, true, true, [404, 200, 200, 200]),
        (0, false, false, [403; 4]),
        (0, true, false, [200, 200, 403, 403]),
        (0, false, true, [403, 403, 200, 200]),
    ] {
        let claims = Claims { tenants: vec![TenantId(tenant)], objects: ObjectRights { get, put }, ..all.clone() };
        let objects = objects_of(&daemon, &claims)?;
        let stored = objects.put(&b"other"[..], PutOptions::default()).await;
        let got = [
            code(objects.get(name).await),
            code(objects.has(name).await),
            code(stored),
            code(objects.remove(name).await),
        ];
        ensure!(got == want, "{claims:?}: {got:?}");
        ensure!((code(objects.extend(name, Duration::from_secs(1)).await) == 403) != put, "{claims:?}");
        ensure!((code(objects.list().await) == 200) == get, "{claims:?}");
        let user = objects_of(&daemon, &Claims { admin: false, ..claims })?;
        ensure!(code(user.list().await) == 403, "only an administrator learns names");
    }
    ensure!(objects_of(&daemon, &all)?.has(name).await?.is_none());
    Ok(())
}

#[tokio::test]
async fn the_library_writes_and_reads_ranges() -> Result<()> {
    let daemon = Daemon::start(profile::primary(), |config| config.cache.max_object_bytes = Some(3_000_000))?;
    let objects = objects_of(&daemon, &Authority::claims("local")?)?;
    let bytes: Vec<u8> = (0_u32..600_000).flat_map(u32::to_le_bytes).collect();
    let mut writer = objects.writer(PutOptions::default().with_ttl(Duration::from_secs(86_400)));
    for part in bytes.chunks(7_001) {
        writer.write_all(part).await?;
    }
    let name = writer.finish().await?.name;
    for range in [0..u64::MAX, 5..6, 65_535..65_537, 131_072..2_000_000, 2_399_999..2_400_001, 9..9] {
        let mut read = Vec::new();
        objects.get(name).await?.with_range(range.clone()).into_async_read().read_to_end(&mut read).await?;
        ensure!(read == bytes[range.start as usize..bytes.len().min(range.end as usize)], "{range:?}");
    }
    let endless = tokio::io::copy(&mut tokio::io::repeat(7), &mut objects.writer(PutOptions::default())).await;
    ensure!(endless.as_ref().is_err_and(|error| error.to_string().contains("maxObjectSize")), "{endless:?}");
    Ok(())
}
