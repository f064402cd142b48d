//! Who may write the operator's targets.

use overlay_client::{Client, SetOptions, TokenFile, ValueSet};
use overlay_files::target::TargetKeys;
use overlay_tests::http::metric_sum;

use super::*;

const TARGET: &str = ".overlay/targets/ab";

#[test]
fn only_a_grant_that_names_targets_writes_them() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    let TargetKeys { target, new_version, both } = TargetKeys::of("conf/shop").context("no keys")?;
    site.write("one.json", format!(r#"{{"{target}": 1}}"#))?;
    let requests = [
        format!("set {target} 1 --token-file token"),
        format!("set {new_version} 1 --token-file token"),
        format!("delete {target} --token-file token"),
        format!("delete {both} --token-file token"),
        format!("replace {both} --token-file token -- cat one.json"),
        "fill one.json --token-file token".to_owned(),
    ];
    site.create_token(["--write", "*"])?;
    for words in &requests {
        let error = site.fail(words)?;
        ensure!(error.contains("403") && error.contains("only the operator"), "{words}: {error}");
    }
    site.create_token(["--write", both.as_str()])?;
    for words in &requests {
        site.run(words)?;
    }
    site.run(&format!("get {target}"))?;
    site.run(&format!("delete {both} --token-file token"))?;
    ensure!(site.run("list * -o json")?.trim().is_empty());
    Ok(())
}

#[test]
fn requests_for_all_keys_succeed_and_spare_targets_at_every_daemon() -> Result<()> {
    let site = Site::start("replicas: 3, values: {sources: ['*']}")?;
    site.create_token(["--write", "*"])?;
    site.run("replace * --all -- echo {\"flag\":1}")?;
    site.run(&format!("set {TARGET} old"))?;
    site.write("saved", site.run("list * -o json")?)?;
    ensure!(site.read("saved")?.contains(TARGET));
    site.run(&format!("set {TARGET} new"))?;

    for (words, has_flag) in [
        ("delete * --all --token-file token", false),
        ("replace * --all --lines --token-file token -- cat saved", true),
        ("replace * --all -- echo {}", false),
        ("fill saved --lines --token-file token", true),
        ("fill saved --lines --complete * --token-file token", true),
        ("delete .overlay/targets* --token-file token", true),
    ] {
        site.run(words)?;
        for daemon in &site.daemons {
            let read =
                |command, keys| objects::output(&mut objects::command(&daemon.socket, &["value", command, keys])?);
            wait::until_true(words, || Ok(read("list", "*").is_ok_and(|list| list.contains("flag") == has_flag)))?;
            wait::until_true("the target", || Ok(read("get", TARGET).is_ok_and(|target| target.trim() == "new")))?;
        }
    }
    Ok(())
}

#[test]
fn a_client_still_reads_the_true_target_after_its_replace_of_all_keys() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    site.run(&format!("set {TARGET} true"))?;
    site.create_token(["--write=*", "--read=*"])?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let endpoint = overlay_client::Endpoint::Unix(site.daemons[0].socket.clone());
        let values = Client::new(endpoint, TokenFile { label: "token", path: site.path("token") }).values();
        let all = overlay_client::TopicFilter::all();
        let (before, _) = values.list(vec![all.clone()]).await?;
        let mut set = ValueSet::default();
        set.insert(&TARGET.parse()?, "", b"false")?;
        let version = values.begin_replace(&all).await?;
        values.replace(&all, version, &set, SetOptions::default()).await?;
        let (after, _) = values.list(vec![all]).await?;
        ensure!(after.len() == 1 && after[0].version() == before[0].version());
        Ok(())
    })
}

/// With these metrics, the operator decides whether a single daemon may be evicted.
#[test]
fn metrics_tell_targets_and_contents_from_other_values_and_objects() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    for (byte, key) in [(1, "conf/a"), (2, "conf/a"), (3, ".overlay/targets/ab/candidate")] {
        site.write("folder/large", vec![byte; 100_000])?;
        site.run(&format!("sync folder {key}"))?;
    }
    site.run(&format!("set {TARGET} 1"))?;
    objects::output(objects::command(&site.daemons[0].socket, &["put"])?.arg(site.path("folder/large")))?;
    wait::until("the metrics", || {
        let metrics = site.daemons[0].metrics()?;
        let names = ["values_without_source", "value_targets", "objects", "objects_kept_for_values"];
        let found = names.map(|name| metric_sum(&metrics, &format!("overlay_{name}")));
        Ok(if found == [3.0, 2.0, 4.0, 3.0].map(Some) { Poll::Ready(()) } else { Poll::Pending(format!("{found:?}")) })
    })
}
