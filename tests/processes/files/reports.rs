//! Reports, the right to write them, and `value status`.

use overlay_client::{Client, SetOptions, TokenFile};
use overlay_tests::http::metric_sum;

use super::*;

#[test]
fn a_killed_follower_is_shown_until_its_report_expires() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    site.run("set edge/file 1")?;
    site.time_out("status edge/file --wait", "no follower of edge/file has reported")?;
    let _survivor = site.follow("survivor", "edge/file", &[])?;
    let mut victim = site.follow("victim", "edge/file", &["--report-ttl", "5s"])?;
    site.wait_for_followers("edge/file", "applied", 2)?;
    victim.kill()?;

    site.run("set edge/file 2")?;
    site.wait_for_followers("edge/file", "applied", 1)?;
    let summary = site.run("status edge/file --wait")?;
    ensure!(summary.starts_with("1 of 1 has applied"), "{summary}");
    site.time_out("status edge/file --wait --expect 2", "only 1 of 2 followers have reported")
}

#[test]
fn a_follower_watches_and_reports_in_one_session() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    let metric = |name| metric_sum(&site.daemons[0].metrics()?, name).context("no such metric");
    site.run("set edge/file 1")?;
    let writes_before = metric("overlay_value_writes_total")?;
    let _follower = site.follow("pod", "edge/file", &["--report-ttl", "5s"])?;
    wait::until_true("four reports", || Ok(metric("overlay_value_writes_total")? >= writes_before + 4.0))?;
    let sessions = metric("overlay_sessions_active")?;
    ensure!(sessions == 1.0, "the follower has {sessions} sessions");
    site.wait_for_followers("edge/file", "applied", 1).map(drop)
}

#[test]
fn a_wait_goes_on_for_a_lagging_follower_that_is_killed_and_not_for_one_that_is_stopped() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    site.run("set edge/file 1")?;
    let lagging = ["--exec", "exit 75", "--report-ttl", "5s"];
    let _healthy = site.follow("healthy", "edge/file", &[])?;
    let mut killed = site.follow("killed", "edge/file", &lagging)?;
    let mut stopped = site.follow("stopped", "edge/file", &lagging)?;
    let mut wait = site.spawn("wait", "status edge/file --wait")?;
    wait_for_log(&wait, "2 of 3 have not applied it yet")?;
    killed.kill()?;
    wait::until_true("the expiry", || Ok(site.status("edge/file")?["pending"] == 1))?;
    stopped.stop()?;
    // A wait that begins now knows neither of the two.
    site.run("status edge/file --wait")?;

    let _back = site.follow("killed", "edge/file", &[])?;
    ensure!(wait.wait()?.success() && wait.log().contains("2 of 2 have applied"), "{}", wait.log());
    Ok(())
}

#[test]
fn a_revert_is_not_applied_by_a_follower_that_the_reverted_version_has_killed() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    site.run("set edge/file good")?;
    let mut follower = site.follow("pod", "edge/file", &["--exec", "grep -q good live || kill -9 $PPID"])?;
    site.wait_for_followers("edge/file", "applied", 1)?;
    site.run("set edge/file fatal")?;
    follower.wait()?;
    site.run("set edge/file good")?;
    ensure!(site.status("edge/file")?["applied"] == 0);
    Ok(())
}

#[test]
fn a_follower_without_the_right_to_report_warns_once_and_goes_on() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    site.create_token(["--read", "edge/*"])?;
    let follower = site.spawn("follower", "follow edge/file live --token-file token")?;
    wait_for_log(&follower, "cannot report")?;
    for content in ["1", "2", "3"] {
        site.run(&format!("set edge/file {content}"))?;
        site.wait_for_file("live", content)?;
    }
    ensure!(follower.log().matches(".overlay/reports/APPLICATION/*").count() == 1, "{}", follower.log());
    ensure!(site.fail("status edge/file --token-file token")?.contains("'.overlay/reports/*'"));
    Ok(())
}

/// The hash in a report would let it download the key's content.
#[test]
fn a_token_gets_only_the_reports_of_keys_that_it_may_read() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    let mut followers = Vec::new();
    for name in ["own", "private"] {
        let key = format!("edge/{name}");
        site.run(&format!("set {key} {name}"))?;
        followers.push(site.follow(name, &key, &[])?);
        site.wait_for_followers(&key, "applied", 1)?;
    }
    let list = |options: &str| -> Result<Vec<Value>> {
        let lines = site.run(&format!("list .overlay/reports/* -o json{options}"))?;
        lines.lines().map(|line| Ok(serde_json::from_str(line)?)).collect()
    };
    let [own, private] = <[Value; 2]>::try_from(list("")?).ok().context("not two reports")?;

    site.create_token(["--read", "edge/own,.overlay/reports/*"])?;
    let visible: Vec<Value> = list(" --token-file token")?.iter().map(|report| report["key"].clone()).collect();
    assert_eq!(visible, [own["key"].clone()]);
    let get = format!("get {} --token-file token", private["key"].as_str().context("no key")?);
    assert_eq!(site.value(&get)?.output()?.status.code(), Some(3));
    site.run("status edge/own --wait --expect 1 --token-file token").map(drop)
}

#[test]
#[ignore = "takes long: tests/run processes"]
fn the_right_to_report_allows_nothing_else_and_takes_no_room_from_values() -> Result<()> {
    let site = Site::start("replicas: 3, values: {memory: 1Mi, maxKeys: 100}")?;
    site.write("small", vec![b'x'; 2_049])?;
    site.write("large", vec![b'x'; 100_000])?;
    site.write("two.json", r#"{".overlay/reports/edge/a": 1, ".overlay/reports/edge/b": 1}"#)?;
    for (words, cause) in [
        ("value set .overlay/reports/shop/a 1", "403"),
        ("value set .overlay/reports/edge/a --file small", "at most 2 KiB"),
        ("value set .overlay/reports/edge/a --file large", "403"),
        ("value fill two.json", "one key in a request"),
        ("value delete .overlay/reports/edge/*", "403"),
        ("put large", "403"),
    ] {
        let error = failure(&site.in_pod(&mut overlay_tests::programs::daemon()?).args(words.split(' ')).output()?)?;
        ensure!(error.contains(cause), "{words}: {error}");
    }

    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let values =
            Client::sidecar(&site.sidecar_url, TokenFile { label: "token", path: site.token_file.clone() }).values();
        let key = |number: usize| format!(".overlay/reports/edge/{number:0200}").parse();
        let mut count = 0;
        let refusal = loop {
            match values.set(&key(count)?, &[0; 2_000], SetOptions::default()).await {
                Ok(_) => count += 1,
                Err(error) => break error.to_string(),
            }
        };
        ensure!(count == 111 && refusal.contains("256 KiB for the reports"), "{count}: {refusal}");
        // The tombstones of followers that are gone can be evicted too.
        for number in 0..count {
            values.delete(&key(number)?, SetOptions::default()).await?;
        }
        for number in count..2 * count {
            values.set(&key(number)?, &[0; 2_000], SetOptions::default()).await?;
        }
        Ok(())
    })?;
    for number in 0..100 {
        site.write(&format!("full/{number}"), vec![0; 10_200])?;
    }
    site.run("sync full full/*").map(drop)
}

#[test]
fn a_revert_is_not_applied_while_the_reverted_version_is_in_place() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    site.run("set edge/conf good")?;
    let _follower = site.follow("pod", "edge/conf", &["--exec", "grep -q good live || cat verdict"])?;
    objects::output(overlay_tests::programs::command("mkfifo").arg(site.path("pod/verdict")))?;
    site.wait_for_followers("edge/conf", "applied", 1)?;

    site.run("set edge/conf slow")?;
    wait::until_true("the report", || Ok(site.status("edge/conf")?["followers"][0]["reason"].is_string()))?;
    site.run("set edge/conf good")?;
    ensure!(site.read("pod/live")? == "slow" && site.status("edge/conf")?["pending"] == 1);
    site.write("pod/verdict", "yes")?;
    site.wait_for_followers("edge/conf", "applied", 1)?;
    ensure!(site.read("pod/live")? == "good");
    Ok(())
}

#[test]
#[ignore = "takes long: tests/run processes"]
fn a_refusal_is_seen_although_another_application_has_filled_the_capacity_for_reports() -> Result<()> {
    for tenant in ["0", "00000000-0000-0000-0000-000000000001"] {
        let site = Site::start(
            "replicas: 3, values: {memory: 1Mi}, auth: {tenants: ['0', '00000000-0000-0000-0000-000000000001']}",
        )?;
        site.run("set edge/file 1")?;
        // Ever smaller batches leave no capacity for even the smallest report.
        for count in (0..12).rev().map(|power| 1 << power) {
            let members: Vec<_> =
                (0..count).map(|it| format!(r#"".overlay/reports/blog/{count:04}/{it:04}": 1"#)).collect();
            site.write("flood.json", format!("{{{}}}", members.join(",")))?;
            site.value(&format!("fill flood.json --tenant {tenant}"))?.output()?;
        }
        for daemon in &site.daemons {
            let bytes = || metric_sum(&daemon.metrics()?, "overlay_value_report_bytes").context("no such metric");
            wait::until_true("a full daemon", || Ok(bytes()? > 256.0 * 1_024.0 - 300.0))?;
        }

        let _refuser = site.follow("refuser", "edge/file", &["--check", "false"])?;
        site.wait_for_followers("edge/file", "refused", 1)?;
        ensure!(site.fail("status edge/file --wait")?.contains("refuser"));
    }
    Ok(())
}
